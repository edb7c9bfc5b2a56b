//! The rows of a sweep's tasks, and the values that its failures have in common.

use std::collections::BTreeMap;

use client::row::{self, Row};
use proto::v1::{Job, Task};
use serde_json::value::RawValue;

use super::counted;
use crate::terminal;

/// Characters of a value, and of a whole row, on a screen.
const VALUE_WIDTH: usize = 60;
const ROW_WIDTH: usize = 200;
/// The most shared values that are pointed out.
const SHOWN_SHARED_VALUES: usize = 2;

/// A row for JSON output; `None` if the task has none.
pub fn json(row: &str) -> Option<Box<RawValue>> {
    RawValue::from_string(row::compact(row)).ok()
}

/// `lr=0.1 seed=3`; `None` if the task has no row.
pub fn words(row: &str) -> Option<String> {
    let pairs: Vec<String> = Row::parse(row)
        .ok()?
        .columns()
        .map(|(name, value)| pair(name, value))
        .collect();
    (!pairs.is_empty()).then(|| terminal::cut(&pairs.join(" "), ROW_WIDTH))
}

fn pair(name: &str, value: &str) -> String {
    let quote = if value.is_empty() || value.contains(' ') {
        "\""
    } else {
        ""
    };
    format!(
        "{}={quote}{}{quote}",
        terminal::one_line(name),
        terminal::cut(&terminal::one_line(value), VALUE_WIDTH)
    )
}

/// Compares the rows of failed tasks with those of tasks that succeeded.
#[derive(Debug, Default)]
pub struct Failures {
    /// The rows of the failed tasks, by index.
    rows: BTreeMap<u64, String>,
    /// The values that all failed tasks have, each with the number of successes that have it too.
    shared: Vec<(String, String, u64)>,
    successes: u64,
}

impl Failures {
    /// Begins with the first failed tasks.
    pub fn new(failed: Vec<Task>) -> Self {
        let parsed: Vec<Row> = failed
            .iter()
            .filter_map(|task| Row::parse(&task.row).ok())
            .collect();
        let first = parsed
            .first()
            .filter(|_| parsed.len() > 1)
            .into_iter()
            .flat_map(Row::columns);
        let is_shared = |pair: &(&str, &str)| {
            parsed
                .iter()
                .all(|row| row.columns().any(|other| other == *pair))
        };
        let shared = first
            .filter(is_shared)
            .map(|(name, value)| (name.to_owned(), value.to_owned(), 0))
            .collect();
        Self {
            rows: failed
                .into_iter()
                .map(|task| (task.index, task.row))
                .collect(),
            shared,
            successes: 0,
        }
    }

    /// Whether the rows of successes would tell anything.
    pub fn has_candidates(&self) -> bool {
        !self.shared.is_empty()
    }

    /// Counts a task that succeeded.
    pub fn add_success(&mut self, task: &Task) {
        let Some(row) = Row::parse(&task.row).ok().filter(|_| self.has_candidates()) else {
            return;
        };
        let values: BTreeMap<&str, &str> = row.columns().collect();
        for (name, value, count) in &mut self.shared {
            *count += u64::from(values.get(name.as_str()) == Some(&value.as_str()));
        }
        self.successes += 1;
    }

    /// The row of a failed task, in words.
    pub fn words(&self, index: u64) -> Option<String> {
        words(self.rows.get(&index)?)
    }

    /// Sentences about the values that set the failures apart, the most telling first.
    pub fn findings(&self, job: &Job) -> Vec<String> {
        let counts = job.tasks.unwrap_or_default();
        let failed = self.rows.len() as u64;
        let which = if failed < counts.failed {
            "the first"
        } else {
            "all"
        };
        let among = match self.successes < counts.succeeded {
            true => format!(" among the first {} successes", self.successes),
            false => String::new(),
        };
        let mut telling: Vec<_> = self
            .shared
            .iter()
            .filter(|(.., count)| *count < self.successes)
            .collect();
        telling.sort_by_key(|(.., count)| *count);
        let sentence = |(name, value, count): &(String, String, u64)| {
            let others = if *count == 0 {
                "no task".to_owned()
            } else {
                counted(*count, "task")
            };
            format!(
                "{which} {failed} failed tasks have {}; {others} with it succeeded{among}",
                pair(name, value)
            )
        };
        telling
            .into_iter()
            .take(SHOWN_SHARED_VALUES)
            .map(sentence)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::TaskCounts;

    use super::*;

    fn findings(failed: &[(u8, u8)], succeeded: &[(u8, u8)], all_succeeded: u64) -> Vec<String> {
        let task = |(index, (lr, seed)): (u64, &(u8, u8))| Task {
            index,
            row: format!(r#"{{"data":"x","lr":{lr},"seed":{seed}}}"#),
            ..Task::default()
        };
        let mut failures = Failures::new((0..).zip(failed).map(task).collect());
        (0..)
            .zip(succeeded)
            .map(task)
            .for_each(|task| failures.add_success(&task));
        let tasks = Some(TaskCounts {
            failed: failed.len() as u64,
            succeeded: all_succeeded,
            ..TaskCounts::default()
        });
        failures.findings(&Job {
            tasks,
            ..Job::default()
        })
    }

    #[test]
    fn a_value_is_pointed_out_only_if_it_sets_the_failures_apart() {
        let failed = [(1, 3), (2, 3)];
        assert_eq!(
            findings(&failed, &[(1, 0), (2, 0)], 2),
            ["all 2 failed tasks have seed=3; no task with it succeeded"]
        );
        assert_eq!(
            findings(&failed, &[(1, 0), (5, 3)], 9),
            [
                "all 2 failed tasks have seed=3; 1 task with it succeeded among the first 2 successes"
            ]
        );
        assert!(findings(&failed, &[], 0).is_empty());
        assert!(findings(&failed[..1], &[(1, 0)], 1).is_empty());
        assert!(findings(&[(1, 3), (2, 4)], &[(1, 0)], 1).is_empty());
    }

    #[test]
    fn a_row_stays_one_line_of_text() {
        assert_eq!(
            words(r#"{"a":"x y","b":"\u001b[2J\n","c":3.10}"#).unwrap(),
            "a=\"x y\" b=\u{fffd}[2J\u{fffd} c=3.10"
        );
        assert_eq!(
            (words(r#""in.txt""#).unwrap().as_str(), words("")),
            ("line=in.txt", None)
        );
    }
}
