//! Downloads a job's files: by the grid's presigned URLs, or else with the caller's own credentials.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use millgrid_aws::objects::EXECUTABLE;
use millgrid_http::{StatusCode, presigned::PresignedClient};
use proto::v1::{Job, ListResultsRequest, ResultFile};
use tokio::sync::OnceCell;

use crate::{
    commands::job::Object,
    connection::{
        context::Context,
        s3::{Location, PartialFile},
    },
    failure::Failure,
    local::destination,
    terminal::progress,
    tracking::results,
};

/// The number of concurrent downloads.
const PARALLEL_DOWNLOADS: usize = 8;
/// Further tries of one file, with a pause that doubles from [`FIRST_PAUSE`]: half a minute in all.
const RETRIES: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// The download of one job's files into a directory.
pub(super) struct Downloader<'a> {
    pub job: &'a Job,
    pub to: &'a Path,
    pub requester_pays: bool,
    pub grid: &'a client::Grid,
    pub context: &'a Context,
}

/// The files that the grid listed, and how many of them no longer exist.
#[derive(Default)]
pub(super) struct Fetched {
    pub objects: Vec<Object>,
    pub missing: u64,
}

enum Transfer {
    /// The file is written; with the object's ETag.
    Done(Option<String>),
    Missing,
    /// S3 refuses the URL, which may have expired.
    Denied,
    /// A failure that may pass.
    Broken(String),
}

impl Downloader<'_> {
    /// Downloads page by page, since the URLs of a page expire.
    pub async fn all(&self, mut request: ListResultsRequest) -> Result<Fetched, Failure> {
        let mut fetched = Fetched::default();
        let mut settled = BTreeSet::new();
        let bar = progress::bar(
            !self.context.globals.quiet,
            0,
            "fetching {bytes}  {elapsed}",
        );
        let mut uses_links = true;
        loop {
            let mut page = results::page(&request, self.grid, self.context).await?;
            if !uses_links {
                page.files
                    .iter_mut()
                    .for_each(|file| file.download_url.clear());
            }
            // Workers report the paths, so all are checked before any is written.
            let mut wanted = BTreeMap::new();
            for file in &page.files {
                let path = self.path(file, request.failed)?;
                // A file with several destinations is read where that needs no credentials.
                if !settled.contains(&path)
                    && (!wanted.contains_key(&path) || !file.download_url.is_empty())
                {
                    wanted.insert(path, file);
                }
            }
            let before = settled.len();
            let mut denied = false;
            for (path, file, transfer) in self.transfer_all(wanted, &bar).await? {
                match transfer {
                    Transfer::Done(etag) => bar.suspend(|| self.note_overwrite(file, etag, &path)),
                    Transfer::Missing => fetched.missing += 1,
                    Transfer::Denied | Transfer::Broken(_) => {
                        denied = true;
                        continue;
                    }
                }
                settled.insert(path);
            }
            if denied {
                // The same page has new URLs. Fresh ones are refused where the coordinators may not read.
                if settled.len() == before {
                    bar.suspend(|| {
                        self.context
                            .note("S3 refuses the grid's links; trying your own AWS credentials")
                    });
                    uses_links = false;
                }
                continue;
            }
            fetched.objects.extend(
                page.files
                    .into_iter()
                    .map(|file| Object::new(self.job.id, file)),
            );
            if page.next_page_token.is_empty() {
                return Ok(fetched);
            }
            request.page_token = page.next_page_token;
            settled.clear();
        }
    }

    fn path(&self, file: &ResultFile, failed: bool) -> Result<PathBuf, Failure> {
        let is_array = self.job.task_count > 1
            || self
                .job
                .spec
                .as_ref()
                .is_some_and(|spec| spec.array.is_some());
        let task = if is_array {
            format!("{}/", file.index)
        } else {
            String::new()
        };
        let attempt = if failed {
            format!("attempt-{}/", file.attempt)
        } else {
            String::new()
        };
        destination::below(self.to, &format!("{task}{attempt}{}", file.path))
    }

    async fn transfer_all<'f>(
        &self,
        files: BTreeMap<PathBuf, &'f ResultFile>,
        bar: &indicatif::ProgressBar,
    ) -> Result<Vec<(PathBuf, &'f ResultFile, Transfer)>, Failure> {
        let signed = files.values().find(|file| !file.download_url.is_empty());
        let client = signed
            .map(|file| PresignedClient::at(&file.download_url))
            .transpose();
        let client = &client.map_err(|failure| Failure::local(failure.to_string()))?;
        let paid = files
            .values()
            .filter(|_| self.requester_pays)
            .filter_map(|file| location(file).ok());
        // A caller without AWS credentials never gets as far as looking for some.
        let store = &OnceCell::new();
        let paid = &BTreeSet::from_iter(paid.map(|location| location.bucket));
        let transfers = files.into_iter().map(|(path, file)| async move {
            let transfer = match client.as_ref().filter(|_| !file.download_url.is_empty()) {
                Some(client) => get_with_retries(client, file, &path).await?,
                None => {
                    let store = store
                        .get_or_init(async || self.context.s3().await.paying_for(paid.clone()))
                        .await;
                    Transfer::Done(store.get(&location(file)?, &path).await?)
                }
            };
            bar.inc(if let Transfer::Done(_) = transfer {
                file.size
            } else {
                0
            });
            Ok((path, file, transfer))
        });
        stream::iter(transfers)
            .buffer_unordered(PARALLEL_DOWNLOADS)
            .try_collect()
            .await
    }

    fn note_overwrite(&self, file: &ResultFile, found: Option<String>, path: &Path) {
        if !file.etag.is_empty()
            && found.is_some_and(|found| found.trim_matches('"') != file.etag.trim_matches('"'))
        {
            let url = &file.url;
            let path = path.display();
            self.context.note(&format!(
                "{url} was overwritten after it was published: `{path}` has the newer content"
            ));
        }
    }
}

