//! Downloads one file: by the grid's presigned URL, or else with the caller's own credentials.

use std::{collections::BTreeSet, time::Duration};

use cli_base::{
    connection::{
        context::Context,
        s3::{self, Location, Store},
    },
    failure::Failure,
    view::text,
};
use millgrid_aws::objects::{self, EXECUTABLE};
use millgrid_http::{StatusCode, presigned::PresignedClient};
use proto::v1::ResultFile;
use tokio::sync::OnceCell;

use super::{
    selection::Listing,
    staging::{Partial, Staged, Staging, blocking},
};

/// Further tries of one file without progress, with a pause that doubles from [`FIRST_PAUSE`]: half a minute in all.
const RETRIES: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// The outcome of a download.
pub(super) enum Transfer {
    Done(Staged),
    Missing,
    /// The object isn't the one that was published any more. Nothing was written.
    Overwritten,
    /// S3 refuses the URL, which may have expired.
    Denied,
}

/// The ways to the files of one page.
pub(super) struct Transfers<'a> {
    listing: Listing,
    staging: &'a Staging,
    context: &'a Context,
    client: Option<PresignedClient>,
    /// A caller without AWS credentials never gets as far as looking for some.
    store: OnceCell<Store>,
    /// The requester-pays buckets whose charges the caller accepts.
    paid: BTreeSet<String>,
}

/// An object to download.
#[derive(Clone, Copy)]
struct Source<'f> {
    url: &'f str,
    /// Empty if the caller's own credentials are needed.
    download_url: &'f str,
    /// The ETag that the object must have; empty: any.
    etag: &'f str,
}

/// The file that a download writes.
struct Target<'f> {
    place: &'f str,
    /// The ETag under which the content was published. Empty: it isn't known, so the download can't be continued.
    version: &'f str,
    partial: Partial,
}

/// A failure of one try.
enum TryError {
    /// The failure may pass.
    Broken(String),
    Final(Failure),
}

impl From<Failure> for TryError {
    fn from(failure: Failure) -> Self {
        Self::Final(failure)
    }
}

impl<'a> Transfers<'a> {
    /// Makes no request yet. `files` are of this `listing`.
    pub fn new(
        listing: Listing,
        files: &[ResultFile],
        requester_pays: bool,
        staging: &'a Staging,
        context: &'a Context,
    ) -> Result<Self, Failure> {
        let mut links = files
            .iter()
            .flat_map(|file| [&file.download_url, &file.copy_download_url]);
        let client = links
            .find(|link| !link.is_empty())
            .map(|link| PresignedClient::at(link))
            .transpose()
            .map_err(|failure| Failure::local(failure.to_string()))?;

        let paid = files
            .iter()
            .filter(|_| requester_pays)
            .filter_map(|file| location(&file.url).ok())
            .map(|location| location.bucket);

        Ok(Self {
            listing,
            staging,
            context,
            client,
            store: OnceCell::new(),
            paid: paid.collect(),
        })
    }

    /// Downloads a file as it was published, from its copy if its page `has_copies`.
    ///
    /// A result that was overwritten and has no copy gets the newer content, and is marked. With `--revision` it is left out.
    pub async fn fetch(
        &self,
        file: &ResultFile,
        place: &str,
        has_copies: bool,
    ) -> Result<Transfer, Failure> {
        let mut target = self.target(file, place, &file.etag).await?;
        let published = Source {
            url: &file.url,
            download_url: &file.download_url,
            etag: &file.etag,
        };
        let outcome = self.get(published, &mut target).await?;

        match (self.listing, &outcome) {
            (Listing::Failed | Listing::Checkpoints, Transfer::Overwritten) => {
                self.get_present(file, place).await
            }
            (Listing::Revision(_), Transfer::Overwritten | Transfer::Missing) => {
                self.get_copy(file, &mut target).await
            }
            (Listing::Results, Transfer::Overwritten) if has_copies => {
                let copied = self.get_copy(file, &mut target).await?;
                if !matches!(copied, Transfer::Missing) {
                    return Ok(copied);
                }

                let mut newer = self.get_present(file, place).await?;
                if let Transfer::Done(staged) = &mut newer {
                    staged.file.overwritten = true;
                }
                Ok(newer)
            }
            _ => Ok(outcome),
        }
    }

