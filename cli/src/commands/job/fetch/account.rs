//! What a fetch adds to the files: which tasks left none and why, and which directory is which row.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    path::Path,
};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::words::Word,
    view::{counted, details, outcome, output::ParameterTable},
};
use proto::v1::{IndexRange, Job, ListTasksRequest, Task, TaskState};
use serde_json::json;

use super::record::{FetchedFile, NewFile};
use crate::commands::job::Object;

/// Counting stops after this many tasks without results.
const MAX_COUNTED_TASKS: u64 = 100_000;
/// The usual name of the table of rows.
const TABLE: &str = "tasks.csv";
/// The start of every table of rows.
const HEADER: &[u8; 15] = b"directory,state";

/// Says how many of the selected tasks have none of the objects, and why. Returns the revisions under which those tasks
/// have superseded results.
pub(super) async fn tell_missing(
    job: &Job,
    ranges: Vec<IndexRange>,
    objects: &[Object],
    grid: &client::Grid,
    context: &Context,
) -> Result<BTreeSet<u32>, Failure> {
    let mut superseded_revisions = BTreeSet::new();
    let with_files: BTreeSet<u64> = objects.iter().map(|object| object.index).collect();
    // It is usual that only one node of a multi-node job writes.
    let expected = if job.nodes > 0 { 1 } else { job.task_count };
    if with_files.len() as u64 >= expected || context.globals.quiet {
        return Ok(superseded_revisions);
    }
    let mut reasons = BTreeMap::<String, u64>::new();
    let mut count = 0;
    let mut any_failed = false;
    let mut any_cancelled = false;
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
            any_cancelled |= task.state() == TaskState::Cancelled && task.start_time.is_some();
            superseded_revisions.extend(&task.superseded_revisions);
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
    if any_failed || any_cancelled {
        let kind = if any_failed { "failed" } else { "cancelled" };
        context.note(&format!(
            "`millgrid job fetch {} --failed --to DIR` downloads what {kind} attempts left",
            job.id
        ));
    }
    Ok(superseded_revisions)
}

/// Says how to get the results that retries have superseded under these revisions, if there are any.
pub(super) fn tell_superseded(job: &Job, revisions: &BTreeSet<u32>, context: &Context) {
    let Some(newest) = revisions.last() else {
        return;
    };

    let plural = if revisions.len() == 1 { "" } else { "s" };
    let all = Vec::from_iter(revisions.iter().map(u32::to_string)).join(", ");
    context.note(&format!(
        "a retry has superseded results of revision{plural} {all}; download them with `millgrid fetch {} --revision {newest} --to DIR`",
        job.id
    ));
}

/// Says what a fetch with `--revision` has found.
pub(super) fn tell_revision(job: &Job, revision: u32, objects: &[Object], context: &Context) {
    let superseded = objects.iter().filter(|object| object.superseded);
    let tasks: BTreeSet<u64> = superseded.map(|object| object.index).collect();

    if objects.is_empty() {
        context.note(&format!(
            "job {} has no such results of revision {revision}",
            job.id
        ));
    } else if !tasks.is_empty() {
        context.note(&format!(
            "these are results of revision {revision}; a retry has superseded those of {}",
            counted(tasks.len() as u64, "task")
        ));
    }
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
) -> Result<Option<FetchedFile>, Failure> {
    if job
        .spec
        .as_ref()
        .and_then(|spec| spec.array.as_ref())
        .is_none_or(|array| array.rows.is_none())
    {
        return Ok(None);
    }
    // The user's own `tasks.csv` may be the very table that the sweep came from.
    let name = if has_table(to) || !to.join(TABLE).exists() {
        TABLE.to_owned()
    } else {
        format!("tasks-{}.csv", job.id)
    };
    let path = to.join(&name);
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
    let mut file = NewFile::create(&path, false)?;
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
    let written = written.and_then(|()| file.finish(&name))?;
    context.note(&format!(
        "the parameters of each directory are in {}",
        path.display()
    ));
    Ok(Some(written))
}

/// Whether a fetch has written the usual table of rows into a directory.
pub(super) fn has_table(directory: &Path) -> bool {
    let path = directory.join(TABLE);
    let mut start = [0; HEADER.len()];
    path.is_file()
        && File::open(path)
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok()
        && start == *HEADER
}
