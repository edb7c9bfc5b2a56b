//! Directives in a script: `#MILLGRID --cpus 4`, and Slurm's `#SBATCH`.

use clap::{Args, FromArgMatches, builder::Resettable};
use cli_base::failure::{Failure, excerpt, usage};

use super::{options::Options, sbatch};

/// The prefix of a directive.
const PREFIX: &str = "#MILLGRID";

/// The result of reading a script's directives.
#[derive(Debug)]
pub struct Directives {
    /// The options; `#MILLGRID` lines override `#SBATCH` lines.
    pub options: Options,
    /// The `#SBATCH` settings that depend on the final options, if there are such lines.
    pub slurm: Option<(sbatch::Shape, sbatch::Placement)>,
    /// A warning about `#SBATCH` options that are ignored.
    pub note: Option<String>,
}

/// Reads all lines with options.
pub fn read(name: &str, body: &[u8]) -> Result<Directives, Failure> {
    let text = String::from_utf8_lossy(body);
    let own = parse(name, &text)?;
    let (options, slurm, note) = match sbatch::of_script(name, &text)? {
        Some((theirs, note)) => (
            own.over(theirs.options),
            Some((theirs.shape, theirs.placement)),
            note,
        ),
        None => (own, None, sbatch::pbs::unread(name, &text)),
    };
    Ok(Directives {
        options,
        slurm,
        note,
    })
}

/// The options of all lines that begin with the mark.
fn parse(name: &str, text: &str) -> Result<Options, Failure> {
    let mut words = Vec::new();
    let mut command = command();
    for (position, line) in text.lines().enumerate() {
        let Some(rest) = line
            .strip_prefix(PREFIX)
            .filter(|rest| rest.starts_with([' ', '\t']))
        else {
            continue;
        };
        let at = |failure: String| {
            Failure::usage("", format!("{name}:{}: {failure}", position + 1))
                .excerpt(excerpt::of_options(position + 1, line, &failure))
        };
        let split = shlex::split(rest).ok_or_else(|| at("a quote is not closed".to_owned()))?;
        // Each line is first parsed alone, so that an error names its line.
        options(&mut command, &split).map_err(|(message, hint)| at(message).hint(hint))?;
        words.extend(split);
    }
    options(&mut command, &words)
        .map_err(|(message, hint)| Failure::usage("", format!("{name}: {message}")).hint(hint))
}

fn command() -> clap::Command {
    let command = clap::Command::new(PREFIX)
        .no_binary_name(true)
        .disable_help_flag(true);
    // Environment variables override a script's options later, so they are not read here.
    Options::augment_args(command).mut_args(|argument| argument.env(Resettable::Reset))
}

fn options(command: &mut clap::Command, words: &[String]) -> Result<Options, (String, String)> {
    let matches = command
        .try_get_matches_from_mut(words)
        .and_then(|matches| Options::from_arg_matches(&matches));
    matches.map_err(|error| usage::of(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_options_and_the_command_line_wins() {
        let script = "#!/bin/sh\n#MILLGRID --cpus 4 --mem 8G\n# --gpus 1\n#MILLGRIDX --gpus 2\n#MILLGRID --label 'a=b c' --env A=1\necho\n";
        let theirs = parse("s", script).unwrap();
        assert_eq!(
            (
                theirs.resources.cpus,
                theirs.resources.mem,
                theirs.resources.gpus
            ),
            (Some(4000), Some(8192), None)
        );
        assert_eq!(theirs.label, [("a".to_owned(), "b c".to_owned())]);
        let mine = options(
            &mut command(),
            &[
                "--cpus".to_owned(),
                "2".to_owned(),
                "--env".to_owned(),
                "A=2".to_owned(),
            ],
        )
        .unwrap();
        let joined = mine.over(theirs);
        assert_eq!(
            (
                joined.resources.cpus,
                joined.resources.mem,
                joined.env.len()
            ),
            (Some(2000), Some(8192), 1)
        );
    }

    #[test]
    fn lines_may_say_what_a_job_needs() {
        let script = "#MILLGRID --constraint '!gpu' --retry-on exit_code=75,76,signal --alt cpus=2\n\
            #MILLGRID --constraint zone=a --license solver=2 --mem-growth 1.5\n";
        let theirs = parse("s", script).unwrap();
        let labels: Vec<&str> = theirs
            .constraint
            .iter()
            .map(|one| one.label.as_str())
            .collect();
        assert_eq!((labels, theirs.license.len()), (vec!["gpu", "zone"], 1));
        let mine = options(
            &mut command(),
            &["--constraint".to_owned(), "pool=x".to_owned()],
        )
        .unwrap();
        let joined = mine.over(theirs);
        // A list on the command line replaces the script's; the script's other lists stay.
        assert_eq!((joined.constraint.len(), joined.alt.len()), (1, 1));
        assert_eq!(
            (
                joined.retry.retry_on.len(),
                joined.retry.mem_growth.is_some()
            ),
            (1, true)
        );
    }

    #[test]
    fn a_mistake_is_told_with_its_line() {
        let failure = parse("s.sh", "#!/bin/sh\n#MILLGRID --cpu 4\n").unwrap_err();
        assert!(failure.to_string().starts_with("s.sh:2: "), "{failure}");
        let failure = parse("s.sh", "#MILLGRID --name 'x\n").unwrap_err();
        assert!(
            failure.to_string().starts_with("s.sh:1: a quote"),
            "{failure}"
        );
    }
}
