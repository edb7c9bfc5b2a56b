//! A failing array and its retry, for tests of screens. The tests of `top` include this file too.

use std::time::{Duration, SystemTime};

use proto::v1::{
    Cause, FailureGroup, Job, JobSpec, JobState, Resources, Task, TaskCounts, TaskState,
};
use unicode_width::UnicodeWidthStr;

/// A time whose age reads the same for half an hour.
pub fn days_ago() -> Option<prost_types::Timestamp> {
    Some((SystemTime::now() - Duration::from_secs(2 * 86_400 + 1_800)).into())
}

/// Eight tasks, of which three failed in two ways.
pub fn failed_array() -> Job {
    let command =
        "./align --reference /data/genomes/hg38/primary.fa --reads reads.fq --output aligned.bam";
    let group = |cause: Cause, exit_code, indexes: &[u64]| FailureGroup {
        cause: cause.into(),
        exit_code,
        count: indexes.len() as u64,
        indexes: indexes.to_vec(),
        ..FailureGroup::default()
    };
    Job {
        id: 42,
        name: "align-november-batch-against-the-new-reference".to_owned(),
        state: JobState::Failed.into(),
        queue: "default".to_owned(),
        owner: "ann".to_owned(),
        task_count: 8,
        tasks: Some(TaskCounts {
            succeeded: 5,
            failed: 3,
            ..TaskCounts::default()
        }),
        create_time: days_ago(),
        failures: vec![
            group(Cause::TimeLimit, None, &[7]),
            group(Cause::ExitCode, Some(3), &[2, 5]),
        ],
        spec: Some(Box::new(JobSpec {
            command: command.split(' ').map(str::to_owned).collect(),
            resources: Some(Resources {
                cpu_milli: 4000,
                memory_mib: 16 << 10,
                ..Resources::default()
            }),
            ..JobSpec::default()
        })),
        ..Job::default()
    }
}

/// The same array just after `retry --failed`.
pub fn retried_array() -> Job {
    let tasks = Some(TaskCounts {
        succeeded: 5,
        running: 2,
        queued: 1,
        ..TaskCounts::default()
    });
    Job {
        state: JobState::Running.into(),
        tasks,
        failures: Vec::new(),
        ..failed_array()
    }
}

/// The tasks of [`failed_array`].
pub fn tasks() -> Vec<Task> {
    let task = |index| {
        let group = failed_array()
            .failures
            .into_iter()
            .find(|group| group.indexes.contains(&index));
        let (state, cause, exit_code) = group
            .map_or((TaskState::Succeeded, Cause::ExitCode, Some(0)), |group| {
                (TaskState::Failed, group.cause(), group.exit_code)
            });
        Task {
            job_id: 42,
            index,
            state: state.into(),
            attempt: 1,
            cause: cause.into(),
            exit_code,
            worker: format!("worker-{}", index % 2 + 1),
            start_time: days_ago(),
            end_time: days_ago(),
            seconds: 100.0 + index as f64,
            cpu_seconds: 110.0,
            max_memory_mib: 1946,
            ..Task::default()
        }
    };
    (0..8).map(task).collect()
}

/// Compares screens with the crate's `testdata/NAME-COLUMNS.txt`, which `UPDATE_GOLDEN=1` rewrites.
pub fn check_golden(name: &str, columns: usize, screens: &[String]) {
    let text = screens.join(&format!("\n{}\n", "=".repeat(columns))) + "\n";
    assert!(
        text.lines()
            .all(|line| line.width() <= columns && !line.contains(char::is_control)),
        "{text}"
    );
    let path = format!(
        "{}/testdata/{name}-{columns}.txt",
        env!("CARGO_MANIFEST_DIR")
    );
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == text,
        "{path} differs from:\n{text}"
    );
}
