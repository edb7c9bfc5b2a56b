//! Merges the sources of a configuration, and finds the one that sets a key.

use std::path::{Path, PathBuf};

use figment::{
    Figment,
    providers::{Env, Serialized},
    value::{Dict, Value},
};
use serde::{Serialize, de::DeserializeOwned};
use toml::de::{DeTable, DeValue};

use crate::{ConfigError, Origin, error::describe};

/// The sources of a program's keys. Flags override variables, which override the file, which overrides the defaults.
pub struct Sources {
    prefix: &'static str,
    variables: Env,
    /// The variables that are taken as text.
    verbatim: Dict,
    defaults: Dict,
    file: Option<File>,
    flags: Dict,
}

struct File {
    path: PathBuf,
    text: String,
    table: toml::Table,
}

impl Sources {
    /// The environment variables that start with `prefix`, such as `MILLGRID_WORKER_`.
    pub fn new(prefix: &'static str) -> Self {
        Self {
            prefix,
            variables: Env::prefixed(prefix),
            verbatim: Dict::new(),
            defaults: Dict::new(),
            file: None,
            flags: Dict::new(),
        }
    }

    /// Skips the variables of these keys, which the caller reads itself.
    pub fn ignoring_variables(self, keys: &[&str]) -> Self {
        Self {
            variables: self.variables.ignore(keys),
            ..self
        }
    }

    /// Takes this key's variable as text, even if it looks like another value, as `false` and `[ -d /data ]` do.
    pub fn with_verbatim_variable(mut self, key: &str) -> Self {
        if let Some((_, text)) = self.variables.iter().find(|(name, _)| name == key) {
            self.verbatim.insert(key.to_owned(), text.into());
        }
        self
    }

    /// Adds the parsed command line. A value for whose key `is_given` is false counts as a default.
    pub fn with_flags(
        mut self,
        flags: &impl Serialize,
        is_given: impl Fn(&str) -> bool,
    ) -> Result<Self, ConfigError> {
        let values = Value::serialize(flags)
            .map_err(|error| ConfigError::new(None, describe(&error, true)))?;
        let values = values
            .into_dict()
            .unwrap_or_default()
            .into_iter()
            .filter(|(_, value)| value.to_empty().is_none());
        (self.flags, self.defaults) = values.partition(|(key, _)| is_given(key));
        Ok(self)
    }

    /// Adds the file at `path`, whose content is `text`. Fails if that is not TOML.
    pub fn with_file(mut self, path: &Path, text: String) -> Result<Self, ConfigError> {
        let table = table_of(path, &text)?;
        self.file = Some(File {
            path: path.to_owned(),
            text,
            table,
        });
        Ok(self)
    }

    /// Makes the file's values of these keys relative to the file's directory.
    pub fn with_relative_paths<'k>(mut self, keys: impl IntoIterator<Item = &'k str>) -> Self {
        if let Some(File { path, table, .. }) = &mut self.file {
            let directory = path.parent().unwrap_or(Path::new(""));
            for key in keys {
                if let Some(toml::Value::String(relative)) = table.get_mut(key) {
                    *relative = directory.join(&*relative).display().to_string();
                }
            }
        }
        self
    }

    /// The merged keys. Fails on an unknown key, or on a value of the wrong type.
    pub fn extract<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        let mut merged = Figment::from(Serialized::defaults(&self.defaults));
        if let Some(file) = &self.file {
            merged = merged.merge(Serialized::defaults(&file.table));
        }
        let merged = merged
            .merge(self.variables.clone())
            .merge(Serialized::defaults(&self.verbatim))
            .merge(Serialized::defaults(&self.flags));
        merged
            .extract()
            .map_err(|error| ConfigError::new(self.origin_of(&error.path), describe(&error, true)))
    }

    /// The place that sets a top-level key; `None` if the key has its default.
    pub fn origin(&self, key: &str) -> Option<Origin> {
        self.origin_of(&[key.to_owned()])
    }

    /// The error for a value that has the right type and fails a check of the program.
    pub fn invalid(&self, key: &str, problem: impl std::fmt::Display) -> ConfigError {
        ConfigError::new(self.origin(key), format!("invalid `{key}`: {problem}"))
    }

    /// `path` holds keys and, inside arrays, indexes.
    fn origin_of(&self, path: &[String]) -> Option<Origin> {
        let key = path.first()?;
        if self.flags.contains_key(key) {
            return Some(Origin::Flag(format!("--{}", key.replace('_', "-"))));
        }
        let mut names = self
            .variables
            .iter()
            .map(|(name, _)| name.as_str().to_owned());
        if let Some(name) = names.find(|name| name.split('.').next() == Some(key.as_str())) {
            return Some(Origin::Variable(format!(
                "{}{}",
                self.prefix,
                name.to_uppercase()
            )));
        }
        let file = self.file.as_ref()?;
        Some(Origin::File {
            path: file.path.clone(),
            line: line_at(&file.text, offset_of(&file.text, path)?),
        })
    }
}

/// Parses a TOML file whose keys have no variables or flags. `path` names the file in errors.
pub fn from_toml<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, ConfigError> {
    Figment::from(Serialized::defaults(table_of(path, text)?))
        .extract()
        .map_err(|error| {
            let line = offset_of(text, &error.path).map_or(1, |offset| line_at(text, offset));
            ConfigError::new(
                Some(Origin::File {
                    path: path.to_owned(),
                    line,
                }),
                describe(&error, false),
            )
        })
}

fn table_of(path: &Path, text: &str) -> Result<toml::Table, ConfigError> {
    toml::from_str(text).map_err(|error: toml::de::Error| {
        let line = line_at(text, error.span().map_or(0, |span| span.start));
        let origin = Origin::File {
            path: path.to_owned(),
            line,
        };
        ConfigError::new(
            Some(origin),
            format!("invalid TOML: {}", error.message().trim_end()),
        )
    })
}

/// The offset in `text` of the innermost part of `path` that is written there.
fn offset_of(text: &str, path: &[String]) -> Option<usize> {
    let root = DeValue::Table(DeTable::parse(text).ok()?.into_inner());
    let mut value = &root;
    let mut offset = None;
    for step in path {
        let found = match value {
            DeValue::Table(table) => table
                .iter()
                .find(|(key, _)| key.get_ref() == step.as_str())
                .map(|(key, value)| (key.span(), value)),
            DeValue::Array(items) => step
                .parse::<usize>()
                .ok()
                .and_then(|index| items.get(index))
                .map(|item| (item.span(), item)),
            _ => None,
        };
        let Some((span, inner)) = found else { break };
        (value, offset) = (inner.get_ref(), Some(span.start));
    }
    offset
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text
        .bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count()
}