    /// Opens the download of one version of a file, with the bytes that earlier fetches have got.
    async fn target<'f>(
        &self,
        file: &ResultFile,
        place: &'f str,
        version: &'f str,
    ) -> Result<Target<'f>, Failure> {
        // The last byte is always asked for, because the answer also tells whether the file is executable.
        let kept_bytes = if version.is_empty() {
            0
        } else {
            file.size.saturating_sub(1)
        };
        let path = self.staging.download(place, &file.url, version);

        Ok(Target {
            place,
            version,
            partial: blocking(move || Partial::open(path, kept_bytes)).await?,
        })
    }

    /// Downloads whatever the object holds now.
    async fn get_present(&self, file: &ResultFile, place: &str) -> Result<Transfer, Failure> {
        let present = Source {
            url: &file.url,
            download_url: &file.download_url,
            etag: "",
        };
        let mut target = self.target(file, place, "").await?;
        self.get(present, &mut target).await
    }

    async fn get_copy(
        &self,
        file: &ResultFile,
        target: &mut Target<'_>,
    ) -> Result<Transfer, Failure> {
        if file.copy_url.is_empty() {
            return Ok(Transfer::Missing);
        }

        let copy = Source {
            url: &file.copy_url,
            download_url: &file.copy_download_url,
            etag: "",
        };
        match self.get(copy, target).await {
            // The caller's own credentials needn't reach the copy.
            Err(failure) if failure.is_refusal() => Ok(Transfer::Missing),
            other => other,
        }
    }

    async fn get(&self, source: Source<'_>, target: &mut Target<'_>) -> Result<Transfer, Failure> {
        let client = self.client.as_ref();
        let Some(client) = client.filter(|_| !source.download_url.is_empty()) else {
            return Box::pin(self.get_with_credentials(source, target)).await;
        };

        let mut retries = 0;
        let mut most_bytes = target.offset();
        loop {
            let why = match get_by_link(client, source, target).await {
                Ok(transfer) => return Ok(transfer),
                Err(TryError::Final(failure)) => return Err(failure),
                Err(TryError::Broken(why)) => why,
            };

            if target.offset() > most_bytes {
                most_bytes = target.offset();
                retries = 0;
            }
            if retries == RETRIES {
                let hint = "downloads come straight from the grid's S3 endpoint; check that this machine can reach it, and fetch again to continue";
                let message = format!("can't download `{}`: {why}", target.place);
                return Err(Failure::unavailable(message).hint(hint));
            }
            tokio::time::sleep(FIRST_PAUSE * 2_u32.pow(retries)).await;
            retries += 1;
        }
    }

    async fn get_with_credentials(
        &self,
        source: Source<'_>,
        target: &mut Target<'_>,
    ) -> Result<Transfer, Failure> {
        let store = self
            .store
            .get_or_init(async || self.context.s3().await.paying_for(self.paid.clone()))
            .await;
        let from = location(source.url)?;

        let mut opened = store.open_at(&from, target.offset()).await;
        let is_usable = match &opened {
            Ok(Some(rest)) => target.continues_with(source, rest.content_range(), rest.e_tag()),
            Ok(None) => true,
            // The object may have been replaced by a shorter one.
            Err(_) => false,
        };
        let is_continued = target.offset() > 0 && is_usable;
        if target.offset() > 0 && !is_usable {
            opened = store.open_at(&from, 0).await;
        }

        let Some(mut object) = opened? else {
            return Ok(Transfer::Missing);
        };
        if !source.accepts(object.e_tag()) {
            return Ok(Transfer::Overwritten);
        }
        if !is_continued {
            target.partial.restart()?;
        }

        while let Some(piece) = object
            .body
            .try_next()
            .await
            .map_err(|error| s3::broken_off(&from, &error))?
        {
            target.partial.append(&piece)?;
        }
        target.finish(objects::is_executable(object.metadata()))
    }
}

impl Source<'_> {
    fn accepts(&self, etag: Option<&str>) -> bool {
        let expected = self.etag.trim_matches('"');
        expected.is_empty() || etag.is_none_or(|etag| etag.trim_matches('"') == expected)
    }
}

impl Target<'_> {
    /// The first byte to ask for.
    fn offset(&self) -> u64 {
        if self.version.is_empty() {
            0
        } else {
            self.partial.size()
        }
    }

    /// Whether an answer with these headers is the rest of this file. A copy never changes, so it needs no ETag.
    fn continues_with(&self, source: Source<'_>, range: Option<&str>, etag: Option<&str>) -> bool {
        let start = format!("bytes {}-", self.offset());
        let is_same_version = source.etag.is_empty() || (etag.is_some() && source.accepts(etag));
        is_same_version && range.is_some_and(|range| range.starts_with(&start))
    }

    fn finish(&self, is_executable: bool) -> Result<Transfer, Failure> {
        let mut staged = self.partial.finish(self.place, is_executable)?;
        staged.file.etag = text(self.version.trim_matches('"'));
        Ok(Transfer::Done(staged))
    }
}

fn location(url: &str) -> Result<Location, Failure> {
    Location::parse(url)?.ok_or_else(|| Failure::local(format!("`{url}` is not on S3")))
}

async fn get_by_link(
    client: &PresignedClient,
    source: Source<'_>,
    target: &mut Target<'_>,
) -> Result<Transfer, TryError> {
    let answer = client.get(source.download_url, target.offset()).await;
    let mut download = answer.map_err(|failure| TryError::Broken(failure.to_string()))?;
    let status = download.status();
    let etag = download.header("etag");
    let unusable = || TryError::Broken(format!("{} answers {status}", client.host()));

    match status {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT if !source.accepts(etag) => {
            return Ok(Transfer::Overwritten);
        }
        StatusCode::OK => target.partial.restart()?,
        StatusCode::PARTIAL_CONTENT
            if target.continues_with(source, download.header("content-range"), etag) => {}
        StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE => {
            target.partial.restart()?;
            return Err(unusable());
        }
        StatusCode::NOT_FOUND => return Ok(Transfer::Missing),
        // S3 answers 400 to an expired token.
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => return Ok(Transfer::Denied),
        _ => return Err(unusable()),
    }

    let is_executable = download.header(&format!("x-amz-meta-{EXECUTABLE}")) == Some("true");
    loop {
        match download.piece().await {
            Ok(Some(piece)) => target.partial.append(&piece)?,
            Ok(None) => return Ok(target.finish(is_executable)?),
            Err(failure) => return Err(TryError::Broken(failure.to_string())),
        }
    }
}
