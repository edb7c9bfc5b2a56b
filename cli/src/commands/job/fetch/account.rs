//! What a fetch adds to the files: which tasks left none and why, and which directory is which row.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    path::Path,
};

use proto::v1::{IndexRange, Job, ListTasksRequest, Task, TaskState};
use serde_json::json;

use crate::{
    commands::job::Object,
    connection::{context::Context, s3::PartialFile},
    failure::Failure,
    grammar::words::Word,
    view::{counted, details, outcome, output::ParameterTable},
};

/// Counting stops after this many tasks without results.
const MAX_COUNTED_TASKS: u64 = 100_000;
/// The start of every table of rows.
const HEADER: &[u8; 15] = b"directory,state";

/// Says how many of the selected tasks have none of the objects, and why.
pub(super) async fn tell_missing(
    job: &Job,
    ranges: Vec<IndexRange>,
    objects: &[Object],
    grid: &client::Grid,
    context: &Context,
) -> Result<(), Failure> {
    let with_files: BTreeSet<u64> = objects.iter().map(|object| object.index).collect();
    // It is usual that only one node of a multi-node job writes.
    let expected = if job.nodes > 0 { 1 } else { job.task_count };
    if with_files.len() as u64 >= expected || context.globals.quiet {
        return Ok(());
    }
    let mut reasons = BTreeMap::<String, u64>::new();
    let mut count = 0;
    let mut any_failed = false;
    let request = ListTasksRequest {
        job_id: job.id,
        ranges,
        ..ListTasksRequest::default()
    };
    let pages = grid.jobs().each_page_of_tasks(request, |tasks| {
        for task in tasks
            .iter()
            .filter(|task| !with_files.contains(&task.index))
        {
            *reasons.entry(reason(job, task)).or_default() += 1;
            any_failed |= task.state() == TaskState::Failed;
            count += 1;
        }
        count < MAX_COUNTED_TASKS
    });
    pages.await?;
    if count > 0 {
        let reasons = Vec::from_iter(
            reasons
                .iter()
                .map(|(reason, count)| format!("{count} {reason}")),
        )
        .join(", ");
        let bound = if count < MAX_COUNTED_TASKS {
            ""
        } else {
            "at least "
        };
        context.note(&format!(
            "{bound}{} left no results: {reasons}",
            counted(count, "task")
        ));
    }
    if any_failed {
        context.note(&format!(
            "`millgrid job fetch {} --failed --to DIR` downloads what failed attempts left",
            job.id
        ));
    }
    Ok(())
}

fn reason(job: &Job, task: &Task) -> String {
    match task.state() {
        // The task may have ended after its files were listed.
        TaskState::Succeeded if job.end_time.is_none() => {
            "just finished or wrote no matching file".to_owned()
        }
        TaskState::Succeeded => "wrote no matching file".to_owned(),
        TaskState::Failed => format!(
            "failed ({})",
            details::cause(task.cause(), task.exit_code, task.signal)
        ),
        state if outcome::task_ended(task) => state.word().unwrap_or_default(),
        _ => "not finished".to_owned(),
    }
}

/// Writes the table of a sweep's rows. It has all tasks, so that it stays right when they are fetched in several steps.
pub(super) async fn write_rows(
    job: &Job,
    to: &Path,
    grid: &client::Grid,
    context: &Context,
) -> Result<(), Failure> {
    if job
        .spec
        .as_ref()
        .and_then(|spec| spec.array.as_ref())
        .is_none_or(|array| array.rows.is_none())
    {
        return Ok(());
    }
    // The user's own `tasks.csv` may be the very table that the sweep came from.
    let path = Some(to.join("tasks.csv")).filter(|path| !path.exists() || is_table(path));
    let path = path.unwrap_or_else(|| to.join(format!("tasks-{}.csv", job.id)));
    let request = ListTasksRequest {
        job_id: job.id,
        rows: true,
        ..ListTasksRequest::default()
    };
    let mut table = ParameterTable::new(
        "directory state",
        std::slice::from_ref(&request),
        false,
        grid,
    )
    .await?;
    let mut file = PartialFile::create(&path, false)?;
    let mut written = Ok(());
    let pages = grid.jobs().each_page_of_tasks(request, |tasks| {
        let mut text = Vec::new();
        let view = |task: &Task| json!({ "directory": task.index, "state": task.state().word() });
        written = table
            .add(&mut text, &tasks, view)
            .and_then(|()| file.append(&text));
        written.is_ok()
    });
    pages.await?;
    written.and_then(|()| file.finish())?;
    context.note(&format!(
        "the parameters of each directory are in {}",
        path.display()
    ));
    Ok(())
}

fn is_table(path: &Path) -> bool {
    let mut start = [0; HEADER.len()];
    path.is_file()
        && File::open(path)
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok()
        && start == *HEADER
}
