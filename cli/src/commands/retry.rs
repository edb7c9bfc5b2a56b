//! `millgrid retry`

use std::collections::BTreeSet;

use proto::v1::{IndexRange, Job, JobState, ListTasksRequest, Resources, RetryJobRequest, TaskState};

use crate::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::resources,
    tracking::targets::Targets,
    view::counted,
};

/// Arguments of retry.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid retry 42 --failed          # run the failed tasks again
  millgrid retry 42.7 --mem 16G
  millgrid retry -l team=ml --failed --yes")]
pub struct Args {
    #[command(flatten)]
    targets: Targets,
    /// Only tasks that failed
    #[arg(long)]
    failed: bool,
    /// Only tasks that were skipped; they wait for their dependencies again
    #[arg(long, conflicts_with = "failed")]
    skipped: bool,
    /// New number of CPUs per task
    #[arg(long, value_parser = resources::cpu_milli, value_name = "N", allow_hyphen_values = true)]
    cpus: Option<u64>,
    /// New amount of memory per task
    #[arg(long, value_parser = resources::mib, value_name = "SIZE", allow_hyphen_values = true)]
    mem: Option<u64>,
    /// New number of GPUs per task
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    gpus: Option<u32>,
    /// New amount of scratch space per task
    #[arg(long, value_parser = resources::gib, value_name = "SIZE", allow_hyphen_values = true)]
    scratch: Option<u64>,
}

/// Gives ended tasks new attempts.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let grid = context.grid()?;
    let changed = args.cpus.is_some() || args.mem.is_some() || args.gpus.is_some() || args.scratch.is_some();
    let resources = changed.then(|| Resources {
        cpu_milli: args.cpus.unwrap_or_default(),
        memory_mib: args.mem.unwrap_or_default(),
        gpus: args.gpus.unwrap_or_default(),
        scratch_gib: args.scratch.unwrap_or_default(),
    });
    let state = if args.skipped { JobState::Skipped } else { JobState::Failed };
    let mut chosen = args.targets.choose("retry", &[state], &grid, context).await?;
    // A skipped job can be retried only after what it depends on, which has a lower number.
    chosen.jobs.sort_by_key(|(id, _)| *id);
    let mut skipped = BTreeSet::new();
    let retry = async |job_id, ranges| {
        let request =
            RetryJobRequest { request_id: String::new(), job_id, ranges, failed_only: args.failed, resources };
        let job = if args.skipped { retry_skipped(request, &grid).await? } else { grid.jobs().retry(request).await? };
        context.done(&summary(&job));
        skipped.remove(&job_id);
        skipped.extend(job.skipped_dependents.iter().copied());
        Ok(job)
    };
    let code = chosen.change(context, retry).await?;
    if !skipped.is_empty() {
        let numbers: Vec<String> = skipped.iter().map(u64::to_string).collect();
        let (jobs, numbers) = (counted(numbers.len() as u64, "dependent job"), numbers.join(" "));
        context.note(&format!("tasks of {jobs} stay skipped; to run them too:"));
        context.note(&format!("  millgrid retry {numbers} --skipped"));
    }
    Ok(code)
}

/// A summary of the tasks that will run, and of the unfinished tasks that won't.
fn summary(job: &Job) -> String {
    let tasks = job.tasks.unwrap_or_default();
    let others = [(tasks.waiting, "waiting"), (tasks.skipped, "still skipped"), (tasks.cancelled, "still cancelled")];
    let others = others.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!(", {count} {state}"));
    format!("job {}: {} of {} tasks queued{}", job.id, tasks.queued, job.task_count, others.collect::<String>())
}

/// Retries the skipped ones among the tasks of a request, page by page.
async fn retry_skipped(request: RetryJobRequest, grid: &client::Grid) -> Result<Job, Failure> {
    let job_id = request.job_id;
    let job = context::job(grid, job_id).await?;
    if job.tasks.unwrap_or_default().skipped == job.task_count {
        return Ok(grid.jobs().retry(request).await?);
    }
    let (ranges, states) = (request.ranges.clone(), vec![TaskState::Skipped.into()]);
    let (mut list, mut retried) = (ListTasksRequest { job_id, ranges, states, ..ListTasksRequest::default() }, None);
    loop {
        let page = grid.jobs().list_tasks(list.clone()).await?;
        let runs = page.tasks.chunk_by(|one, next| one.index.checked_add(1) == Some(next.index));
        let ranges: Vec<_> =
            runs.map(|run| IndexRange { first: run[0].index, last: run[run.len() - 1].index, step: 1 }).collect();
        // No ranges would mean all tasks.
        if !ranges.is_empty() {
            retried = Some(grid.jobs().retry(RetryJobRequest { ranges, ..request.clone() }).await?);
        }
        if page.next_page_token.is_empty() {
            let hint = format!("see its tasks with `millgrid show {job_id} --tasks`");
            return retried
                .ok_or_else(|| Failure::conflict(format!("job {job_id} has no skipped task to retry")).hint(hint));
        }
        list.page_token = page.next_page_token;
    }
}
