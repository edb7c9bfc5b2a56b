//! `--reuse` and `--reuse=row`.

use std::ffi::OsStr;

use clap::{Arg, Command, builder::TypedValueParser, parser::ValueSource};

use super::Malformed;

/// The words that turn a flag off in its environment variable.
const FALSE_WORDS: [&str; 7] = ["", "0", "f", "false", "n", "no", "off"];

/// The earlier tasks whose outputs a task may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// None.
    Off,
    /// An identical task with the same index and row.
    ByIndex,
    /// An identical task with the same row, at any index.
    ByRow,
}

/// Reads `row`, `true` or `false`.
pub fn parse(text: &str) -> Result<Reuse, Malformed> {
    match text {
        "row" => Ok(Reuse::ByRow),
        "true" => Ok(Reuse::ByIndex),
        "false" => Ok(Reuse::Off),
        _ => Err(Malformed::new(
            "expected `--reuse`, or `--reuse=row` to match tasks by their rows",
        )),
    }
}

/// The parser of the flag. As for other flags, any word in its environment variable turns it on, unless it means no.
#[derive(Debug, Clone, Copy)]
pub struct FlagParser;

impl TypedValueParser for FlagParser {
    type Value = Reuse;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Reuse, clap::Error> {
        TypedValueParser::parse_ref(&parse, command, argument, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<Reuse, clap::Error> {
        if source != ValueSource::EnvVariable {
            return self.parse_ref(command, argument, value);
        }

        let word = value.to_string_lossy().to_lowercase();
        if FALSE_WORDS.contains(&word.as_str()) {
            return Ok(Reuse::Off);
        }
        Ok(parse(&word).unwrap_or(Reuse::ByIndex))
    }
}
