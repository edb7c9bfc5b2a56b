//! `--sweep`: every combination of values, or with `--zip` the first with the first.

use cli_base::{
    failure::Failure,
    grammar::sweep::{Axis, Values},
    view,
};
use client::row;
use proto::ranges::MAX_ARRAY_TASKS;

use super::{member, repeats::Collapsed, source::Sweep};
use crate::overrides::Fixed;

/// Combines each row of a table with all values of a sweep. A swept name takes the place of a column with that name.
pub(super) struct Crossing {
    axes: Vec<Axis>,
    zip: bool,
    /// The number of values of each axis.
    counts: Vec<u64>,
    /// The number of rows that one row of the table becomes.
    combinations: u64,
    /// The table's columns that the sweep replaces.
    replaced_columns: Vec<String>,
    collapsed: Collapsed,
}

impl Crossing {
    /// Fails if the sweep has a name twice, too many combinations, or lists that can't be paired.
    pub fn new(sweep: &Sweep, fixed: &[Fixed]) -> Result<Self, Failure> {
        let Sweep { mut axes, zip } = sweep.clone();
        check_names(&axes)?;

        // The other values of a fixed name would only repeat the rows of its first.
        for axis in &mut axes {
            let is_merged = |fixed: &Fixed| fixed.name == axis.name && fixed.merges_rows();
            if !zip && fixed.iter().any(is_merged) {
                axis.values = Values::List(vec![axis.values.json(0)]);
            }
        }

        let counts: Vec<u64> = axes.iter().map(|axis| axis.values.count()).collect();
        let combinations = if zip {
            zipped(&axes, &counts)?
        } else {
            counts.iter().copied().fold(1, u64::saturating_mul)
        };
        if combinations > MAX_ARRAY_TASKS {
            let sizes: Vec<String> = counts.iter().map(u64::to_string).collect();
            let message = format!(
                "{} make more than {MAX_ARRAY_TASKS} tasks",
                sizes.join(" x ")
            );
            return Err(Failure::usage("sweep", message)
                .hint("take fewer values, or split them into several jobs"));
        }

        Ok(Self {
            axes,
            zip,
            counts,
            combinations,
            replaced_columns: Vec::new(),
            collapsed: Collapsed::default(),
        })
    }

    /// The columns of the combined rows, given the table's.
    pub fn join_columns(&mut self, of_table: Vec<String>) -> Vec<String> {
        let (replaced, mut columns): (Vec<String>, Vec<String>) =
            of_table.into_iter().partition(|name| self.is_swept(name));
        self.replaced_columns = replaced;

        columns.extend(self.axes.iter().map(|axis| axis.name.clone()));
        columns
    }

    /// Calls `add` with each combination for a row of the table.
    pub fn for_each(
        &mut self,
        table_row: &str,
        mut add: impl FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Some(start) = self.start_of_rows(table_row) else {
            return Ok(());
        };

        let part = |axis: usize, position: u64| {
            let Axis { name, values } = &self.axes[axis];
            member(name, &values.json(position))
        };
        let mut positions = vec![0; self.axes.len()];
        let mut parts: Vec<String> = (0..self.axes.len()).map(|axis| part(axis, 0)).collect();

        let mut row = String::new();
        for _ in 0..self.combinations {
            row.clone_from(&start);
            for part in &parts {
                row.push_str(part);
                row.push(',');
            }
            row.pop();
            row.push('}');
            add(&row)?;

            // The axes count like an odometer, the last one fastest. With `zip`, all advance together.
            for axis in (0..self.axes.len()).rev() {
                positions[axis] = (positions[axis] + 1) % self.counts[axis];
                parts[axis] = part(axis, positions[axis]);
                if positions[axis] != 0 && !self.zip {
                    break;
                }
            }
        }
        Ok(())
    }

    /// The opening brace and the table's own values, each with a comma. `None` if the row differs from an earlier one only
    /// in swept names.
    fn start_of_rows(&mut self, table_row: &str) -> Option<String> {
        let mut start = String::from("{");
        let mut replaced = String::new();
        for (name, value) in row::members(table_row).unwrap_or_default() {
            let text = if self.is_swept(&name) {
                &mut replaced
            } else {
                &mut start
            };
            text.push_str(&member(&name, &row::compact(value.get())));
            text.push(',');
        }

        let is_left_out = !replaced.is_empty() && self.collapsed.leaves_out(&start, &replaced);
        (!is_left_out).then_some(start)
    }

    /// Notes for the submitter.
    pub fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self.axes.iter().filter_map(Axis::warning).collect();

        for name in &self.replaced_columns {
            notes.push(view::warning::REPLACED_COLUMN.tag(format!(
                "the sweep over `{name}` replaces the table's column of that name"
            )));
        }
        if self.collapsed.count > 0 {
            notes.push(format!(
                "left out {} of the table that would repeat another",
                view::counted(self.collapsed.count, "row")
            ));
        }
        notes
    }

    fn is_swept(&self, name: &str) -> bool {
        self.axes.iter().any(|axis| axis.name == name)
    }
}

fn check_names(axes: &[Axis]) -> Result<(), Failure> {
    let twice = axes
        .iter()
        .enumerate()
        .find(|(at, axis)| axes[..*at].iter().any(|other| other.name == axis.name));
    let Some((_, axis)) = twice else {
        return Ok(());
    };

    Err(
        Failure::usage("sweep", format!("`{}` is given twice", axis.name))
            .hint("give all values at once"),
    )
}

fn zipped(axes: &[Axis], counts: &[u64]) -> Result<u64, Failure> {
    let first = counts.first().copied().unwrap_or_default();
    match counts.iter().position(|count| *count != first) {
        None => Ok(first),
        Some(other) => {
            let message = format!(
                "`{}` has {first} and `{}` has {} values, which can't be paired",
                axes[0].name, axes[other].name, counts[other]
            );
            Err(Failure::usage("zip", message).hint(
                "give each the same number of values, or leave `--zip` out for all combinations",
            ))
        }
    }
}