fn location(file: &ResultFile) -> Result<Location, Failure> {
    Location::parse(&file.url)?
        .ok_or_else(|| Failure::local(format!("`{}` is not on S3", file.url)))
}

async fn get_with_retries(
    client: &PresignedClient,
    file: &ResultFile,
    path: &Path,
) -> Result<Transfer, Failure> {
    let mut retries = 0;
    loop {
        match get(client, &file.download_url, path).await? {
            Transfer::Broken(why) if retries == RETRIES => {
                return Err(Failure::unavailable(format!("can't download `{}`: {why}", file.path)).hint(
                    "downloads come straight from the grid's S3 endpoint; check that this machine can reach it",
                ));
            }
            Transfer::Broken(_) => tokio::time::sleep(FIRST_PAUSE * 2_u32.pow(retries)).await,
            other => return Ok(other),
        }
        retries += 1;
    }
}

async fn get(client: &PresignedClient, url: &str, path: &Path) -> Result<Transfer, Failure> {
    let mut download = match client.get(url).await {
        Ok(download) => download,
        Err(failure) => return Ok(Transfer::Broken(failure.to_string())),
    };
    match download.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(Transfer::Missing),
        // S3 answers 400 to an expired token.
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => return Ok(Transfer::Denied),
        status => {
            return Ok(Transfer::Broken(format!(
                "{} answers {status}",
                client.host()
            )));
        }
    }
    let mut partial = PartialFile::create(
        path,
        download.header(&format!("x-amz-meta-{EXECUTABLE}")) == Some("true"),
    )?;
    loop {
        match download.piece().await {
            Ok(Some(piece)) => partial.append(&piece)?,
            Ok(None) => {
                return partial
                    .finish()
                    .map(|()| Transfer::Done(download.header("etag").map(str::to_owned)));
            }
            Err(failure) => return Ok(Transfer::Broken(failure.to_string())),
        }
    }
}
