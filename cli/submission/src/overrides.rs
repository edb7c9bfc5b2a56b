//! Options that take the place of a sweep's names or a table's columns.
//!
//! *Invariant*: a task's row has the values that the task runs with, or the submitter is warned.

use cli_base::{failure::Failure, grammar::pairs::Variable, view::warning};
use proto::{template, v1::JobSpec};

use super::placeholders;

/// The parameters that options change in a job file or a script.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
    /// The columns that have one value in all rows.
    pub fixed: Vec<Fixed>,
    /// The job file's variables that the program gets in place of a column with the same name, if there is one.
    pub hiding_variables: Vec<String>,
    /// The variables that `--env` has replaced, with their former values.
    pub replaced_variables: Vec<Variable>,
    /// The sweep or table that another has replaced.
    pub replaced_sweep: Option<ReplacedSweep>,
}

/// A column that has one value in all rows. It changes nothing in a job without that column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fixed {
    /// The column's name.
    pub name: String,
    /// The value, as a task gets it.
    pub value: String,
    /// The origin of the value.
    pub by: FixedBy,
}

/// The origin of a fixed column's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FixedBy {
    /// `--set`, of a name that the job's texts use.
    Set,
    /// `--set`, of a name that only the rows have.
    UnusedSet,
    /// `--env`, of this environment variable, whose value was the column's placeholder.
    Environment(String),
}

/// A sweep or table that isn't used.
#[derive(Debug, Clone)]
pub struct ReplacedSweep {
    /// The names of its columns.
    pub columns: Vec<String>,
    /// Where it was written.
    pub origin: SweepOrigin,
}

/// The place where a replaced sweep was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SweepOrigin {
    /// A job file's `array`.
    JobFile,
    /// A script's `#MILLGRID` lines.
    Script,
}

impl Overrides {
    /// Fixes each column whose only use was as the whole value of a variable that `--env` has set to a constant.
    pub fn fix_columns_of_variables(&mut self, spec: &JobSpec) {
        for variable in &self.replaced_variables {
            let Variable::Given(variable_name, former_value) = variable else {
                continue;
            };
            let [placeholder] = template::placeholders(former_value)[..] else {
                continue;
            };

            let column = column_of(placeholder);
            let was_whole_value = former_value.len() == placeholder.len() + "{}".len();
            let is_built_in = placeholders::built_in(spec).contains(&placeholder);
            let is_fixed = self.fixed.iter().any(|fixed| fixed.name == column);
            if !was_whole_value || is_built_in || is_fixed || uses_column(spec, column) {
                continue;
            }

            let new_value = spec.env.get(variable_name);
            if let Some(value) = new_value.and_then(|value| constant(value)) {
                self.fixed.push(Fixed {
                    name: column.to_owned(),
                    value,
                    by: FixedBy::Environment(variable_name.clone()),
                });
            }
        }
    }

    /// Gives the variables that have fixed a column their placeholders back, so that an export of the job can change the
    /// column again. Call it once `spec` has its rows, whose names are `columns`.
    pub fn restore_placeholders(&self, spec: &mut JobSpec, columns: &[String]) {
        let Some(rows) = spec.array.as_mut().and_then(|array| array.rows.as_mut()) else {
            return;
        };

        for Fixed { name, by, .. } in &self.fixed {
            let FixedBy::Environment(variable) = by else {
                continue;
            };
            let former_value = self
                .replaced_variables
                .iter()
                .find_map(|former| match former {
                    Variable::Given(former_name, value) if former_name == variable => Some(value),
                    Variable::Given(..) | Variable::Copied(_) => None,
                });

            if columns.contains(name)
                && let Some(former_value) = former_value
            {
                for used in template::placeholders(former_value) {
                    if rows.placeholders.iter().all(|known| known != used) {
                        rows.placeholders.push(used.to_owned());
                    }
                }
                spec.env.insert(variable.clone(), former_value.clone());
            }
        }
    }

    /// The notes for a job whose rows have these columns.
    pub fn notes(&self, spec: &JobSpec, columns: &[String]) -> Vec<String> {
        let mut notes = Vec::new();

        let applied = self
            .fixed
            .iter()
            .filter(|fixed| columns.contains(&fixed.name));
        notes.extend(applied.filter_map(Fixed::note));

        let hidden = self
            .hiding_variables
            .iter()
            .filter(|name| columns.contains(name));
        notes.extend(hidden.map(|name| hidden_column(name)));

        for variable in &self.replaced_variables {
            if let Variable::Given(name, former_value) = variable
                && let Some(new_value) = spec.env.get(name)
                && let Some(column) = lost_column(former_value, new_value, spec, columns)
            {
                notes.push(warning::LOST_COLUMN.tag(format!(
                    "{}; to change the rows too, use a job file and `--set {column}=VALUE`",
                    differs_from_rows(name, column)
                )));
            }
        }

        if let Some(replaced) = &self.replaced_sweep {
            let dropped = replaced
                .columns
                .iter()
                .filter(|name| !columns.contains(name));
            notes.extend(
                replaced
                    .describe(dropped)
                    .map(|text| format!("warning: {text}")),
            );
        }
        notes
    }

