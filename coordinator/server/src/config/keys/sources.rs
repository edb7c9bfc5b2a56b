//! File, then environment, then flags: the later wins.

use std::{ffi::OsString, path::Path};

use clap::{ArgMatches, CommandFactory, FromArgMatches, ValueHint, parser::ValueSource};
use figment::{
    Figment,
    providers::{Env, Serialized},
    value::{Dict, Value},
};

use super::{Keys, Line, Verb};
use crate::config::Invalid;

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

/// Reads the task and the keys: the flags of a command line, the process's environment, and the file they name.
/// A line that clap refuses ends the process, and so does `--help`.
pub fn read(line: Vec<OsString>) -> Result<(Task, Keys), Invalid> {
    let matches = Line::command().get_matches_from(line);
    let verb = Line::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).verb;
    let task = match verb {
        None => Task::Serve,
        Some(Verb::Restore { from, .. }) => Task::Restore { from },
        Some(Verb::Recover { ignore_newer_backup, .. }) => Task::Recover { ignore_newer_backup },
    };
    let flags = matches.subcommand().map_or(&matches, |(_, flags)| flags);
    Ok((task, merge(flags)?))
}

fn merge(flags: &ArgMatches) -> Result<Keys, Invalid> {
    let keys = Keys::from_arg_matches(flags).unwrap_or_else(|error| error.exit());
    let told = |error| Invalid::Unreadable(told(&error));
    let values = Value::serialize(&keys).map_err(told)?.into_dict().unwrap_or_default();
    // clap fills in the defaults of absent flags, and every other source must override these.
    let (given, defaults): (Dict, Dict) =
        values.into_iter().partition(|(key, _)| flags.value_source(key) == Some(ValueSource::CommandLine));
    let mut sources = Figment::from(Serialized::defaults(defaults));
    if let Some(path) = &keys.config {
        sources = sources.merge(Serialized::defaults(read_file(path)?));
    }
    let sources = sources.merge(Env::prefixed(ENVIRONMENT).ignore(&["config"])).merge(Serialized::defaults(given));
    sources.extract().map_err(told)
}

fn read_file(path: &Path) -> Result<toml::Table, Invalid> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        Invalid::Unreadable(format!(
            "`config`: can't read {}: {error}; give the file's path with --config",
            path.display()
        ))
    })?;
    let wrong = |error| Invalid::Unreadable(format!("{}: {error}", path.display()));
    // Parsing into `Keys` gives errors with line numbers; the table only shows which keys were set.
    let _: Keys = toml::from_str(&text).map_err(wrong)?;
    let mut file: toml::Table = toml::from_str(&text).map_err(wrong)?;
    // Paths of the file are relative to its folder.
    let folder = path.parent().unwrap_or(path);
    for key in Keys::command().get_arguments().filter(|key| key.get_value_hint() == ValueHint::AnyPath) {
        if let Some(toml::Value::String(relative)) = file.get_mut(key.get_id().as_str()) {
            *relative = folder.join(&*relative).display().to_string();
        }
    }
    Ok(file)
}

/// One line that names the key, and the variable where it stands.
fn told(error: &figment::Error) -> String {
    use figment::error::Kind;
    match &error.kind {
        // The file has been looked through, and clap knows the flags: only a variable can be unknown here.
        Kind::UnknownField(key, known) => format!(
            "unknown key `{key}` in the environment variable {ENVIRONMENT}{}; known are {}",
            key.to_uppercase(),
            known.join(", ")
        ),
        Kind::MissingField(key) => missing(key),
        _ => {
            let key = error.path.join(".");
            if key.is_empty() { error.to_string() } else { format!("`{key}`: {}", error.kind) }
        }
    }
}

/// The error message for a missing required key.
pub fn missing(key: &str) -> String {
    format!(
        "`{key}` is missing; set it in the file, as {ENVIRONMENT}{} or with --{}",
        key.to_uppercase(),
        key.replace('_', "-")
    )
}
