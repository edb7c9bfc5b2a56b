use clap::{Command, CommandFactory, error::ErrorKind};

use super::{overview::GROUPS, prepare};
use crate::Cli;

const SCREEN_LINES: usize = 50;
const SCREEN_COLUMNS: usize = 80;

/// What a command line prints on a narrow terminal.
fn screen(line: &str) -> String {
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let command = prepare(Cli::command().term_width(SCREEN_COLUMNS), &words);

    let error = command.try_get_matches_from(&words).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
    error.to_string()
}

fn assert_fits(text: &str) {
    assert!(text.lines().count() <= SCREEN_LINES, "too long:\n{text}");
    for line in text.lines() {
        assert!(line.chars().count() <= SCREEN_COLUMNS, "too wide: {line}");
    }
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|one| !one.is_hide_set())
}

/// The full names of all commands below this one.
fn paths(path: &str, parent: &Command) -> Vec<String> {
    let mut found = Vec::new();
    for command in visible(parent) {
        let path = format!("{path} {}", command.get_name());
        found.extend(paths(&path, command));
        found.push(path);
    }
    found
}

fn command_at<'c>(root: &'c Command, path: &str) -> &'c Command {
    let names = path.split(' ').skip(1);
    names.fold(root, |parent, name| parent.find_subcommand(name).unwrap())
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let root = Cli::command();
    let mut commands: Vec<&str> = visible(&root).map(Command::get_name).collect();
    commands.sort_unstable();

    let rows = GROUPS.iter().flat_map(|group| group.rows);
    let mut grouped: Vec<&str> = rows.flat_map(|row| row.names.split(", ")).collect();
    grouped.sort_unstable();

    assert_eq!(grouped, commands, "update `GROUPS`");
}

/// The subcommands that a description leaves out, although it names others. `Manage` covers all, and listing is implied.
fn omitted<'c>(description: &str, command: &'c Command) -> Vec<&'c str> {
    let description = description.to_lowercase();
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '-';
    let words: Vec<&str> = description.split(is_separator).collect();

    let names = visible(command).map(Command::get_name);
    let (named, others): (Vec<&str>, Vec<&str>) = names
        .filter(|name| !matches!(*name, "ls" | "show"))
        .partition(|name| words.contains(name));

    if named.is_empty() || words[0] == "manage" {
        return Vec::new();
    }
    others
}

#[test]
fn a_description_that_names_one_subcommand_names_all() {
    let root = Cli::command();
    let mut descriptions = Vec::new();

    for row in GROUPS.iter().flat_map(|group| group.rows) {
        for name in row.names.split(", ") {
            descriptions.push((root.find_subcommand(name).unwrap(), row.purpose.to_owned()));
        }
    }
    for path in paths("millgrid", &root) {
        let command = command_at(&root, &path);
        descriptions.extend(
            command
                .get_about()
                .map(|about| (command, about.to_string())),
        );
    }

    let wrong: Vec<_> = descriptions
        .iter()
        .map(|(command, description)| (description, omitted(description, command)))
        .filter(|(_, names)| !names.is_empty())
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_help_screen_lists_all_subcommands() {
    let root = Cli::command();

    for flag in ["-h", "--help"] {
        let mut prepared = prepare(root.clone(), &[flag.to_owned()]);
        for path in paths("millgrid", &root) {
            for subcommand in visible(command_at(&root, &path)) {
                let words = path.split(' ').chain([flag]);
                let help = prepared.try_get_matches_from_mut(words).unwrap_err();
                let line = format!("\n  {} ", subcommand.get_name());
                assert!(help.to_string().contains(&line), "{path} {flag}: {help}");
            }
        }
    }
}

#[test]
fn the_overview_fits_a_screen_and_begins_with_daily_work() {
    let text = screen("millgrid --help");

    assert_fits(&text);
    assert!(text.contains("\nDaily work:\n  submit  "), "{text}");
    assert_eq!(screen("millgrid -h"), text);
}

#[test]
fn the_whole_help_of_the_root_has_the_commands_and_the_global_options() {
    let text = screen("millgrid --help --all");

    assert!(text.contains("\nCommands:\n  submit  "), "{text}");
    assert!(text.contains("--endpoint <URL,...>"), "{text}");
}

#[test]
fn every_short_help_fits_a_screen() {
    let root = Cli::command().term_width(SCREEN_COLUMNS);
    let all = paths("millgrid", &root);
    let mut root = prepare(root, &["-h".to_owned()]);

    for path in all {
        let words = path.split(' ').chain(["-h"]);
        let text = root
            .try_get_matches_from_mut(words)
            .unwrap_err()
            .to_string();
        assert!(
            text.lines().count() <= SCREEN_LINES,
            "`{path}` needs a summary, or a shorter one:\n{text}"
        );
    }
}

/// This also fails for braces that a template takes for its own, such as `{name}`.
#[test]
fn every_example_is_printed_as_written_however_narrow_the_terminal() {
    let root = Cli::command().term_width(40);
    let mut prepared = prepare(root.clone(), &["--help".to_owned()]);

    for path in paths("millgrid", &root) {
        let Some(examples) = command_at(&root, &path).get_before_help() else {
            continue;
        };

        let words = path.split(' ').chain(["--help"]);
        let help = prepared.try_get_matches_from_mut(words).unwrap_err();
        assert!(
            help.to_string().starts_with(&examples.to_string()),
            "{help}"
        );

        for line in examples.to_string().lines() {
            assert!(!line.trim().contains("  millgrid "), "two in one: {line}");
        }
    }
}

#[test]
fn a_summary_has_three_examples_and_leads_to_the_whole_help() {
    for name in ["submit", "run"] {
        let short = screen(&format!("millgrid {name} -h"));
        let examples = short.lines().filter(|line| line.starts_with("  millgrid "));

        assert_fits(&short);
        assert_eq!(examples.count(), 3, "{short}");
        assert!(short.contains("--sweep <"), "{short}");
        assert!(short.contains("--each-file <"), "{short}");
        assert!(!short.contains("--shm-size"), "{short}");
        assert!(short.contains(&format!("`millgrid {name} --help`")));

        let whole = screen(&format!("millgrid {name} --help"));
        assert!(whole.contains("--shm-size"), "{whole}");
    }
}

#[test]
#[cfg(all(feature = "aws", target_os = "linux"))]
fn summaries_name_only_commands_and_options_that_exist() {
    let root = Cli::command();
    for summary in super::summary::SUMMARIES {
        for path in summary.commands {
            let command = path
                .split(' ')
                .fold(&root, |parent, name| parent.find_subcommand(name).unwrap());

            for shown in summary.shown() {
                let mut longs = command.get_arguments().filter_map(clap::Arg::get_long);
                assert!(
                    longs.any(|long| long == shown.long),
                    "{path} --{}",
                    shown.long
                );
            }
        }
    }
}