    /// Explains the failure of a placeholder that only the replaced sweep had.
    pub fn explain(&self, failure: Failure) -> Failure {
        let Some(replaced) = &self.replaced_sweep else {
            return failure;
        };

        let message = failure.to_string();
        let is_missed = |name: &&String| {
            [format!("`{{{name}}}`"), format!("`{{row.{name}}}`")]
                .iter()
                .any(|placeholder| message.contains(&format!("{placeholder} has no value")))
        };
        match replaced.describe(replaced.columns.iter().filter(is_missed)) {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

impl Fixed {
    /// Whether rows that this value makes equal run only once. `--env` never changes the number or the indexes of tasks.
    pub fn merges_rows(&self) -> bool {
        matches!(self.by, FixedBy::Set | FixedBy::UnusedSet)
    }

    /// Tells the user of a change of the rows that they didn't ask for by name.
    fn note(&self) -> Option<String> {
        let Self { name, value, by } = self;
        match by {
            FixedBy::Set | FixedBy::UnusedSet => None,
            FixedBy::Environment(variable) => Some(format!(
                "`--env {variable}` takes the place of `{{{name}}}`, so every row has {name}={value}"
            )),
        }
    }
}

impl ReplacedSweep {
    /// The most dropped names that are listed.
    const SHOWN_NAMES: usize = 8;

    /// A sentence about the dropped names; `None` if there are none.
    fn describe<'n>(&self, mut dropped: impl Iterator<Item = &'n String>) -> Option<String> {
        let shown = dropped.by_ref().take(Self::SHOWN_NAMES);
        let mut names = Vec::from_iter(shown.map(|name| format!("`{name}`"))).join(", ");
        if names.is_empty() {
            return None;
        }
        if let more @ 1.. = dropped.count() {
            names += &format!(" and {more} more");
        }

        let (origin, advice) = match self.origin {
            SweepOrigin::JobFile => (
                "job file",
                "`--set NAME=VALUE` changes one name and keeps the others",
            ),
            SweepOrigin::Script => ("script", "to keep a name, give its values again"),
        };
        Some(format!(
            "the {origin}'s whole sweep is replaced, which drops {names}; {advice}"
        ))
    }
}

/// The warning for a job file's variable that the program gets in place of a column.
fn hidden_column(name: &str) -> String {
    format!(
        "warning: `{{{name}}}` is the variable, but `show` and `tasks.csv` have the rows' values of `{name}`; write \
         `{{row.{name}}}` for the column of this name, or use `--set {name}=VALUE` to change the rows too"
    )
}

/// The column that a variable's former value used, and its new value doesn't.
pub fn lost_column<'v>(
    former_value: &'v str,
    new_value: &str,
    spec: &JobSpec,
    columns: &[String],
) -> Option<&'v str> {
    let still_used = template::placeholders(new_value);

    template::placeholders(former_value)
        .into_iter()
        .filter(|placeholder| !placeholders::built_in(spec).contains(placeholder))
        .map(column_of)
        .filter(|column| columns.iter().any(|known| known == column))
        .find(|column| !still_used.iter().any(|used| column_of(used) == *column))
}

/// The warning for a variable that no longer has the value of its column.
pub fn differs_from_rows(variable: &str, column: &str) -> String {
    format!(
        "warning: {variable} no longer comes from `{{{column}}}`, but `show` and `tasks.csv` keep the rows' values of `{column}`"
    )
}

/// The text of a template without placeholders; `None` if it has any.
pub fn constant(text: &str) -> Option<String> {
    template::expand(text, |_| None).ok()
}

/// The column behind `{NAME}` or `{row.NAME}`.
pub fn column_of(placeholder: &str) -> &str {
    placeholder.strip_prefix("row.").unwrap_or(placeholder)
}

/// Whether any text of the job has the placeholder of a column.
pub fn uses_column(spec: &JobSpec, column: &str) -> bool {
    placeholders::used(spec)
        .filter(|placeholder| !placeholders::built_in(spec).contains(placeholder))
        .any(|placeholder| placeholder == column || column_of(placeholder) == column)
}
