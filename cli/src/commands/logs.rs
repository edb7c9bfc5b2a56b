//! `millgrid logs`

use std::time::Duration;

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::{duration, pattern::Pattern, selector::Selector, words::Word},
    tracking::{
        follow::{self, Printer, Selection},
        tail,
    },
    view::{call_frames, outcome},
};
use futures::future::try_join_all;
use proto::v1::{self, ListTasksRequest, LogStream, ReadLogsRequest, TaskState};

/// Most tasks that are followed from a list; a whole job is followed by a watch, at any size.
const MAX_LISTED: usize = 100_000;

/// Arguments of logs.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid logs 42                    # stdout to stdout, stderr to stderr
  millgrid logs -f 42.7
  millgrid logs fit                   # your newest job with this name
  millgrid logs 42 --since 5m --grep '(?i)error|warning'
  millgrid logs 42 --stderr --tail 20 --attempt 1")]
pub struct Args {
    /// Jobs or tasks: 42, 42.7, 42.0-9, last, or the name of your newest job that has it
    #[arg(required = true, value_name = "JOB")]
    selectors: Vec<Selector>,
    /// Keep streaming until the tasks finish, across retries
    #[arg(short, long)]
    follow: bool,
    /// Only standard output, as it was written; for Python calls, these are their encoded results
    #[arg(long, conflicts_with = "stderr")]
    stdout: bool,
    /// Only standard error
    #[arg(long)]
    stderr: bool,
    /// Only the last lines of each task and stream; a terminal shows the last state of a progress bar
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
    /// Only lines that were written within this time, e.g. 5m
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    since: Option<Duration>,
    /// Only lines that match this regular expression; applied after --tail
    #[arg(long, value_name = "PATTERN")]
    grep: Option<Pattern>,
    /// Show this attempt [default: the latest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
}

/// Shows what tasks wrote.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    let stream = match (args.stdout, args.stderr) {
        (true, _) => LogStream::Stdout,
        (_, true) => LogStream::Stderr,
        _ => LogStream::Unspecified,
    };
    let selection = Selection {
        stream,
        attempt: args.attempt.unwrap_or_default(),
        all_to_stderr: false,
        status: None,
        quiet: context.globals.quiet,
        grep: args.grep.clone(),
        since: args
            .since
            .and_then(|since| jiff::Timestamp::now().checked_sub(since).ok()),
        named: args.selectors.len() > 1,
        function: None,
    };
    let grid = if args.follow {
        context.patient_grid()?
    } else {
        context.grid()?
    };
    let mut jobs = Vec::new();
    for selector in &args.selectors {
        let job = context::job(&grid, context::job_id(&grid, selector.job).await?).await?;
        let function = call_frames::function(&job).filter(|_| !args.stdout);
        jobs.push((
            selector,
            job,
            Selection {
                function,
                ..selection.clone()
            },
        ));
    }
    let mut whole = Vec::new();
    let mut listed = Vec::new();
    for (selector, job, selection) in &jobs {
        let follows_whole_job = args.follow
            && selector.tasks.is_empty()
            && args.tail.is_none()
            && args.attempt.is_none();
        let never_started = outcome::job_ended(job) && job.start_time.is_none();

        if follows_whole_job && !never_started {
            whole.push(follow::job(&grid, job, selection));
        } else {
            listed.extend(in_order(&grid, (selector, job), &args, selection, context).await?);
        }
    }
    tokio::try_join!(follow::tasks(&grid, listed), try_join_all(whole))?;
    Ok(())
}

/// Prints the selected logs in the order of the array, page by page. With `--follow` it prints their tails alone, and
/// returns where to go on.
async fn in_order(
    grid: &client::Grid,
    (selector, job): (&Selector, &v1::Job),
    args: &Args,
    selection: &Selection,
    context: &Context,
) -> Result<Vec<(ReadLogsRequest, Printer)>, Failure> {
    let several = job.task_count > 1 && selector.single().is_none();
    let mut list = ListTasksRequest {
        job_id: job.id,
        ranges: selector.tasks.clone(),
        attempts: true,
        ..Default::default()
    };
    let mut to_follow = Vec::new();
    let mut latest = 0;
    let mut have_all_ended = true;
    let mut first_state = None;
    loop {
        let page = grid.jobs().list_tasks(list.clone()).await?;
        latest = page
            .tasks
            .iter()
            .map(|task| task.attempt)
            .fold(latest, u32::max);
        have_all_ended &= page.tasks.iter().all(outcome::task_ended);
        first_state = first_state.or_else(|| page.tasks.first()?.state().word());
        for task in page
            .tasks
            .iter()
            .filter(|task| may_have_lines(task, selection, args.follow))
        {
            let mut request = follow::request(job.id, task.index, selection, args.follow);
            let mut printer = Printer::new(job.id, task.index, several, selection);
            if let Some(lines) = args.tail.filter(|_| task.attempt > 0) {
                tail::print(grid, &mut request, lines, &mut printer).await?;
            }
            match (args.follow, args.tail) {
                (true, _) => to_follow.push((request, printer)),
                (false, Some(_)) => printer.finish()?,
                (false, None) => follow::tasks(grid, vec![(request, printer)]).await?,
            }
        }
        if to_follow.len() > MAX_LISTED {
            return Err(Failure::usage(
                "follow",
                format!("`{selector}` has more than {MAX_LISTED} tasks"),
            )
            .hint("select fewer, or follow the whole job without `--tail` and `--attempt`"));
        }
        if page.next_page_token.is_empty() {
            break;
        }
        list.page_token = page.next_page_token;
    }
    if latest == 0 && have_all_ended {
        context.note(&never_ran(selector, job, first_state));
    } else if latest == 0 && !args.follow {
        context.note(&format!(
            "{selector} has written nothing yet; `millgrid explain {}` shows why it is waiting",
            to_explain(selector, job)
        ));
    } else if latest < selection.attempt {
        return Err(
            Failure::not_found(format!("{selector} has no attempt {}", selection.attempt)).hint(
                format!(
                    "see its attempts with `millgrid show {} --attempts`",
                    to_explain(selector, job)
                ),
            ),
        );
    }
    Ok(to_follow)
}

/// The note for a job or tasks that have ended in this state without an attempt.
fn never_ran(selector: &Selector, job: &v1::Job, state: Option<String>) -> String {
    format!(
        "{selector} has no log, because it never ran ({}); `millgrid explain {}` shows why",
        state.unwrap_or_default(),
        to_explain(selector, job)
    )
}

/// The argument for `explain`, which takes one task or a whole job.
fn to_explain(selector: &Selector, job: &v1::Job) -> String {
    match selector.single() {
        Some(index) => format!("{}.{index}", job.id),
        None => job.id.to_string(),
    }
}

/// Whether the log of a task is worth a call.
fn may_have_lines(task: &v1::Task, selection: &Selection, follow: bool) -> bool {
    if follow && selection.attempt == 0 && !outcome::task_ended(task) {
        return true;
    }
    let number = if selection.attempt == 0 {
        task.attempt
    } else {
        selection.attempt
    };
    let is_left_out = |attempt: &v1::Attempt| {
        let silent = attempt.state() == TaskState::Succeeded
            && attempt.stdout_bytes + attempt.stderr_bytes == 0;
        attempt.number == number && (silent || selection.is_too_early(attempt.end_time))
    };
    (1..=task.attempt).contains(&number) && !task.attempts.iter().any(is_left_out)
}
