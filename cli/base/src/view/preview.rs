//! A preview of a job's first tasks, before the job is submitted.

use std::cell::Cell;

use client::row::Row;
use proto::{
    template,
    v1::{IndexRange, JobSpec, Launch},
};
use serde::Serialize;

/// Tasks that a plan shows.
const SHOWN_TASKS: usize = 3;
/// Bytes that a plan fills in for the placeholders of one task; further placeholders are shown as they are written.
const MAX_PREVIEW_BYTES: usize = 2 << 20;

/// A task with its values filled in. `{job}` stays: there is no number yet.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct FirstTask {
    index: u64,
    /// The command, or the script's arguments if there is a script.
    command: Vec<String>,
    inputs: Vec<Transfer>,
    outputs: Vec<Transfer>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Transfer {
    from: String,
    to: String,
}

/// The first tasks. `rows` are the first of the job's, if it has such.
pub fn first_tasks(spec: &JobSpec, rows: &[String]) -> Vec<FirstTask> {
    let last = if spec.launch() == Launch::First {
        0
    } else {
        spec.nodes.saturating_sub(1)
    };
    let alone = [IndexRange {
        first: 0,
        last: last.into(),
        step: 1,
    }];
    let ranges = spec
        .array
        .as_ref()
        .map_or(&alone[..], |array| &array.ranges);
    let indexes = ranges.iter().flat_map(|range| {
        let first = range.first;
        let stride = range.stride();
        (0..range.count().min(SHOWN_TASKS as u64)).map(move |position| first + position * stride)
    });
    let rows = rows
        .iter()
        .map(|row| Row::parse(row).unwrap_or_default())
        .chain(std::iter::repeat(Row::default()));
    indexes
        .take(SHOWN_TASKS)
        .zip(rows)
        .map(|(index, row)| task(spec, index, &row))
        .collect()
}

fn task(spec: &JobSpec, index: u64, row: &Row) -> FirstTask {
    // Values follow the worker's rules (`worker/agent/src/launch.rs`).
    let value = |name: &str| match name {
        "index" => index.to_string(),
        "attempt" => "1".to_owned(),
        "job" => "{job}".to_owned(),
        _ => row
            .get(name)
            .map_or_else(|| format!("{{{name}}}"), str::to_owned),
    };
    let inserted = Cell::new(0);
    let bounded = |name: &str| {
        let value = if inserted.get() < MAX_PREVIEW_BYTES {
            value(name)
        } else {
            format!("{{{name}}}")
        };
        inserted.set(inserted.get() + value.len());
        Some(value)
    };
    let filled = |text: &str| template::expand(text, bounded).unwrap_or_default();
    let staged = |from: &str, to: &str| Transfer {
        from: filled(from),
        to: filled(to),
    };
    FirstTask {
        index,
        command: spec.command.iter().map(|word| filled(word)).collect(),
        inputs: spec
            .inputs
            .iter()
            .map(|input| staged(&input.source, &input.path))
            .collect(),
        outputs: spec
            .outputs
            .iter()
            .map(|output| {
                staged(
                    &output.glob,
                    if output.to_grid {
                        "(the grid's place for results)"
                    } else {
                        &output.prefix
                    },
                )
            })
            .collect(),
    }
}

impl FirstTask {
    /// `task 0     bwa mem ref.fa reads.fq`, and below it what is copied.
    pub fn lines(&self, script: bool) -> Vec<String> {
        let words = script
            .then_some("(the script)")
            .into_iter()
            .chain(self.command.iter().map(String::as_str));
        // Text with a zero byte can't be quoted, nor be run.
        let words = words.map(|word| match word {
            "(the script)" => word.to_owned(),
            // Each word is kept on one line.
            word => shlex::try_quote(word)
                .map_or_else(|_| word.to_owned(), |word| word.replace('\n', "\\n")),
        });
        let mut lines = vec![format!(
            "  task {:<4} {}",
            self.index,
            words.collect::<Vec<_>>().join(" ")
        )];
        let copied = self.inputs.iter().chain(&self.outputs);
        lines.extend(copied.map(|one| format!("            {} -> {}", one.from, one.to)));
        lines
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::{Input, TaskArray};

    use super::*;

    #[test]
    fn values_are_filled_in_as_the_worker_does() {
        let word = "{index}/{row.index}/{a}/{job}/{{a}}/{row.b}";
        let range = |first, last, step| IndexRange { first, last, step };
        let spec = JobSpec {
            command: vec!["x".to_owned(), word.to_owned()],
            inputs: vec![Input {
                source: "{a}".to_owned(),
                path: "y".to_owned(),
                jobs_back: 0,
            }],
            array: Some(TaskArray {
                ranges: vec![range(7, 7, 1), range(10, 90, 10)],
                rows: None,
            }),
            ..JobSpec::default()
        };
        let rows = [r#"{"index":"i","a":1.5,"b":null}"#.to_owned()];
        let tasks = first_tasks(&spec, &rows);
        assert_eq!(
            tasks.iter().map(|task| task.index).collect::<Vec<_>>(),
            [7, 10, 20]
        );
        assert_eq!(tasks[0].command[1], "7/i/1.5/{job}/{a}/");
        assert_eq!(
            tasks[0].lines(false),
            ["  task 7    x '7/i/1.5/{job}/{a}/'", "            1.5 -> y"]
        );
        assert_eq!(first_tasks(&JobSpec::default(), &[]).len(), 1);
    }
}
