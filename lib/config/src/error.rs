//! Configuration errors, in words for the operator who wrote the file.

use std::{fmt, path::PathBuf};

use figment::error::{Actual, Kind};

/// The Jaro-Winkler similarity above which a known word is suggested.
const SIMILAR: f64 = 0.8;

const LISTED_WORD: &str = "one of the words that --help lists";

/// An invalid configuration. The message is one line: the origin, if there is one, then the key and the problem.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

impl ConfigError {
    pub(crate) fn new(origin: Option<Origin>, problem: String) -> Self {
        Self(match origin {
            Some(origin) => format!("{origin}: {problem}"),
            None => problem,
        })
    }
}

/// The place that sets a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A line of the configuration file.
    File {
        /// The file, as the operator named it.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
    },
    /// An environment variable, by its full name.
    Variable(String),
    /// A flag, with its dashes.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(formatter, "{}:{line}", path.display()),
            Self::Variable(name) => write!(formatter, "environment variable {name}"),
            Self::Flag(name) => write!(formatter, "flag {name}"),
        }
    }
}

/// `has_flags` tells whether the top-level keys are also flags, which `--help` lists.
pub(crate) fn describe(error: &figment::Error, has_flags: bool) -> String {
    // The line tells the items of an array apart, so their indexes are left out.
    let keys: Vec<&str> = error
        .path
        .iter()
        .map(String::as_str)
        .filter(|step| step.parse::<usize>().is_err())
        .collect();
    let key = keys.join(".");
    let problem = match &error.kind {
        Kind::UnknownField(name, known) => {
            let hint = match nearest(name, known) {
                Some(near) => format!("did you mean `{near}`?"),
                None if keys.len() > 1 || !has_flags => format!("expected {}", one_of(known)),
                None => "--help lists the keys".to_owned(),
            };
            return format!(
                "unknown key `{}`; {hint}",
                if key.is_empty() { name } else { &key }
            );
        }
        Kind::MissingField(name) if key.is_empty() => return format!("missing key `{name}`"),
        Kind::MissingField(name) => return format!("missing key `{key}.{name}`"),
        Kind::UnknownVariant(name, known) => match nearest(name, known) {
            Some(near) => format!("expected {}; did you mean `{near}`?", one_of(known)),
            None => format!("expected {}", one_of(known)),
        },
        Kind::InvalidType(actual, wanted) if !has_flags && expected(wanted) == LISTED_WORD => {
            format!("expected a string, found {}", found(actual))
        }
        Kind::InvalidType(actual, wanted) | Kind::InvalidValue(actual, wanted) => {
            let needs_quotes =
                expected(wanted) == "a string" && !matches!(actual, Actual::Seq | Actual::Map);
            let hint = if needs_quotes {
                "; put the value in double quotes"
            } else {
                ""
            };
            format!(
                "expected {}, found {}{hint}",
                expected(wanted),
                found(actual)
            )
        }
        other => other.to_string(),
    };
    format!("invalid `{key}`: {problem}")
}

/// Translates the type names of serde.
fn expected(wanted: &str) -> &str {
    match wanted {
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number of 0 or more",
        "f64" => "a number",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "a map" => "a table",
        "path string" => "a string",
        _ if wanted.starts_with("struct ") => "a table",
        _ if wanted.contains("variant") || wanted.starts_with("enum ") => LISTED_WORD,
        _ => wanted,
    }
}

fn found(actual: &Actual) -> String {
    match actual {
        Actual::Bool(value) => value.to_string(),
        Actual::Unsigned(value) => value.to_string(),
        Actual::Signed(value) => value.to_string(),
        Actual::Float(value) => format!("{value:?}"),
        Actual::Char(_) | Actual::Str(_) => "a string".to_owned(),
        Actual::Seq => "a list".to_owned(),
        Actual::Map => "a table".to_owned(),
        _ => "another type".to_owned(),
    }
}

fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let word = word.to_lowercase().replace('-', "_");
    let scored = known
        .iter()
        .map(|known| (strsim::jaro_winkler(&word, known), *known));
    scored
        .filter(|(score, _)| *score > SIMILAR)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, known)| known)
}

fn one_of(words: &[&str]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| format!("`{word}`")).collect();
    match quoted.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => quoted.concat(),
    }
}
