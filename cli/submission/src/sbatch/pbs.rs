//! The `#PBS` lines of a script, which Slurm's `sbatch` reads too.

use super::{SYNTAX, getopt::ParsedArgs, header};

/// Options of PBS, and those of `sbatch` that take the same value.
const OPTIONS: [(&str, &str); 7] = [
    ("-A", "account"),
    ("-e", "error"),
    ("-J", "array"),
    ("-N", "job-name"),
    ("-o", "output"),
    ("-q", "partition"),
    ("-t", "array"),
];
/// Ignored lines that a warning names.
const MAX_NAMED_LINES: usize = 20;
/// Slurm looks no further into a script than this many lines that are not comments.
const MAX_COMMAND_LINES: usize = 100;

/// The options of the lines, and a warning about those that are ignored, which include all `#BSUB` lines.
pub fn read(script: &str) -> (ParsedArgs, Option<String>) {
    let mut given = ParsedArgs::default();
    let mut ignored = Vec::new();
    let mut commands = 0;
    let head = script.lines().take_while(|line| {
        commands += usize::from(!line.starts_with('#'));
        commands <= MAX_COMMAND_LINES
    });
    for (number, line) in (1..)
        .zip(head)
        .filter(|(_, line)| line.starts_with("#PBS") || line.starts_with("#BSUB"))
    {
        let words = line
            .strip_prefix("#PBS")
            .and_then(header::words)
            .and_then(|words| translate(&words));
        match words.and_then(|words| SYNTAX.parse(words).ok()) {
            Some(options) => given = options.over(given),
            None if ignored.len() < MAX_NAMED_LINES => ignored.push(format!("{number}")),
            None => ignored[MAX_NAMED_LINES - 1] = "and more".to_owned(),
        }
    }
    let warning = (!ignored.is_empty()).then(|| {
        format!(
            "these #PBS or #BSUB lines are not supported and are ignored: {}; write them as #SBATCH lines",
            ignored.join(", ")
        )
    });
    (given, warning)
}

/// The note of `submit` about a script that has such lines.
pub fn unread(name: &str, script: &str) -> Option<String> {
    let is_foreign = script
        .lines()
        .any(|line| line.starts_with("#PBS") || line.starts_with("#BSUB"));
    is_foreign
        .then(|| format!("`{name}`: its #PBS or #BSUB lines are ignored; write them as #MILLGRID or #SBATCH lines"))
}

fn translate(words: &[String]) -> Option<Vec<String>> {
    let mut words = words.iter();
    let mut options = Vec::new();
    while let Some(word) = words.next() {
        let (letter, attached) = word.split_at_checked(2)?;
        let mut value = || {
            if attached.is_empty() {
                words.next().map(String::as_str)
            } else {
                Some(attached)
            }
        };
        match letter {
            "-h" => options.push("--hold".to_owned()),
            // Passing on the environment, and joining errors with output, are the defaults.
            "-V" => {}
            "-j" => _ = value()?,
            "-l" => options.extend(
                value()?
                    .split(',')
                    .map(resource)
                    .collect::<Option<Vec<_>>>()?
                    .concat(),
            ),
            _ => options.push(format!(
                "--{}={}",
                OPTIONS.iter().find(|(known, _)| *known == letter)?.1,
                value()?
            )),
        }
    }
    Some(options)
}

fn resource(text: &str) -> Option<Vec<String>> {
    match text.split_once('=')? {
        ("walltime", time) => Some(vec![format!("--time={time}")]),
        ("mem", size) => Some(vec![format!(
            "--mem={}",
            size.to_ascii_uppercase().trim_end_matches('B')
        )]),
        ("nodes", shape) => {
            let (nodes, each) = shape.split_once(":ppn=").unwrap_or((shape, "1"));
            let tasks = nodes.parse::<u32>().ok()?.checked_mul(each.parse().ok()?)?;
            Some(vec![
                format!("--nodes={nodes}"),
                format!("--ntasks={tasks}"),
            ])
        }
        _ => None,
    }
}
