//! Hints for the commands and flags of other schedulers. The table is `spellings.txt`.

#[cfg(test)]
mod tests;

use clap::{
    Command,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::verb_of;

const TABLE: &str = include_str!("spellings.txt");

/// A line of the table, and the heading above it.
struct Row {
    /// The commands that the row applies to, separated by `, `.
    commands: &'static str,
    /// The mistakes, separated by `, `.
    mistakes: &'static str,
    advice: &'static str,
}

/// The advice for a command line that the parser has refused.
pub fn for_error(error: &clap::Error, root: &Command, words: &[String]) -> Option<&'static str> {
    let text_of = |kind| match error.get(kind)? {
        ContextValue::String(text) => Some(text.as_str()),
        _ => None,
    };
    let (path, _) = verb_of(root, words);

    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            for_subcommand(text_of(ContextKind::InvalidSubcommand)?, root, words)
        }
        ErrorKind::UnknownArgument => advice(&path, text_of(ContextKind::InvalidArg)?)
            .or_else(|| for_attached_value(&path, words)),
        // A value that is close to a valid one is a typo.
        ErrorKind::InvalidValue if error.get(ContextKind::SuggestedValue).is_some() => None,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            // clap names an option with its value: `--gpus <N>`.
            let option = text_of(ContextKind::InvalidArg)?.split(' ').next()?;
            advice(&path, &format!("value of {option}"))
        }
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => advice(&path, "missing argument"),
        _ => None,
    }
}

/// The advice for an error about a script whose name was meant as the value of the flag before it, as in `run -n 4`.
pub fn for_script(message: &str, path: &str, words: &[String]) -> Option<&'static str> {
    let pair = own_words(words)
        .windows(2)
        .find(|pair| message.starts_with(&format!("can't read the script `{}`", pair[1])))?;

    advice(path, &format!("word after {}", pair[0]))
}

fn for_subcommand(typed: &str, root: &Command, words: &[String]) -> Option<&'static str> {
    // Later words may name commands of ours, as in `delete job 42`.
    let position = words.iter().position(|word| word == typed)?;
    let (path, _) = verb_of(root, &words[..position]);

    let next = words.get(position + 1);
    next.and_then(|next| advice(&path, &format!("{typed} {next}")))
        .or_else(|| advice(&path, typed))
}

/// clap reads `-n4` as `-n -4` where `-n` takes no value.
fn for_attached_value(path: &str, words: &[String]) -> Option<&'static str> {
    own_words(words)
        .iter()
        .filter(|word| word.len() > 2 && !word.starts_with("-vv"))
        .find_map(|word| advice(path, &format!("word after {}", word.get(..2)?)))
}

/// The words before `--`. The others belong to the task.
fn own_words(words: &[String]) -> &[String] {
    words.split(|word| word == "--").next().unwrap_or_default()
}

/// Looks up a mistake. `path` is a command's full name, such as `millgrid job rm`.
fn advice(path: &str, mistake: &str) -> Option<&'static str> {
    let command = path.strip_prefix("millgrid ").unwrap_or(path);
    let has = |list: &str, wanted: &str| list.split(", ").any(|item| item == wanted);

    rows()
        .into_iter()
        .find(|row| has(row.commands, command) && has(row.mistakes, mistake))
        .map(|row| row.advice)
}

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut commands = "";
    for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
        if let Some(heading) = line.strip_prefix('[') {
            commands = heading.trim_end_matches(']');
        } else if let Some((mistakes, advice)) = line.split_once(" => ") {
            rows.push(Row {
                commands,
                mistakes,
                advice,
            });
        }
    }
    rows
}
