//! The tables and their statements. Rows travel as one JSON parameter, so no user's text is ever part of a statement.

/// A table of the accounting database.
pub struct Table {
    pub name: &'static str,
    /// The columns of the primary key.
    key: &'static str,
    /// The SQL that creates the table. Only the line of a column begins with a lower-case word.
    definition: &'static str,
}

/// One row for each finished job.
pub const JOBS: Table = Table {
    name: "millgrid_jobs",
    key: "grid, job, create_time",
    definition: include_str!("jobs.sql"),
};
/// One row for each finished task.
pub const TASKS: Table = Table {
    name: "millgrid_tasks",
    key: "grid, job, create_time, index",
    definition: include_str!("tasks.sql"),
};

/// The key of the advisory lock under which tables are created. `IF NOT EXISTS` alone fails when two sessions race.
const CREATION_LOCK: i64 = i64::from_be_bytes(*b"millgrid");

impl Table {
    /// The statements that create the table, to be sent as one query.
    pub fn create_statement(&self) -> String {
        format!(
            "SELECT pg_advisory_xact_lock({CREATION_LOCK}); {}",
            self.definition
        )
    }

    /// The statement that writes the JSON array `$1`. It leaves alone the columns that a site has added.
    pub fn upsert_statement(&self) -> String {
        let Self { name, key, .. } = self;
        let update = |column| match column {
            // The grid forgets its currency when its pools are deleted.
            "currency" => "currency = coalesce(excluded.currency, present.currency)".to_owned(),
            _ => format!("{column} = excluded.{column}"),
        };
        let columns = self.columns().collect::<Vec<_>>().join(", ");
        let updates = self.columns().map(update).collect::<Vec<_>>().join(", ");
        format!(
            "INSERT INTO {name} AS present ({columns}) \
             SELECT {columns} FROM json_populate_recordset(NULL::{name}, $1::json) \
             ON CONFLICT ({key}) DO UPDATE SET {updates} \
             WHERE present.cluster_id <> excluded.cluster_id OR present.log_index <= excluded.log_index"
        )
    }

    /// The columns that Millgrid writes.
    pub fn columns(&self) -> impl Iterator<Item = &'static str> {
        let first_words = self
            .definition
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        first_words.filter(|word| word.starts_with(char::is_lowercase))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::telemetry::{accounting::rows::row, outbox::End};

    #[test]
    fn rows_and_the_manual_have_the_columns_of_the_tables() -> std::io::Result<()> {
        let manual = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/operate/accounting.md"
        ))?;
        for (table, task) in [(JOBS, None), (TASKS, Some(Default::default()))] {
            let row = row(
                "lab",
                "1",
                &End {
                    task,
                    ..End::default()
                },
            );
            let fields: BTreeSet<_> = row
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, _)| name.as_str())
                .collect();
            assert_eq!(fields, table.columns().collect());
            assert!(
                manual.contains(table.definition),
                "the manual has another definition of {}",
                table.name
            );
        }
        Ok(())
    }
}
