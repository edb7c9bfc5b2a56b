//! `--out-optional` and `--out-stream`. With a `GLOB=PREFIX`, each adds one marked output. Alone, it marks all outputs.

use std::{mem, path::Path};

use cli_base::{failure::Failure, grammar::staging};
use proto::v1::Output;

use crate::options::Options;

/// Corrects the command line's parser, which takes any word after one of these options as its value. A word that names no
/// output is the script, and moves to the front of `script_words`. The other values are added as by [`add`].
pub fn separate_from_script(
    options: &mut Options,
    script_words: &mut Vec<String>,
) -> Result<(), Failure> {
    let values = options
        .out_optional
        .iter_mut()
        .chain(&mut options.out_stream);
    for value in values {
        let stands_alone = matches!(value.as_str(), "" | "1" | "true");
        if !stands_alone && !names_output(value) {
            script_words.insert(0, mem::take(value));
        }
    }
    add(options)?;

    // Otherwise `--out-optional results/` would only complain about a script.
    let marks_all_outputs = !options.out_optional.is_empty() || !options.out_stream.is_empty();
    if marks_all_outputs
        && let Some(word) = script_words.first()
        && word.ends_with('/')
    {
        let message = format!("`{word}` is taken as the script, but names a directory");
        return Err(Failure::usage("", message)
            .hint(format!("to keep it as an output, write `--out {word}`")));
    }
    Ok(())
}

/// Moves each `GLOB=PREFIX` of these options to the outputs. An option that stands alone marks all outputs, and stays in
/// `options` for those that a script may add later.
pub fn add(options: &mut Options) -> Result<(), Failure> {
    for value in options
        .out_optional
        .extract_if(.., |value| names_output(value))
    {
        options.out.push(Output {
            optional: true,
            stream: false,
            ..parse("out-optional", &value)?
        });
    }

    for value in options
        .out_stream
        .extract_if(.., |value| names_output(value))
    {
        options.out.push(Output {
            optional: false,
            stream: true,
            ..parse("out-stream", &value)?
        });
    }

    for output in &mut options.out {
        output.optional |= !options.out_optional.is_empty();
        output.stream |= !options.out_stream.is_empty();
    }
    Ok(())
}

/// Fails if `--out-stream` stands alone, and has no output to mark.
pub fn check(options: &Options) -> Result<(), Failure> {
    if !options.out_stream.is_empty() && options.out.is_empty() {
        return Err(Failure::usage("out-stream", "the job has no outputs")
            .hint("name one, e.g. `--out-stream 'res/*=s3://bucket/prefix/'`"));
    }
    Ok(())
}

/// Whether a word is meant as `GLOB=PREFIX`, rightly written or not.
fn names_output(word: &str) -> bool {
    word.contains("s3://") || (word.contains(['=', '*']) && !Path::new(word).exists())
}

/// Parses the `GLOB=PREFIX` of an option.
fn parse(option: &'static str, value: &str) -> Result<Output, Failure> {
    let output = staging::output(value).map_err(|problem| Failure::usage(option, problem))?;
    if output.to_grid {
        let message = format!("`{value}` has no destination");
        return Err(Failure::usage(option, message).hint(format!(
            "add `=s3://bucket/prefix/`, or write `--{option} --out GLOB`"
        )));
    }
    Ok(output)
}
