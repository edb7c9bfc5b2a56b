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

/// The field of a restored grid's row that has the values of [`SUMS`] at the restore. It is not a column.
pub const INHERITED: &str = "millgrid_inherited";
/// The column with the part of [`SUMS`] that a lost cluster recorded after its backup. Tables of older releases lack it.
const LOST_USAGE: &str = "lost_usage";
/// The columns that add up over all attempts. They never decrease, and neither do [`PEAKS`].
const SUMS: [&str; 6] = [
    "cost",
    "attempts",
    "seconds",
    "cpu_seconds",
    "requested_cpu_seconds",
    "requested_gpu_seconds",
];
const PEAKS: [&str; 2] = ["max_memory_mib", "evictions"];

/// Whether the row `excluded` may replace the row `present` of another cluster, whose log index says nothing. A restore
/// fails the tasks that must not start twice with `worker_lost`, although the lost cluster may have seen them succeed.
const SUPERSEDES_OTHER_CLUSTER: &str = "coalesce(present.end_time <= excluded.end_time, true) \
     AND NOT (present.state = 'succeeded' AND excluded.cause IS NOT DISTINCT FROM 'worker_lost')";

/// Whether an upsert adds a row's [`LOST_USAGE`] to its sums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LostUsage {
    Added,
    Ignored,
}

impl Table {
    /// The statements that create the table, to be sent as one query.
    pub fn create_statement(&self) -> String {
        format!(
            "SELECT pg_advisory_xact_lock({CREATION_LOCK}); {}",
            self.definition
        )
    }

    /// The statement that writes the JSON array `$1`. It leaves alone the columns that a site has added.
    pub fn upsert_statement(&self, lost_usage: LostUsage) -> String {
        let Self { name, key, .. } = self;
        let columns = self.columns().collect::<Vec<_>>().join(", ");
        let updates: Vec<String> = self
            .columns()
            .map(|column| format!("{column} = {}", updated(column, lost_usage)))
            .collect();
        let updates = updates.join(", ");

        format!(
            "INSERT INTO {name} AS present ({columns}) \
             SELECT {columns} FROM json_populate_recordset(NULL::{name}, $1::json) \
             ON CONFLICT ({key}) DO UPDATE SET {updates} \
             WHERE CASE WHEN present.cluster_id = excluded.cluster_id THEN present.log_index <= excluded.log_index \
             ELSE {SUPERSEDES_OTHER_CLUSTER} END"
        )
    }

    /// The statement by which a restored grid takes over those rows of another cluster that the JSON array `$1` is about to
    /// replace. Whatever such a row has beyond the restored state becomes its [`LOST_USAGE`].
    /// The takeover changes the row's cluster id, so it happens only once.
    pub fn takeover_statement(&self) -> String {
        let Self { name, key, .. } = self;
        let inherited = |column: &str| format!("(item -> '{INHERITED}' ->> '{column}')::numeric");

        let mut lost_parts = Vec::new();
        let mut excesses = Vec::new();
        for column in self.columns().filter(|column| SUMS.contains(column)) {
            let excess = format!("present.{column} - {}", inherited(column));
            lost_parts.push(format!("'{column}', greatest({excess}, {})", lost(column)));
            excesses.push(format!("{excess} > 0"));
        }
        let lost_parts = lost_parts.join(", ");
        let has_excess = excesses.join(" OR ");

        let same_keys: Vec<String> = key
            .split(", ")
            .map(|column| format!("present.{column} = excluded.{column}"))
            .collect();
        let same_key = same_keys.join(" AND ");
        let has_run_since = format!("excluded.attempts > {}", inherited("attempts"));

        format!(
            "UPDATE {name} AS present SET cluster_id = excluded.cluster_id, log_index = 0, {LOST_USAGE} = \
             CASE WHEN {has_excess} THEN jsonb_build_object({lost_parts}) ELSE present.{LOST_USAGE} END \
             FROM json_array_elements($1::json) AS items (item), json_populate_record(NULL::{name}, item) AS excluded \
             WHERE {same_key} AND present.cluster_id <> excluded.cluster_id \
             AND ({has_run_since} OR {SUPERSEDES_OTHER_CLUSTER})"
        )
    }

    /// The statement that adds [`LOST_USAGE`] to a table of an older release.
    pub fn upgrade_statement(&self) -> String {
        let name = self.name;
        format!("ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {LOST_USAGE} jsonb")
    }

    /// The columns that every row has a value for.
    pub fn columns(&self) -> impl Iterator<Item = &'static str> {
        let first_words = self
            .definition
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        first_words.filter(|word| word.starts_with(char::is_lowercase) && *word != LOST_USAGE)
    }
}

/// The expression for the new value of a column in a row that exists.
fn updated(column: &str, lost_usage: LostUsage) -> String {
    let is_sum = SUMS.contains(&column);

    if is_sum && lost_usage == LostUsage::Added {
        format!(
            "greatest(present.{column}, excluded.{column} + {})",
            lost(column)
        )
    } else if is_sum || PEAKS.contains(&column) {
        format!("greatest(present.{column}, excluded.{column})")
    } else if column == "currency" {
        // The grid forgets its currency when its pools are deleted.
        "coalesce(excluded.currency, present.currency)".to_owned()
    } else {
        format!("excluded.{column}")
    }
}

/// The expression for the lost part of a column in a row that exists.
fn lost(column: &str) -> String {
    format!("coalesce((present.{LOST_USAGE} ->> '{column}')::numeric, 0)")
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
