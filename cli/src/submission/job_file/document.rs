//! A TOML document whose values know where they stand, so that a mistake is shown in its place.

use std::{borrow::Cow, fmt::Display, ops::Range, str::FromStr};

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::vars::Vars;
use crate::{
    failure::{Failure, excerpt},
    grammar::{Malformed, words},
};

/// Bytes that each element of a list or table counts toward what a file expands to, beside its text.
const ELEMENT_BYTES: usize = 16;

/// The text and the name of a file.
#[derive(Debug, Clone, Copy)]
pub struct Document<'t> {
    /// The file's name as the user gave it.
    pub name: &'t str,
    /// The file's content.
    pub text: &'t str,
}

impl<'t> Document<'t> {
    /// Parses the text as TOML.
    pub fn parse(self) -> Result<Spanned<DeTable<'t>>, Failure> {
        DeTable::parse(self.text).map_err(|error| {
            let span = error.span().unwrap_or(0..0);
            let (place, excerpt) = self.show(&span);
            let message = error.message().lines().collect::<Vec<_>>().join("; ");
            Failure::usage("", format!("{place}: not TOML: {message}"))
                .hint("strings go in double quotes, lists in `[ ]`; `millgrid job export JOB` prints an example")
                .excerpt(excerpt)
        })
    }

    /// `FILE:LINE`, and the line with the place marked.
    pub fn show(self, span: &Range<usize>) -> (String, Vec<String>) {
        let at = span.start.min(self.text.len());
        let begin = self.text[..at].rfind('\n').map_or(0, |newline| newline + 1);
        let number = self.text[..at].matches('\n').count() + 1;
        let excerpt = excerpt::of(number as u64, &self.text[begin..], at - begin..span.end.max(at) - begin);
        (format!("{}:{number}", self.name), excerpt)
    }
}

/// A value, its name from its table on, and what fills in its placeholders.
#[derive(Debug, Clone)]
pub struct Field<'d> {
    /// The document that contains the value.
    pub document: Document<'d>,
    /// The dotted name, e.g. `resources.mem`.
    pub name: String,
    /// The value itself.
    pub value: &'d Spanned<DeValue<'d>>,
    /// The variables of the whole file.
    pub vars: &'d Vars,
}

impl<'d> Field<'d> {
    /// A failure that shows this value.
    pub fn wrong(&self, message: impl Display) -> Failure {
        let (place, excerpt) = self.place();
        Failure::usage("", format!("{place}: {message}"))
            .hint("`millgrid schema job` describes every field")
            .excerpt(excerpt)
    }

    /// File, line and field, and the line.
    pub fn place(&self) -> (String, Vec<String>) {
        let (place, excerpt) = self.document.show(&self.value.span());
        (format!("{place}: `{}`", self.name), excerpt)
    }

    /// The failure for an unknown key in this table.
    pub fn unknown(&self, key: &str, span: &Range<usize>, known: &[&str]) -> Failure {
        unknown(self.document, &format!("{}.{key}", self.name), key, span, known)
    }

    /// Counts bytes that the file expands to; a failure at this value once they are too many.
    pub fn charge(&self, bytes: usize) -> Result<(), Failure> {
        self.vars.charge(bytes).map_err(|problem| self.wrong(problem))
    }

    /// A text, with the file's variables in it.
    pub fn text(&self) -> Result<String, Failure> {
        match self.value.get_ref() {
            DeValue::String(text) => self.vars.fill(text).map_err(|problem| self.wrong(problem)),
            other => Err(self.wrong(format!("{} instead of a string; put it in quotes", kind(other)))),
        }
    }

