//! `millgrid retry`

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use proto::v1::{
    IndexRange, Job, JobChange, JobState, ListTasksRequest, Resources, RetryJobRequest, TaskState,
};

use crate::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::{
        duration,
        pairs::{self, Variable},
        resources,
    },
    submission::{
        change::{self, NewProject},
        image,
    },
    tracking::targets::Targets,
    view::{counted, output, some},
};

/// Arguments of retry.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid retry 42 --failed          # run the failed tasks again
  millgrid retry 42.7 --mem 16G
  millgrid retry 42 --failed --ship . # with the code as it is now
  millgrid retry 42 --failed --time 2h --env DEBUG=1 --dependents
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
    /// Also retry the skipped tasks of all jobs that depend on these, with their own settings
    #[arg(long)]
    dependents: bool,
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
    /// New time limit for each attempt, e.g. 2h
    #[arg(long, value_parser = duration::parse, value_name = "TIME", allow_hyphen_values = true)]
    time: Option<Duration>,
    /// Replace the job's project, and the requirements or conda file in it, with this directory (owner only)
    #[arg(long, value_name = "DIR")]
    ship: Option<PathBuf>,
    /// New image to run in (owner only)
    #[arg(long, value_parser = |text: &str| image::reference(text, Path::new(".")), value_name = "IMAGE")]
    image: Option<String>,
    /// Set an environment variable, or copy NAME from your environment; may be repeated (owner only)
    #[arg(long, value_parser = pairs::variable, value_name = "NAME[=VALUE]")]
    env: Vec<Variable>,
}

/// Gives ended tasks new attempts.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let grid = context.grid()?;
    let changed =
        args.cpus.is_some() || args.mem.is_some() || args.gpus.is_some() || args.scratch.is_some();
    let resources = changed.then(|| Resources {
        cpu_milli: args.cpus.unwrap_or_default(),
        memory_mib: args.mem.unwrap_or_default(),
        gpus: args.gpus.unwrap_or_default(),
        scratch_gib: args.scratch.unwrap_or_default(),
    });
    let state = if args.skipped {
        JobState::Skipped
    } else {
        JobState::Failed
    };
    let mut chosen = args
        .targets
        .choose("retry", &[state], &grid, context)
        .await?;
    // A skipped job can be retried only after what it depends on, which has a lower number.
    chosen.jobs.sort_by_key(|(id, _)| *id);
    let mut skipped = BTreeSet::new();
    let mut project = args.ship.as_deref().map(NewProject::new);
    let retry = async |job_id, ranges| {
        let before = context::job(&grid, job_id).await?;
        let spec = before.spec.clone().unwrap_or_default();
        let mut change = JobChange {
            image: args.image.clone().unwrap_or_default(),
            ..change::variables(args.env.clone(), &spec)?
        };
        for warning in change::variable_warnings(&change, &spec) {
            context.note(&warning);
        }
        if let Some(project) = &mut project {
            project.add_to(&mut change, &spec, &grid, context).await?;
        }
        let request = RetryJobRequest {
            request_id: String::new(),
            job_id,
            ranges,
            failed_only: args.failed,
            resources,
            time_limit: args.time.map(duration::proto_duration),
            change: some(change),
        };
        let job = if args.skipped {
            retry_skipped(request, &grid).await?
        } else {
            grid.jobs().retry(request).await?
        };
        context.done(&summary(&job));
        if project.is_none() {
            note_project(&before, context);
        }
        skipped.remove(&job_id);
        skipped.extend(job.skipped_dependents.iter().copied());
        Ok(job)
    };
    let mut code = chosen.change(context, retry).await?;
    if args.time.is_none() {
        context.note_timeout(Duration::ZERO);
    }
    while args.dependents
        && let Some(job_id) = skipped.pop_first()
    {
        match retry_skipped(
            RetryJobRequest {
                job_id,
                ..RetryJobRequest::default()
            },
            &grid,
        )
        .await
        {
            Ok(job) => {
                context.done(&summary(&job));
                note_project(&context::job(&grid, job_id).await?, context);
                skipped.extend(job.skipped_dependents);
            }
            // It may also wait for another job that has failed.
            Err(failure) if failure.is_refusal() => {
                failure.report(output::is_json(context.output.asked()), "millgrid retry");
                code = code.max(failure.exit_code());
            }
            Err(failure) => return Err(failure),
        }
    }
    if !skipped.is_empty() {
        let numbers: Vec<String> = skipped.iter().map(u64::to_string).collect();
        let jobs = counted(numbers.len() as u64, "dependent job");
        let numbers = numbers.join(" ");
        context.note(&format!("tasks of {jobs} stay skipped; to run them too:"));
        context.note(&format!("  millgrid retry {numbers} --skipped"));
    }
    Ok(code)
}

/// Says that a retry doesn't see the changes to the project on this machine.
fn note_project(job: &Job, context: &Context) {
    if job
        .spec
        .as_ref()
        .is_none_or(|spec| spec.project().is_none())
    {
        return;
    }
    let replaced = job
        .revisions
        .windows(2)
        .rfind(|pair| pair[0].project_hash != pair[1].project_hash);
    let when = replaced.map_or("first submitted".to_owned(), |pair| {
        format!("sent for revision {}", pair[1].number)
    });
    context.note(&format!(
        "job {} runs its project as {when}; `--ship DIR` replaces it",
        job.id
    ));
}

/// A summary of the tasks that will run, and of the unfinished tasks that won't.
fn summary(job: &Job) -> String {
    let tasks = job.tasks.unwrap_or_default();
    let others = [
        (tasks.waiting, "waiting"),
        (tasks.skipped, "still skipped"),
        (tasks.cancelled, "still cancelled"),
    ];
    let others = others
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, state)| format!(", {count} {state}"));
    format!(
        "job {}: {} of {} tasks queued{}",
        job.id,
        tasks.queued,
        job.task_count,
        others.collect::<String>()
    )
}

/// Retries the skipped ones among the tasks of a request, page by page.
async fn retry_skipped(mut request: RetryJobRequest, grid: &client::Grid) -> Result<Job, Failure> {
    let job_id = request.job_id;
    let job = context::job(grid, job_id).await?;
    if job.tasks.unwrap_or_default().skipped == job.task_count {
        return Ok(grid.jobs().retry(request).await?);
    }
    let ranges = request.ranges.clone();
    let states = vec![TaskState::Skipped.into()];
    let mut list = ListTasksRequest {
        job_id,
        ranges,
        states,
        ..ListTasksRequest::default()
    };
    let mut retried = None;
    loop {
        let page = grid.jobs().list_tasks(list.clone()).await?;
        let runs = page
            .tasks
            .chunk_by(|one, next| one.index.checked_add(1) == Some(next.index));
        let ranges: Vec<_> = runs
            .map(|run| IndexRange {
                first: run[0].index,
                last: run[run.len() - 1].index,
                step: 1,
            })
            .collect();
        // No ranges would mean all tasks.
        if !ranges.is_empty() {
            retried = Some(
                grid.jobs()
                    .retry(RetryJobRequest {
                        ranges,
                        ..request.clone()
                    })
                    .await?,
            );
            // The new settings are the job's now; repeating them would add revisions.
            request = RetryJobRequest {
                job_id,
                ..RetryJobRequest::default()
            };
        }
        if page.next_page_token.is_empty() {
            let hint = format!("see its tasks with `millgrid show {job_id} --tasks`");
            return retried.ok_or_else(|| {
                Failure::conflict(format!("job {job_id} has no skipped task to retry")).hint(hint)
            });
        }
        list.page_token = page.next_page_token;
    }
}
