//! `scontrol`: shows and changes jobs, nodes and partitions.

mod show;
mod update;

use std::{borrow::Cow, process::Stdio};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{
        selector::{JobRef, Selector},
        slurm,
    },
    terminal::tell,
    view::output,
};
use proto::v1::{
    HoldJobRequest, IndexRange, ListTasksRequest, ReleaseJobRequest, RequeueJobRequest,
    RetryJobRequest, TaskState,
};
use submission::sbatch::getopt::Syntax;
use tonic::Code;

use super::{listing, step, wrapper::REQUEUE};

pub(super) const SYNTAX: Syntax = Syntax {
    program: "scontrol",
    command_follows: false,
    options: "all,a clusters,M= details,d federation,F future hide local oneliner,o quiet,Q sibling uid,u= verbose,v json yaml",
};

/// Runs `scontrol`.
pub async fn run(words: Vec<String>, context: &Context) -> Result<u8, Failure> {
    let mut given = SYNTAX.parse(words)?;
    let one_line = given.flag("oneliner");
    listing::refuse(&given, "json yaml")?;

    let mut words = given.words.into_iter();
    let verb = words.next().unwrap_or_default().to_ascii_lowercase();
    let rest: Vec<String> = words.collect();

    match verb.as_str() {
        "show" => show::run(&rest, one_line, context).await,
        "hold" | "uhold" | "release" | "requeue" => change(&verb, &rest, context).await,
        "update" => update::run(&rest, context).await,
        "ping" => {
            let leader = context.grid()?.cluster().leader().await?;
            output::line(&format!(
                "Slurmctld(primary) at {} is UP",
                leader.unwrap_or_else(|| "no leader".to_owned())
            ))?;
            Ok(0)
        }
        "version" => {
            output::line(super::VERSION)?;
            Ok(0)
        }
        other => Err(Failure::usage("", format!("invalid keyword: {other}"))
            .hint("supported keywords: show, hold, release, requeue, update, ping, version")),
    }
}

/// Holds, releases or requeues jobs.
async fn change(verb: &str, jobs: &[String], context: &Context) -> Result<u8, Failure> {
    if jobs.is_empty() {
        return Err(Failure::usage(
            "",
            format!("too few arguments for keyword:{verb}"),
        ));
    }
    let mut code = 0;
    for text in jobs.iter().flat_map(|list| listing::split_ids(list)) {
        let selector = slurm::selector(text).map_err(|problem| Failure::usage("", problem))?;
        if verb == "requeue" && is_self(&selector) {
            ask_for_requeue()?;
            continue;
        }
        match change_one(verb, &selector, context).await {
            Err(Failure::Grid(error)) if error.code() == Code::NotFound => {
                tell!("Invalid job id specified for job {text}");
                code = 1;
            }
            done => done?,
        }
    }
    Ok(code)
}

async fn change_one(verb: &str, selector: &Selector, context: &Context) -> Result<(), Failure> {
    let JobRef::Id(job_id) = selector.job else {
        return Ok(());
    };
    let grid = context.grid()?;
    if verb != "requeue" && !covers_pending_tasks(&grid, job_id, &selector.tasks).await? {
        let message = format!("can't {verb} only some elements of job {job_id}");
        return Err(Failure::usage("", message).hint(format!(
            "`scontrol {verb} {job_id}` applies to all its pending elements"
        )));
    }

    let request_id = String::new();
    match verb {
        "hold" | "uhold" => {
            grid.jobs()
                .hold(HoldJobRequest { request_id, job_id })
                .await?
        }
        "release" => {
            grid.jobs()
                .release(ReleaseJobRequest { request_id, job_id })
                .await?
        }
        _ => return requeue(&grid, job_id, selector.tasks.clone()).await,
    };
    Ok(())
}

/// Whether a hold of these tasks amounts to one of their job, which is the only kind that the grid has. That is so for the
/// `42_[3-9]` that `squeue` prints.
async fn covers_pending_tasks(
    grid: &client::Grid,
    job_id: u64,
    ranges: &[IndexRange],
) -> Result<bool, Failure> {
    if ranges.is_empty() {
        return Ok(true);
    }

    let request = ListTasksRequest {
        job_id,
        states: listing::WAITING_TASK_STATES.map(i32::from).to_vec(),
        ..ListTasksRequest::default()
    };
    let is_named = |index: u64| ranges.iter().any(|range| range.position(index).is_some());

    let mut has_pending = false;
    let mut are_all_named = true;
    let pages = grid.jobs().each_page_of_tasks(request, |tasks| {
        has_pending |= !tasks.is_empty();
        are_all_named = tasks.iter().all(|task| is_named(task.index));
        are_all_named
    });
    pages.await?;
    Ok(has_pending && are_all_named)
}

/// Stops and requeues the running ones of these tasks, and runs the finished ones again.
async fn requeue(grid: &client::Grid, job_id: u64, ranges: Vec<IndexRange>) -> Result<(), Failure> {
    // The grid refuses each call that finds no task to act on, so the tasks are looked up first.
    let any_runs = has_task(grid, job_id, &ranges, &listing::STARTED_TASK_STATES).await?;
    let any_ended = has_task(grid, job_id, &ranges, &listing::ENDED_TASK_STATES).await?;
    if !any_runs && !any_ended {
        return Err(
            Failure::conflict(format!("Job is pending execution for job {job_id}"))
                .hint("only running and finished jobs can be requeued"),
        );
    }

    if any_runs {
        let request = RequeueJobRequest {
            request_id: String::new(),
            job_id,
            ranges: ranges.clone(),
        };
        grid.jobs().requeue(request).await?;
    }

    if any_ended {
        let request = RetryJobRequest {
            job_id,
            ranges,
            ..RetryJobRequest::default()
        };
        grid.jobs().retry(request).await?;
    }
    Ok(())
}

/// Whether one of these tasks is in one of these states.
async fn has_task(
    grid: &client::Grid,
    job_id: u64,
    ranges: &[IndexRange],
    states: &[TaskState],
) -> Result<bool, Failure> {
    let request = ListTasksRequest {
        job_id,
        ranges: ranges.to_vec(),
        states: states.iter().map(|state| i32::from(*state)).collect(),
        ..ListTasksRequest::default()
    };

    let mut found = false;
    let pages = grid.jobs().each_page_of_tasks(request, |tasks| {
        found = !tasks.is_empty();
        !found
    });
    pages.await?;
    Ok(found)
}

/// Whether this is called within the job that it names.
fn is_self(selector: &Selector) -> bool {
    let own = ["SLURM_JOB_ID", "SLURM_JOBID"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok());
    own.filter_map(|id| slurm::selector(&id).ok())
        .any(|own| own.to_string() == selector.to_string())
}

/// Asks the wrapper script to have the job restarted once the batch script has ended.
fn ask_for_requeue() -> Result<(), Failure> {
    let Some(path) = std::env::var_os(REQUEUE) else {
        return Err(Failure::conflict("this job can't requeue itself")
            .hint("submit it with --requeue or --signal, and without --no-requeue"));
    };
    // The wrapper script runs on the first node.
    let quoted = shlex::try_quote(&path.to_string_lossy())
        .map(Cow::into_owned)
        .unwrap_or_default();
    if let Some(mut command) = step::on_first_node(&format!(": > {quoted}"))? {
        let reached = command.stdin(Stdio::null()).status()?.success();
        return reached
            .then_some(())
            .ok_or_else(|| Failure::local("can't reach the job's first node"));
    }
    std::fs::write(&path, "").map_err(|error| Failure::file("write", path.as_ref(), &error))
}
