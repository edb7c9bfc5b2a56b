//! `millgrid job fetch`, and `--fetch` of `run` and `submit`.

mod account;
mod download;

use std::{
    fs,
    path::{Path, PathBuf},
};

use proto::v1::{Job, ListResultsRequest};

use self::download::{Downloader, Fetched};
use super::Object;
use crate::{
    commands::wait,
    connection::context::{self, Context},
    failure::Failure,
    grammar::selector::Selector,
    submission::build::PreparedJob,
    view::{counted, output},
};

/// Arguments of fetch.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// A job or some of its tasks: 42, 42.7, 42.0-9, last
    #[arg(value_name = "JOB")]
    selector: Selector,
    /// The output directory; created if it is missing. Existing files with the same names are overwritten
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Download the files that failed attempts left in the last day, with one directory per attempt
    #[arg(long)]
    failed: bool,
    /// Accept the charges of requester-pays buckets: your AWS account pays for the requests and the transfer
    #[arg(long)]
    requester_pays: bool,
}

/// Downloads outputs to the paths that they had in their task's directory.
pub async fn run(args: Args, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let job = context::job(grid, context::job_id(grid, args.selector.job).await?).await?;
    let Args {
        selector,
        to,
        failed,
        requester_pays,
    } = args;
    let request = ListResultsRequest {
        job_id: job.id,
        ranges: selector.tasks,
        failed,
        page_token: String::new(),
    };
    let objects = fetch(
        Downloader {
            job: &job,
            to: &to,
            requester_pays,
            grid,
            context,
        },
        request,
    )
    .await?;
    if context.output.asked().is_some() {
        context.output.rows(&objects)?;
    }
    Ok(0)
}

/// Refuses `--fetch` before the submit if there will be nothing to download, or no place for it.
pub fn check(to: Option<&Path>, jobs: &[PreparedJob]) -> Result<(), Failure> {
    let Some(to) = to else { return Ok(()) };
    if jobs.iter().all(|job| job.spec.outputs.is_empty()) {
        return Err(Failure::usage("fetch", "there are no outputs to download")
            .hint("name the files to keep, e.g. `--out results/`"));
    }
    check_directory(to)
}

/// Refuses `--fetch` into a directory that can't be written.
pub fn check_directory(to: &Path) -> Result<(), Failure> {
    let existing = to
        .ancestors()
        .find(|path| fs::symlink_metadata(path).is_ok())
        .unwrap_or(Path::new("."));
    tempfile::tempfile_in(existing)
        .map(drop)
        .map_err(|error| Failure::file("write", to, &error).of_option("fetch"))
}

/// Does `--fetch` for a job that has ended with `code`, and returns the exit code: a failed job's stays what it is.
pub async fn at_end(
    to: Option<&Path>,
    job: &Job,
    code: u8,
    context: &Context,
) -> Result<u8, Failure> {
    let Some(to) = to.filter(|_| has_outputs(job)) else {
        return Ok(code);
    };
    let request = ListResultsRequest {
        job_id: job.id,
        ..ListResultsRequest::default()
    };
    match fetch(
        Downloader {
            job,
            to,
            requester_pays: false,
            grid: &context.grid()?,
            context,
        },
        request,
    )
    .await
    {
        Ok(_) => Ok(code),
        Err(failure @ Failure::Interrupted { .. }) => Err(failure),
        Err(failure) => {
            failure.report(
                output::is_json(context.output.asked()),
                "millgrid job fetch",
            );
            context.done(&format!(
                "to repeat only the download, run `millgrid job fetch {} --to DIR`",
                job.id
            ));
            // Any lower code could pass for the task's own.
            Ok(if code == 0 { 125 } else { code })
        }
    }
}

async fn fetch(
    downloader: Downloader<'_>,
    request: ListResultsRequest,
) -> Result<Vec<Object>, Failure> {
    let Downloader {
        job,
        to,
        grid,
        context,
        ..
    } = downloader;
    let all = async {
        let Fetched { objects, missing } = downloader.all(request.clone()).await?;
        let unended = if job.end_time.is_none() {
            "; the job has not finished and may publish more"
        } else {
            ""
        };
        context.note(&format!(
            "{} -> {}{unended}",
            counted(objects.len() as u64 - missing, "file"),
            to.display()
        ));
        if objects.len() as u64 > missing {
            account::write_rows(job, to, grid, context).await?;
        }
        if !has_outputs(job) {
            context.note(&format!(
                "job {} had no `--out`, so no files were kept; submit it with e.g. `--out results/`",
                job.id
            ));
        } else if !request.failed {
            account::tell_missing(job, request.ranges, &objects, grid, context).await?;
        } else if objects.is_empty() {
            context.note("no failed attempt has left files in the last day");
        }
        if missing > 0 {
            return Err(Failure::not_found(format!(
                "the grid no longer has {} of job {}",
                counted(missing, "file"),
                job.id
            ))
            .hint("results expire, and `millgrid job clean` deletes them; run the tasks again"));
        }
        Ok(objects)
    };
    tokio::select! {
        objects = all => objects,
        // Dropping the downloads removes their partial files.
        () = wait::interrupt() => {
            Err(Failure::Interrupted { hint: format!("files are missing; run `millgrid job fetch {} --to DIR`", job.id) })
        }
    }
}

fn has_outputs(job: &Job) -> bool {
    job.spec
        .as_ref()
        .is_none_or(|spec| !spec.outputs.is_empty())
}
