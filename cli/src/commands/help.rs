//! The help screens that show less than clap would: the overview of `millgrid --help`, and the summaries of `-h`.
//!
//! Both change only the parser of one command line. Man pages and completions see the whole tree.

mod overview;
mod summary;
#[cfg(test)]
mod tests;

use clap::Command;

pub use self::overview::overview;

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
