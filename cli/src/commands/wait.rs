//! `millgrid wait`

use std::collections::BTreeMap;

use proto::v1::{Job, ListTasksRequest, Task, WatchJobsRequest};

use crate::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::{
        selector::{JobRef, Selector},
        words::Word,
    },
    terminal::{progress::Progress, signals::Signals},
    tracking::{advice, blocked, task_reports},
    view::{
        self,
        outcome::{self, Outcome},
        output::Format,
    },
};

/// Jobs that one watch may name.
pub const MAX_JOBS: usize = proto::limits::WATCHED_JOBS;
/// The failed jobs that get advice.
const ADVISED_JOBS: usize = 10;

/// Arguments of wait.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid wait 42 43
  millgrid wait --timeout 1h last
  millgrid wait --any 42 43           # return when the first one finishes
  millgrid wait --any-outcome 42      # exit with 0 even if the job fails")]
pub struct Args {
    /// Jobs or tasks: 42, 42.7, 42.0-9, last
    #[arg(required = true, value_name = "JOB")]
    selectors: Vec<Selector>,
    /// Return as soon as one finishes
    #[arg(long)]
    any: bool,
    /// Exit with 0 once all have finished, even if some failed
    #[arg(long)]
    any_outcome: bool,
}

impl Args {
    /// Arguments that wait for all of these jobs.
    pub fn for_all(jobs: impl Iterator<Item = u64>) -> Self {
        let selector = |id| Selector {
            job: JobRef::Id(id),
            tasks: Vec::new(),
        };
        Self {
            selectors: jobs.map(selector).collect(),
            any: false,
            any_outcome: false,
        }
    }
}

/// An awaited job, or some of its tasks.
struct AwaitedJob {
    selector: Selector,
    job: u64,
    ended: Option<Outcome>,
}

/// Waits for the end of jobs and tasks.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let grid = context.patient_grid()?;
    let mut awaited = Vec::new();
    for selector in args.selectors {
        let job = context::job_id(&grid, selector.job).await?;
        awaited.push(AwaitedJob {
            selector,
            job,
            ended: None,
        });
    }
    let mut ids: Vec<u64> = awaited.iter().map(|one| one.job).collect();
    ids.sort_unstable();
    ids.dedup();
    if ids.len() > MAX_JOBS {
        return Err(Failure::usage(
            "",
            format!(
                "can't wait for {} jobs at once; the limit is {MAX_JOBS}",
                ids.len()
            ),
        )
        .hint("wait for them in batches, e.g. with `xargs -n 500 millgrid wait`"));
    }
    let mut newest = BTreeMap::new();
    for id in &ids {
        let job = context::job(&grid, *id).await?;
        if job.held && !outcome::job_ended(&job) {
            context.note(&format!(
                "job {id} is held; {}",
                view::job::how_to_release(&job)
            ));
        }
        newest.insert(*id, job);
    }
    let waiting = wait(&grid, &mut awaited, &mut newest, args.any, context);
    tokio::select! {
        waited = waiting => waited.map_err(|failure| still_going(failure, &ids))?,
        () = interrupt() => return Err(interrupted(&ids)),
        never = task_reports::tell(&grid, &ids, context) => match never {},
        never = blocked::tell(&grid, &ids, context) => match never {},
    }
    show(&awaited, &newest, args.any, context)?;
    for job in newest
        .values()
        .filter(|job| !job.failures.is_empty() && outcome::job_ended(job))
        .take(ADVISED_JOBS)
    {
        advice::tell(job, &grid, context).await;
    }
    if args.any_outcome {
        return Ok(0);
    }
    let outcomes = awaited.iter().filter_map(|one| one.ended);
    let decisive = if args.any {
        outcomes.min()
    } else {
        outcomes.max()
    };
    Ok(decisive.unwrap_or(Outcome::Succeeded).exit_code())
}

