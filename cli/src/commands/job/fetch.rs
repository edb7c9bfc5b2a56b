//! `millgrid job fetch`

use std::path::PathBuf;

use futures::{StreamExt, TryStreamExt, stream};

use super::{Object, published};
use crate::{
    commands::wait,
    connection::{
        context::{self, Context},
        s3::Location,
    },
    failure::Failure,
    grammar::selector::Selector,
    local::destination,
    view::counted,
};

/// The number of concurrent downloads.
const PARALLEL_DOWNLOADS: usize = 8;

/// Arguments of fetch.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// A job or some of its tasks: 42, 42.7, 42.0-9, last
    #[arg(value_name = "JOB")]
    selector: Selector,
    /// The output directory; created if it is missing. Existing files with the same names are overwritten
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Accept the charges of requester-pays buckets: your AWS account pays for the requests and the transfer
    #[arg(long)]
    requester_pays: bool,
}

/// Downloads outputs to the paths that they had in their task's directory.
pub async fn run(args: Args, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let job = context::job(grid, context::job_id(grid, args.selector.job).await?).await?;
    let is_array = job.task_count > 1 || job.spec.as_ref().is_some_and(|spec| spec.array.is_some());
    let objects = published(job.id, &args.selector, grid, context).await?;
    // Workers report the paths, so all are checked before anything is written.
    let mut downloads = Vec::with_capacity(objects.len());
    for object in &objects {
        let from =
            Location::parse(&object.url)?.ok_or_else(|| Failure::local(format!("`{}` is not on S3", object.url)))?;
        let path = if is_array { &format!("{}/{}", object.index, object.path) } else { &object.path };
        downloads.push((from, destination::below(&args.to, path)?, object.etag.trim_matches('"')));
    }
    let store = context.s3().await;
    let store =
        store.paying_for(downloads.iter().filter(|_| args.requester_pays).map(|(from, ..)| from.bucket.clone()));
    let all =
        stream::iter(downloads).map(Ok).try_for_each_concurrent(PARALLEL_DOWNLOADS, async |(from, file, etag)| {
            let found = store.get(&from, &file).await?;
            if !etag.is_empty() && found.is_some_and(|found| found.trim_matches('"') != etag) {
                context.note(&format!(
                    "{from} was overwritten after it was published: `{}` has the newer content",
                    file.display()
                ));
            }
            Ok::<_, Failure>(())
        });
    tokio::select! {
        done = all => done?,
        // Dropping the downloads removes their partial files.
        () = wait::interrupt() => return Err(Failure::Interrupted { hint: "files are missing; fetch again".to_owned() }),
    }
    let unended = if job.end_time.is_none() { "; the job has not finished and may publish more" } else { "" };
    context.note(&format!("{} -> {}{unended}", counted(objects.len() as u64, "file"), args.to.display()));
    if context.output.asked().is_some() {
        context.output.rows(&objects.into_iter().map(|object| Object::new(job.id, object)).collect::<Vec<_>>())?;
    }
    Ok(0)
}
