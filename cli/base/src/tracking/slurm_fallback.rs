//! Warns that a batch script ran without its submit directory or its output file, since its results may then be lost.
//!
//! The wrapper of `sbatch` reports that in the first lines of the task's standard error, which is where this looks.

use std::{collections::BTreeSet, time::Duration};

use proto::v1::{IndexRange, Job, ListTasksRequest, LogStream, ReadLogsRequest};
use tokio::time::timeout;

/// The wrapper's words after the name of a directory that it can't enter.
pub const NO_DIRECTORY: &str = "is not on this worker: the script starts in";
/// The wrapper's words after the name of a file that it can't write.
pub const NO_OUTPUT_FILE: &str = "can't be written on this worker: the output is in the grid's log";

/// A variable that every job of `sbatch` and `srun` has.
const SLURM_VARIABLE: &str = "SLURM_JOB_WORK_DIR";
/// The warning is left out if the logs can't be read by then.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The first tasks of an array, among which one of each worker is examined.
const LISTED_TASKS: u32 = 200;
/// The most tasks whose logs are read.
const EXAMINED_TASKS: usize = 8;
/// The bytes of a log that can hold both lines with their paths.
const EXAMINED_BYTES: usize = 16 << 10;

/// The warning for a job or one of its tasks. `None` if it needs none, or its spec or logs can't be read.
pub async fn warning(job: &Job, index: Option<u64>, grid: &client::Grid) -> Option<String> {
    if !job.spec.as_ref()?.env.contains_key(SLURM_VARIABLE) {
        return None;
    }
    timeout(TIMEOUT, search(job, index, grid)).await.ok()?
}

async fn search(job: &Job, index: Option<u64>, grid: &client::Grid) -> Option<String> {
    let range = index.map(|index| IndexRange {
        first: index,
        last: index,
        step: 1,
    });
    let request = ListTasksRequest {
        job_id: job.id,
        ranges: Vec::from_iter(range),
        page_size: LISTED_TASKS,
        ..ListTasksRequest::default()
    };
    let page = grid.jobs().list_tasks(request).await.ok()?;

    let mut workers = BTreeSet::new();
    let examined: Vec<u64> = page
        .tasks
        .into_iter()
        .filter(|task| task.attempt > 0 && workers.insert(task.worker.clone()))
        .map(|task| task.index)
        .take(EXAMINED_TASKS)
        .collect();

    for index in examined {
        let selector = if job.task_count > 1 {
            format!("{}.{index}", job.id)
        } else {
            job.id.to_string()
        };
        let log = start_of_stderr(job.id, index, grid).await;
        if let Some(warning) = describe(&log, &selector) {
            return Some(warning);
        }
    }
    None
}

/// As much of the start of a task's standard error as can be read.
async fn start_of_stderr(job_id: u64, index: u64, grid: &client::Grid) -> String {
    let request = ReadLogsRequest {
        job_id,
        index,
        stream: LogStream::Stderr.into(),
        ..ReadLogsRequest::default()
    };
    let mut logs = grid.jobs().logs(request);

    let mut start = Vec::new();
    while start.len() < EXAMINED_BYTES
        && let Ok(Some(piece)) = logs.next().await
    {
        start.extend_from_slice(&piece.data);
    }
    String::from_utf8_lossy(&start).into_owned()
}

/// The warning for a log that begins like this.
fn describe(log: &str, selector: &str) -> Option<String> {
    let reports = |words: &str| {
        log.lines()
            .any(|line| line.starts_with("slurm: ") && line.contains(words))
    };
    let no_directory =
        "enter its directory, so files with relative paths were deleted with the task";
    let no_output_file =
        format!("write its output file, so its output is in `millgrid logs {selector}`");

    let finding = match (reports(NO_DIRECTORY), reports(NO_OUTPUT_FILE)) {
        (false, false) => return None,
        (true, false) => no_directory.to_owned(),
        (false, true) => no_output_file,
        (true, true) => format!("{no_directory}, and couldn't {no_output_file}"),
    };
    Some(format!(
        "the script couldn't {finding}; check that the path is on a shared file system, and that the worker's \
         administrator has set `task_accounts` and `sandbox_writable`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fallback_is_named_with_the_setting_that_avoids_it() {
        let directory = format!("slurm: /home/ada {NO_DIRECTORY} /tasks/1.0.1/work\n");
        let output = format!("slurm: /home/ada/slurm-1.out {NO_OUTPUT_FILE}\n");

        for (log, lost_directory, lost_output) in [
            (format!("{directory}{output}done\n"), true, true),
            (directory, true, false),
            (output, false, true),
        ] {
            let warning = describe(&log, "1").expect("a fallback was taken");
            assert_eq!(warning.contains("its directory"), lost_directory);
            assert_eq!(warning.contains("`millgrid logs 1`"), lost_output);
            assert!(warning.contains("`task_accounts`"), "{warning}");
        }

        assert_eq!(describe("slurm: the output is in /a\n", "1"), None);
    }
}