async fn wait(
    grid: &client::Grid,
    awaited: &mut [AwaitedJob],
    newest: &mut BTreeMap<u64, Job>,
    any: bool,
    context: &Context,
) -> Result<(), Failure> {
    let mut progress = Progress::new(!context.globals.quiet);
    newest.values().for_each(|job| progress.see(job));
    let job_ids: Vec<u64> = newest.keys().copied().collect();
    let tasks = awaited.iter().any(|one| !one.selector.tasks.is_empty());
    let mut watch = grid.jobs().watch(WatchJobsRequest {
        job_ids: job_ids.clone(),
        tasks,
        ..Default::default()
    });
    let mut changed = job_ids;
    loop {
        for one in awaited
            .iter_mut()
            .filter(|one| one.ended.is_none() && changed.contains(&one.job))
        {
            one.ended = outcome_of(grid, &one.selector, newest.get(&one.job)).await?;
            if one.ended.is_some() && one.selector.tasks.is_empty() {
                // The watch doesn't carry the job's failures.
                let job = context::job(grid, one.job).await?;
                one.ended = Some(Outcome::of_job(&job));
                newest.insert(one.job, job);
            }
            if any && one.ended.is_some() {
                return Ok(());
            }
        }
        if awaited.iter().all(|one| one.ended.is_some()) {
            return Ok(());
        }
        let message = watch.next().await?;
        changed = message
            .jobs
            .iter()
            .map(|job| job.id)
            .chain(message.tasks.iter().map(|task| task.job_id))
            .collect();
        for job in message.jobs {
            progress.see(&job);
            newest.insert(job.id, job);
        }
    }
}

/// The outcome of the selected job or tasks; `None` until they have ended.
async fn outcome_of(
    grid: &client::Grid,
    selector: &Selector,
    job: Option<&Job>,
) -> Result<Option<Outcome>, Failure> {
    let Some(job) = job else { return Ok(None) };
    if selector.tasks.is_empty() {
        return Ok(outcome::job_ended(job).then(|| Outcome::of_job(job)));
    }
    let request = ListTasksRequest {
        job_id: job.id,
        ranges: selector.tasks.clone(),
        ..ListTasksRequest::default()
    };
    let mut outcome = Some(Outcome::Succeeded);
    let pages = grid.jobs().each_page_of_tasks(request, |tasks: Vec<Task>| {
        for task in &tasks {
            let ended = outcome::task_ended(task).then(|| Outcome::of_task(task));
            outcome = outcome.and_then(|sofar| ended.map(|ended| sofar.max(ended)));
        }
        outcome.is_some()
    });
    pages.await?;
    Ok(outcome)
}

fn show(
    awaited: &[AwaitedJob],
    jobs: &BTreeMap<u64, Job>,
    any: bool,
    context: &Context,
) -> Result<(), Failure> {
    let ended = |one: &&AwaitedJob| !any || one.ended.is_some();
    let rows: Vec<view::job::Job> = awaited
        .iter()
        .filter(ended)
        .filter_map(|one| jobs.get(&one.job))
        .map(view::job::Job::from)
        .collect();
    match (context.output.asked(), rows.as_slice()) {
        (None, _) => {}
        (Some(Format::Json), [only]) if awaited.len() == 1 => {
            context.output.row(only, String::new)?
        }
        (Some(_), _) => context.output.rows(&rows)?,
    }
    let remarks = context
        .output
        .asked()
        .is_none_or(|format| matches!(format, Format::Table | Format::Wide | Format::Id));
    for job in awaited
        .iter()
        .filter(ended)
        .filter_map(|one| jobs.get(&one.job))
        .filter(|job| outcome::job_ended(job))
    {
        if remarks {
            note_reuse(job, context);
        }
        warn_of_overwrites(job, context);
        if let Some(why) = why(job).filter(|_| remarks) {
            context.note(&why);
        }
    }
    Ok(())
}

/// Waits for the end of one job, and gets it with what failed.
pub async fn for_job(
    grid: &client::Grid,
    id: u64,
    mut changed: impl FnMut(&Job),
) -> Result<Job, Failure> {
    let request = WatchJobsRequest {
        job_ids: vec![id],
        ..Default::default()
    };
    let mut watch = grid.jobs().watch(request);
    loop {
        let message = watch.next().await?;
        message.jobs.iter().for_each(&mut changed);
        if message.jobs.last().is_some_and(outcome::job_ended) {
            return context::job(grid, id).await;
        }
    }
}

