//! File, then environment, then flags: the later wins.

use std::ffi::OsString;

use clap::{ArgMatches, CommandFactory, FromArgMatches, ValueHint, parser::ValueSource};
use millgrid_config::Sources;

use super::{Keys, Line, Verb};
use crate::config::InvalidConfigError;

const ENVIRONMENT: &str = "MILLGRID_COORDINATOR_";

/// The task that the command line selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Run as a coordinator.
    Serve,
    /// Begin a new grid with the state of this backup.
    Restore {
        /// The backup, as named on the command line.
        from: String,
    },
    /// Begin a new grid with the state on this disk.
    Recover {
        /// Whether to go on although a backup may have writes that the disk lacks.
        ignore_newer_backup: bool,
    },
}

/// Reads the task and the keys' sources: the flags of a command line, the process's environment, and the file they name.
/// A line that clap refuses ends the process, and so does `--help`.
pub fn read(line: Vec<OsString>) -> Result<(Task, Sources), InvalidConfigError> {
    let matches = Line::command().get_matches_from(line);
    let verb = Line::from_arg_matches(&matches)
        .unwrap_or_else(|error| error.exit())
        .verb;
    let task = match verb {
        None => Task::Serve,
        Some(Verb::Restore { from, .. }) => Task::Restore { from },
        Some(Verb::Recover {
            ignore_newer_backup,
            ..
        }) => Task::Recover {
            ignore_newer_backup,
        },
    };
    let flags = matches.subcommand().map_or(&matches, |(_, flags)| flags);
    Ok((task, sources(flags)?))
}

fn sources(flags: &ArgMatches) -> Result<Sources, InvalidConfigError> {
    let keys = Keys::from_arg_matches(flags).unwrap_or_else(|error| error.exit());
    let is_given = |key: &str| flags.value_source(key) == Some(ValueSource::CommandLine);
    let sources = Sources::new(ENVIRONMENT)
        .ignoring_variables(&["config"])
        .with_flags(&keys, is_given)?;
    let Some(path) = &keys.config else {
        return Ok(sources);
    };
    let text = std::fs::read_to_string(path).map_err(|error| {
        InvalidConfigError::Unreadable(format!(
            "`config`: can't read {}: {error}; give the file's path with --config",
            path.display()
        ))
    })?;
    let command = Keys::command();
    let paths = command
        .get_arguments()
        .filter(|key| key.get_value_hint() == ValueHint::AnyPath);
    Ok(sources
        .with_file(path, text)?
        .with_relative_paths(paths.map(|key| key.get_id().as_str())))
}

/// The error message for a missing required key.
pub fn missing(key: &str) -> String {
    format!(
        "`{key}` is missing; set it in the file, as {ENVIRONMENT}{} or with --{}",
        key.to_uppercase(),
        key.replace('_', "-")
    )
}
