//! `millgrid submit`

mod flow;
mod plan;

use std::{path::PathBuf, time::Duration};

use clap::builder::FalseyValueParser;
use proto::v1::Job;

use super::{job::fetch, wait};
use crate::{
    connection::context::{self, Context},
    failure::Failure,
    submission::{image, missing_file, send, stdin, workload::Workload},
    terminal::{progress::Progress, tell},
    tracking::{
        advice, blocked,
        follow::{self, Selection},
        status,
    },
    view::{
        self,
        outcome::Outcome,
        output::{self, Format},
        times::{local, moment},
    },
};

/// A `--timeout` of this length, on a submit that doesn't wait, was probably meant for the tasks.
const SUSPICIOUS_TIMEOUT: Duration = Duration::from_secs(600);
const STDIN_WARNING: &str =
    "`submit` doesn't pass stdin to the job: give it a file with `--in`, or use `millgrid run`";

/// Arguments of submit.
#[derive(Debug, Clone, clap::Args)]
#[command(
    next_help_heading = "Job",
    override_usage = "millgrid submit [OPTIONS] -- COMMAND...\n       millgrid submit [OPTIONS] SCRIPT|- [ARGUMENTS]...\n       millgrid submit [OPTIONS] -f JOB.toml [--set NAME=VALUE]...",
    before_help = "Examples:
  millgrid submit -- python train.py --lr 0.1
  millgrid submit --ship . --uv --out results/ -- python train.py
  millgrid submit --cpus 4 --mem 8G --time 1h --retries 3 script.sh
  millgrid submit --array 0-999%50 -- ./sim --seed {index}
  millgrid submit --each-line urls.txt -- ./get {line}
  millgrid submit --each-csv params.csv -- ./fit --lr {lr} --depth {depth}
  millgrid submit --sweep lr=0.1,0.01 --sweep seed=0..9 -- ./fit {lr} {seed}
  millgrid submit -f job.toml --set lr=0.3
  millgrid submit --in s3://b/in/{index}.fq:reads.fq --out 'res/*.bam=s3://b/out/{job}/{index}/' -- ./align reads.fq
  millgrid submit --nodes 4 --gpus 8 -- torchrun train.py
  millgrid submit --at 18:00 -- ./report
  millgrid submit --after 41,42 -- ./merge
  millgrid submit --retries 3 --retry-on exit_code=75,signal --mem 8G --mem-growth 1.5..32G -- ./fit
  millgrid submit --constraint architecture=x86_64 --prefer lifecycle=spot --license matlab -- ./solve"
)]
pub struct Args {
    #[command(flatten)]
    workload: Workload,
    /// Idempotency key: submitting again with the same ID returns the same job
    #[arg(long, value_name = "ID", help_heading = "Job")]
    request_id: Option<String>,
    /// Check the job and show where it fits, without submitting it
    #[arg(long, help_heading = "Job")]
    plan: bool,
    /// Wait until the job ends, and exit with its result
    #[arg(long, env = "MILLGRID_SUBMIT_WAIT", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Job")]
    wait: bool,
    /// Like --wait, and print the tasks' output
    #[arg(long, env = "MILLGRID_SUBMIT_FOLLOW", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Job")]
    follow: bool,
    /// Like --wait, and then download the outputs into this directory; each of several jobs gets DIR/ID
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_FETCH",
        hide_env = true,
        value_name = "DIR",
        help_heading = "Inputs and outputs"
    )]
    fetch: Option<PathBuf>,
}

/// Submits, and waits if asked to.
pub async fn run(mut args: Args, context: &Context) -> Result<u8, Failure> {
    let mut jobs = args.workload.clone().build(context).await?;
    fetch::check(args.fetch.as_deref(), &jobs.jobs)?;
    args.wait |= args.fetch.is_some();
    if !args.wait && !args.follow && jobs.jobs.iter().all(|job| job.spec.time_limit.is_none()) {
        context.note_timeout(SUSPICIOUS_TIMEOUT);
    }
    if let Some(file) = args.workload.given.file.clone() {
        return flow::run(&file, jobs, args, context).await;
    }
    let grid = context.grid()?;
    if args.plan {
        return plan::show(jobs, &grid, context).await;
    }
    let built = jobs.jobs.remove(0);
    let has_image = built.spec.image.is_some();
    let job = send::send(built, args.request_id.take(), &grid, context).await?;
    if has_image {
        image::note_unable_workers(job.id, &grid, context).await;
    }
    if job.duplicate {
        context.note(&format!(
            "this request was accepted before, as job {}",
            job.id
        ));
    }
    // Checked last, so that the writer of a pipe has had time to write.
    if !args.workload.reads_stdin() && stdin::is_given() {
        context.note(STDIN_WARNING);
    }
    settle(&job, &args, context, &grid).await
}