/// Says so if tasks of a job were not run because their outputs were there.
pub fn note_reuse(job: &Job, context: &Context) {
    if let Some(reused) = view::job::reused(job) {
        context.note(&format!("job {} reused {reused}", job.id));
    }
}

/// Warns if tasks of a job have overwritten each other's outputs.
pub fn warn_of_overwrites(job: &Job, context: &Context) {
    if let Some(overwritten) = view::overwrites::describe(job) {
        context.note(&format!("warning: in job {}, {overwritten}", job.id));
    }
}

/// One line on why a job didn't succeed; none where the task has said all by its exit code.
pub fn why(job: &Job) -> Option<String> {
    let outcome = Outcome::of_job(job);
    let has_detail = job
        .failures
        .iter()
        .any(|failure| !failure.detail.is_empty());
    let own_code = job.task_count == 1 && job.cause() == proto::v1::Cause::ExitCode && !has_detail;
    if outcome == Outcome::Succeeded || own_code {
        return None;
    }
    let state = job.state().word().unwrap_or_default();
    let failure = job.failures.first();
    let (cause, signal) = failure.map_or((job.cause(), job.signal), |failure| {
        (failure.cause(), failure.signal)
    });
    let signal = if signal == 0 {
        String::new()
    } else {
        format!(" {signal}")
    };
    let cause = cause.word().unwrap_or_default();
    let detail = failure
        .map(|failure| failure.detail.as_str())
        .filter(|detail| !detail.is_empty());
    let detail = detail.or(Some(job.reason.as_str()).filter(|reason| !reason.is_empty()));
    let detail = detail
        .map(|detail| format!(": {detail}"))
        .unwrap_or_default();
    let cause = if cause.is_empty() || cause == state {
        String::new()
    } else {
        format!(" ({cause}{signal})")
    };
    let failed = job.tasks.unwrap_or_default().failed;
    let count = failure
        .filter(|_| job.nodes == 0 && job.failures.len() > 1)
        .map_or(failed, |failure| failure.count);
    let others = if count < failed {
        format!("; {} more failed in other ways", failed - count)
    } else {
        String::new()
    };
    let of = if job.task_count > 1 && count > 0 {
        format!(", {count} of {} tasks", job.task_count)
    } else {
        String::new()
    };
    Some(format!("job {} {state}{cause}{of}{detail}{others}", job.id))
}

/// Ends when the user presses Ctrl-C, or somebody asks this process to end.
pub async fn interrupt() {
    match Signals::new(&[libc::SIGINT, libc::SIGTERM]) {
        Ok(mut signals) => _ = signals.any().await,
        Err(_) => _ = tokio::signal::ctrl_c().await,
    }
}

/// Rewords an expired `--timeout` to say that the jobs go on.
pub fn still_going(failure: Failure, ids: &[u64]) -> Failure {
    match failure {
        Failure::Grid(client::Error::TimedOut { .. }) => {
            let list: Vec<String> = ids.iter().map(u64::to_string).collect();
            let (what, have, go) = if ids.len() == 1 {
                ("job", "has", "it continues")
            } else {
                ("jobs", "have", "they continue")
            };
            let message = format!(
                "{what} {} {have} not ended within `--timeout`",
                list.join(", ")
            );
            Failure::timed_out(message).hint(format!("{go}; see `millgrid explain {}`", list[0]))
        }
        other => other,
    }
}

/// The failure after Ctrl-C, which says that the jobs go on and how to stop them.
pub fn interrupted(ids: &[u64]) -> Failure {
    let list: Vec<String> = ids.iter().map(u64::to_string).collect();
    let (what, go) = if ids.len() == 1 {
        ("job", "continues")
    } else {
        ("jobs", "continue")
    };
    let hint = format!(
        "{what} {} {go}; cancel with `millgrid cancel {}`",
        list.join(", "),
        list.join(" ")
    );
    Failure::Interrupted { hint }
}
