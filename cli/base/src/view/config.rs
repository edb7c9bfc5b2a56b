//! Contexts and settings.

use serde::Serialize;

use super::{Column, Row, or_dash, text};

/// A context in a list.
#[derive(Debug, Serialize)]
pub struct ContextRow {
    /// The name that `--context` takes.
    pub name: String,
    /// Whether this is the current context.
    pub current: bool,
    /// URLs of its coordinators.
    pub endpoints: Vec<String>,
    /// The queue to submit to.
    pub queue: Option<String>,
}

/// A setting and its origin.
#[derive(Debug, Serialize)]
pub struct Setting {
    /// The setting's name, e.g. `endpoints`.
    pub name: &'static str,
    /// The value that holds.
    pub value: Option<String>,
    /// A flag, a variable, the path of a file, or `default`.
    pub source: String,
    /// Files that set it too, without effect.
    pub overrides: Vec<String>,
}

impl Row for ContextRow {
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |context| context.name.clone()),
        ("CURRENT", |context| {
            String::from(if context.current { "*" } else { "" })
        }),
        ("QUEUE", |context| or_dash(context.queue.as_ref())),
        ("ENDPOINTS", |context| context.endpoints.join(",")),
    ];
    const CSV: &'static str = "name current endpoints queue";
}

impl Row for Setting {
    const TABLE: &'static [Column<Self>] = &[
        ("SETTING", |setting| setting.name.to_owned()),
        ("VALUE", |setting| or_dash(setting.value.as_ref())),
        ("FROM", |setting| setting.source.clone()),
        ("OVERRIDES", |setting| {
            or_dash(text(&setting.overrides.join(", ")))
        }),
    ];
    const CSV: &'static str = "name value source overrides";
}
