//! A TOML document whose values know where they stand, so that a mistake is shown in its place.

use std::{fmt::Display, ops::Range, rc::Rc};

use cli_base::{
    failure::{Failure, excerpt},
    grammar::words,
};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};
use toml_parser::lexer::TokenKind;

use super::vars::Vars;

/// Bytes that each element of a list or table counts toward what a file expands to, beside its text.
const ELEMENT_BYTES: usize = 16;
/// Keys, values, punctuation marks and gaps of a file. The parser takes about 100 bytes for each.
const MAX_TOKENS: usize = 5_000_000;
/// Tables and lists of a file. The parser takes over 1 KiB for a table, which can be written in two bytes.
const MAX_TABLES: usize = 250_000;
/// Keys of one table.
const MAX_KEYS: usize = 250_000;
/// The tables that a job merges with their defaults key by key. Any other value replaces its default.
const MERGED_TABLES: [&str; 5] = ["labels", "env", "secrets", "resources", "retry"];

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
        self.check_size()?;
        DeTable::parse(self.text).map_err(|error| {
            let span = error.span().unwrap_or(0..0);
            let (place, excerpt) = self.show(&span);
            let message = error.message().lines().collect::<Vec<_>>().join("; ");
            Failure::usage("", format!("{place}: not TOML: {message}"))
                .hint("strings go in double quotes, lists in `[ ]`; `millgrid job export JOB` prints an example")
                .excerpt(excerpt)
        })
    }

    fn check_size(self) -> Result<(), Failure> {
        let mut tables = 0;
        let mut dots = 0;
        for (tokens, token) in toml_parser::Source::new(self.text).lex().enumerate() {
            match token.kind() {
                TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => tables += 1,
                // A dot makes a table in a key, but not in a number.
                TokenKind::Dot => dots += 1,
                TokenKind::Equals | TokenKind::RightSquareBracket => {
                    tables += std::mem::take(&mut dots)
                }
                TokenKind::Comma | TokenKind::Newline => dots = 0,
                _ => {}
            }
            let (most, what) = match (tokens > MAX_TOKENS, tables > MAX_TABLES) {
                (true, _) => (MAX_TOKENS, "keys, values, punctuation marks and gaps"),
                (_, true) => (MAX_TABLES, "tables and lists"),
                _ => continue,
            };
            return Err(Failure::usage("", format!("{}: more than {most} {what}", self.name))
                .hint("split the file, or move a sweep's values to a file of rows: `array = { jsonl = FILE }`"));
        }
        Ok(())
    }

    /// `FILE:LINE`, and the line with the place marked.
    pub fn show(self, span: &Range<usize>) -> (String, Vec<String>) {
        let at = span.start.min(self.text.len());
        let begin = self.text[..at].rfind('\n').map_or(0, |newline| newline + 1);
        let number = self.text[..at].matches('\n').count() + 1;
        let excerpt = excerpt::of(
            number as u64,
            &self.text[begin..],
            at - begin..span.end.max(at) - begin,
        );
        (format!("{}:{number}", self.name), excerpt)
    }
}

/// A value of the document, with its position.
#[derive(Debug, Clone)]
pub struct Field<'d> {
    document: Document<'d>,
    /// The dotted name, e.g. `job.resources.mem`.
    name: String,
    /// The last part of the name.
    pub key: &'d str,
    key_span: Range<usize>,
    /// The value itself.
    pub value: &'d Spanned<DeValue<'d>>,
    /// The variables of the whole file.
    pub vars: &'d Vars,
    /// For a table: the defaults, which its own entries override.
    pub inherited: Rc<[Field<'d>]>,
    /// For a table: the keys that another type has read.
    pub taken: &'static [&'static str],
}

impl<'d> Field<'d> {
    /// The whole document.
    pub fn root(document: Document<'d>, value: &'d Spanned<DeValue<'d>>, vars: &'d Vars) -> Self {
        Self {
            document,
            name: String::new(),
            key: "",
            key_span: 0..0,
            value,
            vars,
            inherited: Rc::default(),
            taken: &[],
        }
    }

