//! The `[schedule]` table.

use std::time::Duration;

use super::document::{Entry, Field};
use crate::{failure::Failure, grammar::duration};

const FIELDS: [&str; 5] = ["name", "cron", "tz", "overlap", "catch_up"];
const OVERLAPS: [&str; 4] = ["skip", "queue", "replace", "allow"];

/// The schedule on which a file's jobs run. The options of `schedule set` override its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScheduleTable {
    /// The schedule's name; by default that of the file's jobs.
    pub name: Option<String>,
    /// The cron expression, which the grid checks.
    pub cron: Option<String>,
    /// The time zone, which the grid checks.
    pub tz: Option<String>,
    /// `skip`, `queue`, `replace` or `allow`.
    pub overlap: Option<String>,
    /// How late a missed slot may still run.
    pub catch_up: Option<Duration>,
}

impl ScheduleTable {
    pub(super) fn read(field: &Field<'_>) -> Result<Self, Failure> {
        let mut table = Self::default();
        for Entry { key, span, field: value } in field.entries()? {
            match key {
                "name" => table.name = Some(value.text()?),
                "cron" => table.cron = Some(value.text()?),
                "tz" => table.tz = Some(value.text()?),
                "overlap" => {
                    let word = Some(value.text()?).filter(|word| OVERLAPS.contains(&word.as_str()));
                    let wrong = || value.wrong(format!("expected one of {}", OVERLAPS.join(", ")));
                    table.overlap = Some(word.ok_or_else(wrong)?);
                }
                "catch_up" => table.catch_up = Some(value.parsed(duration::or_zero)?),
                other => return Err(field.unknown(other, &span, &FIELDS)),
            }
        }
        Ok(table)
    }
}
