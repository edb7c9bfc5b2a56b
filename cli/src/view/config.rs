//! Contexts and settings.

use serde::Serialize;

use super::{Row, or_dash, text};

/// A context in a list.
#[derive(Debug, Serialize)]
pub struct Listed {
    /// What `--context` takes.
    pub name: String,
    /// Whether it is the one in use.
    pub current: bool,
    /// URLs of its coordinators.
    pub endpoints: Vec<String>,
    /// The queue to submit to.
    pub queue: Option<String>,
}

/// A setting and its origin.
#[derive(Debug, Serialize)]
pub struct Setting {
    /// E.g. `endpoints`.
    pub name: &'static str,
    /// The value that holds.
    pub value: Option<String>,
    /// A flag, a variable, the path of a file, or `default`.
    pub source: String,
    /// Files that set it too, without effect.
    pub overrides: Vec<String>,
}

impl Row for Listed {
    fn headers(_wide: bool) -> Vec<&'static str> {
        vec!["NAME", "CURRENT", "QUEUE", "ENDPOINTS"]
    }

    fn cells(&self, _wide: bool) -> Vec<String> {
        let current = if self.current { "*" } else { "" };
        vec![self.name.clone(), current.to_owned(), or_dash(self.queue.as_ref()), self.endpoints.join(",")]
    }

    fn columns() -> &'static [&'static str] {
        &["name", "current", "endpoints", "queue"]
    }

    fn id(&self) -> String {
        self.name.clone()
    }
}

impl Row for Setting {
    fn headers(_wide: bool) -> Vec<&'static str> {
        vec!["SETTING", "VALUE", "FROM", "OVERRIDES"]
    }

    fn cells(&self, _wide: bool) -> Vec<String> {
        let overrides = or_dash(text(&self.overrides.join(", ")));
        vec![self.name.to_owned(), or_dash(self.value.as_ref()), self.source.clone(), overrides]
    }

    fn columns() -> &'static [&'static str] {
        &["name", "value", "source", "overrides"]
    }

    fn id(&self) -> String {
        self.name.to_owned()
    }
}