/// Says what was submitted, and waits for its end if asked to.
async fn settle(
    job: &Job,
    args: &Args,
    context: &Context,
    grid: &client::Grid,
) -> Result<u8, Failure> {
    if !args.wait && !args.follow {
        announce(job, context)?;
        return Ok(0);
    }
    match context.output.asked() {
        Some(Format::Json | Format::Jsonl | Format::Csv) => {}
        _ if args.follow => context.note(&format!("job {}", job.id)),
        _ => announce(job, context)?,
    }
    let ended = if args.follow {
        follow_to_end(job, grid, context).await?
    } else {
        let mut progress = Progress::new(!context.globals.quiet);
        tokio::select! {
            ended = interruptible(job, grid, context, wait::for_job(grid, job.id, |job| progress.see(job))) => ended?,
            never = crate::tracking::task_reports::tell(grid, std::slice::from_ref(&job.id), context) => match never {},
        }
    };
    let code = finish(&ended, grid, context).await?;
    fetch::at_end(args.fetch.as_deref(), &ended, code, context).await
}

/// The job's number alone where programs read; for people what to do next.
fn announce(job: &Job, context: &Context) -> Result<(), Failure> {
    let out = context.output;
    let human = out.asked().is_none_or(|format| format == Format::Table) && out.on_terminal();
    match out.asked() {
        _ if human => {
            let tasks = view::counted(job.task_count, if job.nodes > 0 { "node" } else { "task" });
            let start = job
                .not_before
                .map(|time| format!(", not before {}", local(moment(Some(time)))));
            output::line(&format!(
                "job {} ({tasks}, queue {}{})",
                job.id,
                job.queue,
                start.unwrap_or_default()
            ))?;
            context.note(&format!(
                "next: millgrid logs -f {0}   millgrid explain {0}   millgrid wait {0}",
                job.id
            ));
            Ok(())
        }
        None | Some(Format::Id) => output::line(&job.id.to_string()),
        Some(_) => out.row(&view::job::Job::from(job), || {
            view::details::JobDetails::default().screen(job, out.width())
        }),
    }
}

/// Shows an ended job to programs that asked for it, says to people why it failed, and exits as it does.
pub async fn finish(job: &Job, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let outcome = Outcome::of_job(job);
    wait::warn_of_overwrites(job, context);
    match context.output.asked() {
        Some(Format::Json | Format::Jsonl | Format::Csv) => {
            context
                .output
                .row(&view::job::Job::from(job), String::new)?;
        }
        _ => {
            wait::note_reuse(job, context);
            if let Some(why) = wait::why(job) {
                tell!("error: {}", crate::terminal::one_line(&why));
                tell!("hint: run `millgrid explain {}` for details", job.id);
            }
        }
    }
    missing_file::hint(job, grid, context).await;
    advice::tell(job, grid, context).await;
    Ok(outcome.exit_code())
}

/// Prints a job's output while it runs, and returns the job as it has ended.
pub async fn follow_to_end(
    job: &Job,
    grid: &client::Grid,
    context: &Context,
) -> Result<Job, Failure> {
    let line = status::line();
    let selection = Selection {
        status: Some(line.clone()),
        // With a format asked for, stdout is for the job's own record.
        all_to_stderr: context.output.asked().is_some(),
        quiet: context.globals.quiet,
        ..Selection::default()
    };
    let ended = interruptible(job, grid, context, async {
        let ended = tokio::select! {
            ended = follow::job(grid, job, &selection) => ended?,
            never = status::tell(&line, job.id, grid, context) => match never {},
        };
        context::job(grid, ended.id).await
    })
    .await;
    status::finish(&line);
    ended
}

/// Waits for the end; Ctrl-C ends the waiting alone.
pub async fn interruptible<T>(
    job: &Job,
    grid: &client::Grid,
    context: &Context,
    waiting: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let jobs = [job.id];
    tokio::select! {
        ended = waiting => ended.map_err(|failure| wait::still_going(failure, &[job.id])),
        () = wait::interrupt() => Err(wait::interrupted(&[job.id])),
        never = blocked::tell(grid, &jobs, context) => match never {},
    }
}
