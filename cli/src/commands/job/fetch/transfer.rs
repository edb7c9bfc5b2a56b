//! Downloads one file: by the grid's presigned URL, or else with the caller's own credentials.

use std::{collections::BTreeSet, time::Duration};

use cli_base::{
    connection::{
        context::Context,
        s3::{self, Location, Store},
    },
    failure::Failure,
};
use millgrid_aws::objects::{self, EXECUTABLE};
use millgrid_http::{StatusCode, presigned::PresignedClient};
use proto::v1::{ListResultsRequest, ResultFile};
use tokio::sync::OnceCell;

use super::{
    directory::Place,
    record::{FetchedFile, NewFile},
};

/// Further tries of one file, with a pause that doubles from [`FIRST_PAUSE`]: half a minute in all.
const RETRIES: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const NOT_FOUND_EXIT_CODE: u8 = 3;

/// The outcome of a download.
pub(super) enum Transfer {
    Done(FetchedFile),
    Missing,
    /// The object isn't the one that was published any more. Nothing was written.
    Overwritten,
    /// S3 refuses the URL, which may have expired.
    Denied,
}

/// The ways to the files of one page.
pub(super) struct Transfers<'a> {
    request: &'a ListResultsRequest,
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
    /// Makes no request yet. `files` are the answer to `request`.
    pub fn new(
        request: &'a ListResultsRequest,
        files: &[ResultFile],
        requester_pays: bool,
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
            request,
            context,
            client,
            store: OnceCell::new(),
            paid: paid.collect(),
        })
    }

    /// Downloads a file as it was published, from its copy if need be.
    ///
    /// A result that was overwritten and has no copy gets the newer content, and is marked. With `--revision` it is left out.
    pub async fn fetch(&self, file: &ResultFile, place: &Place) -> Result<Transfer, Failure> {
        let present = Source {
            url: &file.url,
            download_url: &file.download_url,
            etag: "",
        };
        if self.request.failed {
            return self.get(present, place).await;
        }

        let published = Source {
            etag: &file.etag,
            ..present
        };
        let is_of_revision = self.request.revision.is_some();
        let outcome = match self.get(published, place).await {
            Ok(Transfer::Overwritten) if self.request.copies => Transfer::Overwritten,
            Ok(Transfer::Missing) if is_of_revision => Transfer::Missing,
            Err(failure) if is_of_revision && failure.exit_code() == NOT_FOUND_EXIT_CODE => {
                Transfer::Missing
            }
            other => return other,
        };

        match self.get_copy(file, place).await? {
            Transfer::Missing | Transfer::Overwritten if is_of_revision => return Ok(outcome),
            Transfer::Missing | Transfer::Overwritten => {}
            copied => return Ok(copied),
        }

        let mut newer = self.get(present, place).await?;
        if let Transfer::Done(written) = &mut newer {
            written.overwritten = true;
        }
        Ok(newer)
    }

    async fn get_copy(&self, file: &ResultFile, place: &Place) -> Result<Transfer, Failure> {
        if file.copy_url.is_empty() {
            return Ok(Transfer::Missing);
        }

        let copy = Source {
            url: &file.copy_url,
            download_url: &file.copy_download_url,
            etag: "",
        };
        match self.get(copy, place).await {
            // The caller's own credentials needn't reach the copy.
            Err(failure) if failure.is_refusal() => Ok(Transfer::Missing),
            other => other,
        }
    }

    async fn get(&self, source: Source<'_>, place: &Place) -> Result<Transfer, Failure> {
        let client = self.client.as_ref();
        let Some(client) = client.filter(|_| !source.download_url.is_empty()) else {
            return self.get_with_credentials(source, place).await;
        };

        let mut retries = 0;
        loop {
            match get_by_link(client, source, place).await {
                Ok(transfer) => return Ok(transfer),
                Err(TryError::Final(failure)) => return Err(failure),
                Err(TryError::Broken(why)) if retries == RETRIES => {
                    let hint = "downloads come straight from the grid's S3 endpoint; check that this machine can reach it";
                    let message = format!("can't download `{}`: {why}", place.name);
                    return Err(Failure::unavailable(message).hint(hint));
                }
                Err(TryError::Broken(_)) => {
                    tokio::time::sleep(FIRST_PAUSE * 2_u32.pow(retries)).await
                }
            }
            retries += 1;
        }
    }

    async fn get_with_credentials(
        &self,
        source: Source<'_>,
        place: &Place,
    ) -> Result<Transfer, Failure> {
        let store = self
            .store
            .get_or_init(async || self.context.s3().await.paying_for(self.paid.clone()))
            .await;
        let from = location(source.url)?;
        let mut object = store.open(&from).await?;
        if !source.accepts(object.e_tag()) {
            return Ok(Transfer::Overwritten);
        }

        let mut file = NewFile::create(&place.path, objects::is_executable(object.metadata()))?;
        while let Some(piece) = object
            .body
            .try_next()
            .await
            .map_err(|error| s3::broken_off(&from, &error))?
        {
            file.append(&piece)?;
        }
        file.finish(&place.name).map(Transfer::Done)
    }
}

impl Source<'_> {
    fn accepts(&self, etag: Option<&str>) -> bool {
        let expected = self.etag.trim_matches('"');
        expected.is_empty() || etag.is_none_or(|etag| etag.trim_matches('"') == expected)
    }
}

fn location(url: &str) -> Result<Location, Failure> {
    Location::parse(url)?.ok_or_else(|| Failure::local(format!("`{url}` is not on S3")))
}

async fn get_by_link(
    client: &PresignedClient,
    source: Source<'_>,
    place: &Place,
) -> Result<Transfer, TryError> {
    let answer = client.get(source.download_url).await;
    let mut download = answer.map_err(|failure| TryError::Broken(failure.to_string()))?;
    match download.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(Transfer::Missing),
        // S3 answers 400 to an expired token.
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => return Ok(Transfer::Denied),
        status => {
            let why = format!("{} answers {status}", client.host());
            return Err(TryError::Broken(why));
        }
    }
    if !source.accepts(download.header("etag")) {
        return Ok(Transfer::Overwritten);
    }

    let is_executable = download.header(&format!("x-amz-meta-{EXECUTABLE}")) == Some("true");
    let mut file = NewFile::create(&place.path, is_executable)?;
    loop {
        match download.piece().await {
            Ok(Some(piece)) => file.append(&piece)?,
            Ok(None) => return Ok(Transfer::Done(file.finish(&place.name)?)),
            Err(failure) => return Err(TryError::Broken(failure.to_string())),
        }
    }
}
