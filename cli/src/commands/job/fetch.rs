//! `millgrid fetch`, and `--fetch` of `run` and `submit`.

mod account;
mod directory;
mod download;
mod record;
mod transfer;

use std::{
    fs,
    path::{Path, PathBuf},
};

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::selector::Selector,
    tracking::results,
    view::{counted, out_of_date::OutOfDate, output},
};
use proto::v1::{GetMemberRequest, Job, ListResultsRequest};
use submission::build::PreparedJob;

use self::{
    directory::{Directory, Fetched},
    download::Downloader,
    record::FetchedJob,
};
use super::Object;
use crate::commands::wait;

/// The first version of the rules under which all coordinators list the results of a revision.
const REVISION_RULES: u32 = 10;

/// Arguments of fetch.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// A job or some of its tasks: 42, 42.7, 42.0-9, last
    #[arg(value_name = "JOB")]
    selector: Selector,
    /// The output directory; created if it is missing. Existing files with the same names are overwritten
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Delete the files that earlier fetches wrote into the directory, except those that you have changed
    #[arg(long)]
    replace: bool,
    /// Download the results of this revision of the job, even if a retry has superseded them; 0 is the job as submitted
    #[arg(long, value_name = "N", conflicts_with = "failed")]
    revision: Option<u32>,
    /// Download the files that failed and cancelled attempts left in the last day, with one directory per attempt
    #[arg(long)]
    failed: bool,
    /// Accept the charges of requester-pays buckets: your AWS account pays for the requests and the transfer
    #[arg(long)]
    requester_pays: bool,
}

/// One fetch of a job's files.
struct Fetch<'a> {
    job: &'a Job,
    request: ListResultsRequest,
    to: &'a Path,
    replace: bool,
    requester_pays: bool,
    grid: &'a client::Grid,
    context: &'a Context,
}

/// Downloads outputs to the paths that they had in their task's directory.
pub async fn run(args: Args, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let job = context::job(grid, context::job_id(grid, args.selector.job).await?).await?;
    if args.revision.is_some() {
        context::require_rules(grid, REVISION_RULES, "`--revision`").await?;
    }

    let fetch = Fetch {
        job: &job,
        request: ListResultsRequest {
            job_id: job.id,
            ranges: args.selector.tasks,
            failed: args.failed,
            revision: args.revision,
            copies: args.revision.is_some(),
            page_token: String::new(),
        },
        to: &args.to,
        replace: args.replace,
        requester_pays: args.requester_pays,
        grid,
        context,
    };
    let objects = fetch.run().await?;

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
    let fetch = Fetch {
        job,
        request: ListResultsRequest {
            job_id: job.id,
            ..ListResultsRequest::default()
        },
        to,
        replace: false,
        requester_pays: false,
        grid: &context.grid()?,
        context,
    };
    match fetch.run().await {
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

impl Fetch<'_> {
    /// Downloads the files, and records those that were written, even after a failure or Ctrl-C.
    async fn run(&self) -> Result<Vec<Object>, Failure> {
        let directory = Directory::open(self.to, self.replace);
        if directory.lacks_record() && account::has_table(self.to) {
            self.context.note(&format!(
                "warning: `{}` holds an earlier fetch that left no record, so its files are neither named nor deleted",
                self.to.display()
            ));
        }

        let member = self.grid.cluster().member(GetMemberRequest {}).await;
        let entry = FetchedJob::new(self.job, member.ok().map(|member| member.cluster_id));
        let earlier = directory.earlier_entry(&entry);

        let mut fetched = Fetched::default();
        let downloaded = tokio::select! {
            downloaded = self.download(&directory, earlier, &mut fetched) => downloaded,
            // Dropping the downloads removes their partial files.
            () = wait::interrupt() => {
                Err(Failure::Interrupted { hint: format!("files are missing; run `millgrid job fetch {} --to DIR`", self.job.id) })
            }
        };

        let settled = directory.settle(entry, &self.request, &fetched);
        for remark in settled.iter().flatten() {
            self.context.note(remark);
        }

        let objects = downloaded?;
        settled?;
        if !fetched.missing.is_empty() {
            return Err(self.failure_of_missing(fetched.missing.len() as u64));
        }
        Ok(objects)
    }

    /// Downloads the files and the table of rows. `earlier` has the files of this job that the directory holds already.
    async fn download(
        &self,
        directory: &Directory<'_>,
        earlier: Option<&FetchedJob>,
        fetched: &mut Fetched,
    ) -> Result<Vec<Object>, Failure> {
        let Self {
            job,
            to,
            grid,
            context,
            ..
        } = *self;

        let out_of_date = results::out_of_date(job, grid).await.map(OutOfDate::from);
        let downloader = Downloader {
            job,
            directory,
            out_of_date: out_of_date.as_ref(),
            requester_pays: self.requester_pays,
            grid,
            context,
        };
        if let Some(earlier) = earlier {
            fetched.results = downloader.present_results(earlier).await?;
        }
        let mut listed = downloader.all(self.request.clone(), fetched).await?;

        let count = fetched.files().count() as u64;
        let unended = if job.end_time.is_none() {
            "; the job has not finished and may publish more"
        } else {
            ""
        };
        context.note(&format!(
            "{} -> {}{unended}",
            counted(count, "file"),
            to.display()
        ));
        // The table of an earlier fetch may show tasks as succeeded that have failed since.
        if count > 0 || earlier.is_some() {
            fetched.table = account::write_rows(job, to, grid, context).await?;
        }

        if !has_outputs(job) {
            context.note(&format!(
                "job {} had no `--out`, so no files were kept; submit it with e.g. `--out results/`",
                job.id
            ));
        } else if let Some(revision) = self.request.revision {
            account::tell_revision(job, revision, &listed.objects, context);
        } else if !self.request.failed {
            let ranges = self.request.ranges.clone();
            let of_missing = account::tell_missing(job, ranges, &listed.objects, grid, context);
            listed.superseded_revisions.extend(of_missing.await?);
            account::tell_superseded(job, &listed.superseded_revisions, context);
        } else if listed.objects.is_empty() {
            context.note("no failed attempt has left files in the last day");
        }

        if let Some(out_of_date) = out_of_date.filter(|_| !self.request.failed) {
            context.note(&format!("warning: {}", out_of_date.words()));
        }
        Ok(listed.objects)
    }

    fn failure_of_missing(&self, count: u64) -> Failure {
        let message = format!(
            "the grid no longer has {} of job {}",
            counted(count, "file"),
            self.job.id
        );
        let cause = match self.request.revision {
            Some(_) => {
                "they have expired or were cleaned, or a retry overwrote them and no copy could be kept"
            }
            None => "results expire, and `millgrid job clean` deletes them; run the tasks again",
        };
        let unreplaced = if self.replace {
            "; the files of earlier fetches were not deleted"
        } else {
            ""
        };
        Failure::not_found(message).hint(format!("{cause}{unreplaced}"))
    }
}

fn has_outputs(job: &Job) -> bool {
    job.spec
        .as_ref()
        .is_none_or(|spec| !spec.outputs.is_empty())
}