    /// A text or a number, as it is written.
    pub fn word(&self) -> Result<String, Failure> {
        match self.value.get_ref() {
            DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().trim_start_matches('+').to_owned()),
            DeValue::Integer(number) => match i128::from_str_radix(number.as_str(), number.radix()) {
                Ok(number) => Ok(number.to_string()),
                Err(_) => Err(self.wrong("the number is too large")),
            },
            DeValue::Float(number) => Ok(number.as_str().trim_start_matches('+').to_owned()),
            DeValue::Boolean(value) => Ok(value.to_string()),
            DeValue::Datetime(time) => Ok(time.to_string()),
            _ => self.text(),
        }
    }

    /// Parses the value with the grammar of the equivalent command-line option.
    pub fn parsed<T>(&self, grammar: impl FnOnce(&str) -> Result<T, Malformed>) -> Result<T, Failure> {
        grammar(&self.word()?).map_err(|problem| self.wrong(problem))
    }

    /// A whole number within these bounds.
    pub fn whole<T: FromStr + PartialOrd + Display>(&self, least: T, most: T) -> Result<T, Failure> {
        let word = self.word()?;
        let digits = word.strip_prefix('-').unwrap_or(&word);
        let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let number =
            plain.then(|| word.parse::<T>().ok()).flatten().filter(|number| *number >= least && *number <= most);
        number.ok_or_else(|| self.wrong(format!("not a whole number from {least} to {most}")))
    }

    /// True or false.
    pub fn flag(&self) -> Result<bool, Failure> {
        match self.value.get_ref() {
            DeValue::Boolean(value) => Ok(*value),
            other => Err(self.wrong(format!("{} instead of true or false", kind(other)))),
        }
    }

    /// The elements of a list.
    pub fn items(&self) -> Result<Vec<Field<'d>>, Failure> {
        match self.value.get_ref() {
            DeValue::Array(items) => {
                self.charge(items.len().saturating_mul(ELEMENT_BYTES))?;
                Ok(items.iter().map(|value| Field { value, ..self.clone() }).collect())
            }
            other => Err(self.wrong(format!("{} instead of a list", kind(other)))),
        }
    }

    /// The entries of a table, in the order in which they were written.
    pub fn entries(&self) -> Result<Vec<Entry<'d>>, Failure> {
        match self.value.get_ref() {
            DeValue::Table(table) => {
                self.charge(table.iter().map(|(key, _)| key.get_ref().len() + ELEMENT_BYTES).sum())?;
                Ok(entries(table, self.document, &format!("{}.", self.name), self.vars))
            }
            other => Err(self.wrong(format!("{} instead of a table such as `{{ a = ... }}`", kind(other)))),
        }
    }
}

/// A key and its value.
#[derive(Debug, Clone)]
pub struct Entry<'d> {
    /// The key as it reads.
    pub key: &'d str,
    /// The key's position in the file.
    pub span: Range<usize>,
    /// The value.
    pub field: Field<'d>,
}

/// The entries of a table in the order in which they were written.
pub fn entries<'d>(table: &'d DeTable<'d>, document: Document<'d>, prefix: &str, vars: &'d Vars) -> Vec<Entry<'d>> {
    let entry = |(key, value): (&'d Spanned<Cow<'d, str>>, &'d Spanned<DeValue<'d>>)| {
        // Every value below repeats the name, so a long one is cut short.
        let field = Field { document, name: format!("{prefix:.100}{:.100}", key.get_ref()), value, vars };
        Entry { key: key.get_ref(), span: key.span(), field }
    };
    let mut entries: Vec<Entry<'d>> = table.iter().map(entry).collect();
    entries.sort_by_key(|entry| entry.span.start);
    entries
}

/// The failure for an unknown field.
pub fn unknown(document: Document<'_>, name: &str, key: &str, span: &Range<usize>, known: &[&str]) -> Failure {
    let (place, excerpt) = document.show(span);
    let failure = Failure::usage("", format!("{place}: there is no field `{name}`")).excerpt(excerpt);
    failure.hint(match words::nearest(key, known.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("valid fields: {}", known.join(", ")),
    })
}

/// The name of a value's type, for a message.
pub fn kind(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) | DeValue::Float(_) => "a number",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}
