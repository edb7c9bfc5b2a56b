//! The help screens that show less than clap would: the overview of `millgrid --help`, and the summaries of `-h`.
//!
//! Both change only the parser of one command line. Man pages and completions see the whole tree.

mod overview;
mod summary;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::Command;

pub use self::overview::overview;

/// Turns `millgrid help COMMAND` into `millgrid COMMAND --help`.
pub fn command_as_flag(root: &Command, mut arguments: Vec<OsString>) -> Vec<OsString> {
    if arguments.get(1).is_none_or(|word| word != "help") {
        return arguments;
    }

    // Only the names of commands stay. Any other word could begin a task's command, which would then take the flag.
    let mut command = root;
    for word in arguments.split_off(1).into_iter().skip(1) {
        let Some(subcommand) = command.find_subcommand(&word) else {
            break;
        };
        command = subcommand;
        arguments.push(word);
    }

    arguments.push("--help".into());
    arguments
}

/// Sets up the help screens that these words can ask for. With `--all`, the help is clap's own.
pub fn prepare(command: Command, words: &[String]) -> Command {
    let options = || words.iter().take_while(|word| *word != "--");
    if options().any(|word| word == "--all") {
        return command;
    }

    let text = overview(&command);
    let command = command.override_help(text);

    // Summaries need the whole tree to be built, which is too slow for every start.
    let first_help_flag = options().find(|word| *word == "-h" || *word == "--help");
    if first_help_flag.is_some_and(|flag| flag == "-h") {
        return summary::apply(command);
    }
    command
}
