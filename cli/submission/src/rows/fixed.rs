//! Gives columns one value in all rows, as `--set` does.

use std::borrow::Cow;

use cli_base::view;
use client::row;
use serde_json::{Value, value::RawValue};

use super::{member, repeats::Collapsed};
use crate::overrides::Fixed;

#[derive(Default)]
pub(super) struct Fixing {
    columns: Vec<Column>,
    /// Whether rows that become equal are left out.
    merges_rows: bool,
    collapsed: Collapsed,
}

struct Column {
    name: String,
    text: String,
    /// The value as JSON, once the first row has decided its type.
    json: Option<String>,
}

impl Fixing {
    /// Fixes those of `fixed` that are among the rows' `columns`.
    pub fn new(fixed: &[Fixed], columns: &[String]) -> Self {
        let present = fixed.iter().filter(|fixed| columns.contains(&fixed.name));
        let column = |fixed: &Fixed| Column {
            name: fixed.name.clone(),
            text: fixed.value.clone(),
            json: None,
        };

        Self {
            merges_rows: present.clone().any(Fixed::merges_rows),
            columns: present.map(column).collect(),
            collapsed: Collapsed::default(),
        }
    }

    /// The row with the fixed values; `None` if they make it equal to an earlier row.
    pub fn apply<'r>(&mut self, row: &'r str) -> Option<Cow<'r, str>> {
        if self.columns.is_empty() {
            return Some(Cow::Borrowed(row));
        }

        let members = row::members(row).unwrap_or_default();
        let mut values: Vec<(String, String)> = members
            .into_iter()
            .map(|(name, value)| (name, row::compact(value.get())))
            .collect();

        let mut replaced = Vec::new();
        for column in &mut self.columns {
            replaced.push(column.put_into(&mut values));
        }

        let is_line = row.starts_with('"');
        let fixed_row = if is_line {
            values.pop().unwrap_or_default().1
        } else {
            let members = values.iter().map(|(name, json)| member(name, json));
            format!("{{{}}}", Vec::from_iter(members).join(","))
        };

        let is_left_out =
            self.merges_rows && self.collapsed.leaves_out(&fixed_row, &replaced.join(","));
        (!is_left_out).then_some(Cow::Owned(fixed_row))
    }

    /// Tells the user of rows that were left out.
    pub fn note(&self) -> Option<String> {
        let values = self
            .columns
            .iter()
            .map(|column| format!("{}={}", column.name, column.text));

        (self.collapsed.count > 0).then(|| {
            format!(
                "left out {} that would repeat another with {}",
                view::counted(self.collapsed.count, "row"),
                Vec::from_iter(values).join(" ")
            )
        })
    }
}

impl Column {
    /// Sets the column among a row's names and values, and returns its former value; empty if it had none.
    fn put_into(&mut self, values: &mut Vec<(String, String)>) -> String {
        // Of two values with one name, a task gets the last.
        let known = values.iter().rposition(|(name, _)| *name == self.name);
        let position = known.unwrap_or(values.len());
        if known.is_none() {
            values.push((self.name.clone(), String::new()));
        }

        let value = &mut values[position].1;
        let json = self
            .json
            .get_or_insert_with(|| typed_like(value, &self.text));
        std::mem::replace(value, json.clone())
    }
}

/// `text` as JSON: a string in a column of strings, and otherwise the number, boolean or list that it spells, if any.
fn typed_like(former_json: &str, text: &str) -> String {
    let is_json = serde_json::from_str::<&RawValue>(text).is_ok();
    let reaches_tasks_unchanged =
        is_json && text != "null" && !text.starts_with('"') && row::compact(text) == text;

    if reaches_tasks_unchanged && !former_json.starts_with('"') {
        return text.to_owned();
    }
    Value::from(text).to_string()
}