    /// The same value, to be read with other variables.
    pub fn with_vars<'v>(&self, vars: &'v Vars) -> Field<'v>
    where
        'd: 'v,
    {
        let inherited = self.inherited.iter().map(|field| field.with_vars(vars));
        Field {
            document: self.document,
            name: self.name.clone(),
            key: self.key,
            key_span: self.key_span.clone(),
            value: self.value,
            vars,
            inherited: inherited.collect(),
            taken: self.taken,
        }
    }

    /// A failure that shows this value.
    pub fn wrong(&self, message: impl Display) -> Failure {
        self.locate(
            &self.name,
            Failure::usage("", message).hint("`millgrid schema job` describes every field"),
        )
    }

    /// Adds this value's position to a failure.
    pub fn locate(&self, name: &str, failure: Failure) -> Failure {
        let (place, excerpt) = self.document.show(&self.value.span());
        failure.at(&format!("{place}: `{name}`")).excerpt(excerpt)
    }

    /// The failure for a key that is none of `known`.
    pub fn unknown(&self, known: &[&str]) -> Failure {
        let (place, excerpt) = self.document.show(&self.key_span);
        let failure = Failure::usage("", format!("{place}: there is no field `{}`", self.name))
            .excerpt(excerpt);
        let is_path = ["inputs", "outputs"]
            .iter()
            .any(|table| self.name.split('.').rev().nth(2) == Some(table));
        failure.hint(match words::nearest(self.key, known.iter().copied()) {
            Some(near) => format!("did you mean `{near}`?"),
            None if is_path => format!(
                "put a path with a dot in quotes; valid fields: {}",
                known.join(", ")
            ),
            None => format!("valid fields: {}", known.join(", ")),
        })
    }

    /// Counts bytes that the file expands to; a failure at this value once they are too many.
    pub fn charge(&self, bytes: usize) -> Result<(), Failure> {
        self.vars
            .charge(bytes)
            .map_err(|problem| self.wrong(problem))
    }

    /// A text, with the file's variables in it.
    pub fn text(&self) -> Result<String, Failure> {
        match self.value.get_ref() {
            DeValue::String(text) => self.vars.fill(text).map_err(|problem| self.wrong(problem)),
            other => Err(self.wrong(format!(
                "{} instead of a string; put it in quotes",
                kind(other)
            ))),
        }
    }

    /// A text or a number, as it is written.
    pub fn word(&self) -> Result<String, Failure> {
        match self.value.get_ref() {
            DeValue::Integer(number) if number.radix() == 10 => {
                Ok(number.as_str().trim_start_matches('+').to_owned())
            }
            DeValue::Integer(number) => match i128::from_str_radix(number.as_str(), number.radix())
            {
                Ok(number) => Ok(number.to_string()),
                Err(_) => Err(self.wrong("the number is too large")),
            },
            DeValue::Float(number) => Ok(number.as_str().trim_start_matches('+').to_owned()),
            DeValue::Boolean(value) => Ok(value.to_string()),
            DeValue::Datetime(time) => Ok(time.to_string()),
            _ => self.text(),
        }
    }

    /// The elements of a list.
    pub fn items(&self) -> Result<impl Iterator<Item = Self>, Failure> {
        match self.value.get_ref() {
            DeValue::Array(items) => {
                self.charge(items.len().saturating_mul(ELEMENT_BYTES))?;
                Ok(items.iter().map(|value| Field {
                    value,
                    ..self.clone()
                }))
            }
            DeValue::String(text) => {
                let words = shlex::split(text).unwrap_or_else(|| vec![text.to_string()]);
                Err(self.wrong("a string instead of a list").hint(format!(
                    "write its words: {}",
                    toml_edit::Array::from_iter(words)
                )))
            }
            other => Err(self.wrong(format!("{} instead of a list", kind(other)))),
        }
    }

    /// The entries of a table: the inherited ones, then its own in the order in which they were written.
    pub fn entries(&self) -> Result<Vec<Self>, Failure> {
        let DeValue::Table(table) = self.value.get_ref() else {
            return Err(self.wrong(format!(
                "{} instead of a table such as `{{ a = ... }}`",
                kind(self.value.get_ref())
            )));
        };
        if table.len() > MAX_KEYS {
            return Err(self
                .wrong(format!("{} keys, {MAX_KEYS} at most", table.len()))
                .hint("split the file"));
        }
        let dot = if self.name.is_empty() { "" } else { "." };
        let mut own = Vec::new();
        for (key, value) in table {
            let key_span = key.span();
            let key = key.get_ref().as_ref();
            // Every value below repeats the name, so a long one is cut short.
            let name = format!("{:.100}{dot}{key:.100}", self.name);
            let mut field = Self {
                name,
                key,
                key_span,
                ..Self::root(self.document, value, self.vars)
            };
            if MERGED_TABLES.contains(&key)
                && let Some(default) = self
                    .inherited
                    .iter()
                    .find(|default| default.key == key && default.value.get_ref().is_table())
            {
                field.inherited = default.entries()?.into();
            }
            own.push(field);
        }
        own.sort_by_key(|field| field.key_span.start);
        let inherited = self
            .inherited
            .iter()
            .filter(|default| !table.contains_key(default.key))
            .cloned();
        let all: Vec<Self> = inherited
            .chain(own)
            .filter(|field| !self.taken.contains(&field.key))
            .collect();
        self.charge(
            all.iter()
                .map(|field| field.key.len() + ELEMENT_BYTES)
                .sum(),
        )?;
        Ok(all)
    }

    /// The entry of a table with this key.
    pub fn get(&self, key: &str) -> Option<Self> {
        self.entries()
            .ok()?
            .into_iter()
            .find(|field| field.key == key)
    }

    /// The deepest value that exists along a path of keys.
    pub fn nearest<'k>(&self, path: impl IntoIterator<Item = &'k str>) -> Self {
        path.into_iter()
            .try_fold(self.clone(), |field, key| {
                field.get(key).ok_or(Box::new(field))
            })
            .unwrap_or_else(|last| *last)
    }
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
