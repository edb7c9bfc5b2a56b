//! Requests to S3, with a worker-wide concurrency limit and backoff on throttling.

use std::time::Duration;

use aws_sdk_s3::{
    config::http::HttpResponse,
    error::{ProvideErrorMetadata, SdkError},
};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::SemaphorePermit;

use super::{MAX_REQUESTS, Stage, StageFailure, TRANSFER_MIB, download::Head, object::ObjectUrl};

/// The upper bound of the first pause after the SDK has given up on a `SlowDown`; it doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The most pauses of one request; together they last about a minute.
const PAUSES: u32 = 8;
/// The most objects below one prefix; more are refused.
const MAX_LISTED: usize = 100_000;

impl Stage {
    /// Waits for the right to hold so many bytes in memory. A part that is larger than the whole bound travels alone.
    pub(super) async fn transfer(&self, bytes: u64) -> SemaphorePermit<'_> {
        let mib = bytes.div_ceil(1 << 20).clamp(1, TRANSFER_MIB) as u32;
        self.inner.transfers.acquire_many(mib).await.expect("the semaphore is never closed")
    }

    /// Sends a request, again and again while S3 says `SlowDown`. The SDK's own tries last seconds, and end altogether when
    /// many requests fail; to give up then would throw away all parts that have arrived. A request keeps its place while it
    /// pauses, so that the whole worker slows down.
    pub(super) async fn ask<T, E, F>(&self, request: impl Fn() -> F) -> F::Output
    where
        E: ProvideErrorMetadata,
        F: Future<Output = Result<T, SdkError<E, HttpResponse>>>,
    {
        let _permit = self.inner.requests.acquire().await.expect("the semaphore is never closed");
        let mut pauses = 0;
        loop {
            match request().await {
                Err(error) if pauses < PAUSES && is_throttled(&error) => {}
                answer => return answer,
            }
            let percent = 50 + getrandom::u32().unwrap_or_default() % 50;
            tokio::time::sleep(FIRST_PAUSE * (1 << pauses) * percent / 100).await;
            pauses += 1;
        }
    }

    /// The objects below a prefix, in the order of their keys.
    pub(super) async fn list(&self, url: &str) -> Result<Vec<ObjectUrl>, StageFailure> {
        Ok(self.list_with_heads(url).await?.into_iter().map(|(object, _)| object).collect())
    }

    /// Like `list`, with size and ETag where the list has both.
    pub(super) async fn list_with_heads(&self, url: &str) -> Result<Vec<(ObjectUrl, Option<Head>)>, StageFailure> {
        let ObjectUrl { bucket, key } = ObjectUrl::parse(url)?;
        let mut request = self.client().await.list_objects_v2().bucket(&bucket).prefix(key);
        let mut objects = Vec::new();
        while objects.len() < MAX_LISTED {
            let page =
                self.ask(|| request.clone().send()).await.map_err(|error| StageFailure::of_request(url, &error))?;
            objects.extend(page.contents.into_iter().flatten().filter_map(|object| {
                let size = object.size.and_then(|size| u64::try_from(size).ok());
                let head = size.zip(object.e_tag).map(|(size, etag)| Head { size, etag, checksum: None });
                Some((ObjectUrl { bucket: bucket.clone(), key: object.key? }, head))
            }));
            let Some(token) = page.next_continuation_token else { return Ok(objects) };
            request = request.continuation_token(token);
        }
        Err(StageFailure::permanent(url, format!("more than {MAX_LISTED} objects; use a longer prefix")))
    }

    /// Deletes objects of the grid's own.
    pub(super) async fn delete(&self, objects: Vec<ObjectUrl>) -> Result<(), StageFailure> {
        let delete = |object: ObjectUrl| async move {
            let request = self.own_client().await.delete_object().bucket(&object.bucket).key(&object.key);
            let deleted = self.ask(|| request.clone().send()).await;
            deleted.map(drop).map_err(|error| StageFailure::of_request(&object.to_string(), &error))
        };
        stream::iter(objects).map(delete).buffer_unordered(MAX_REQUESTS).try_collect().await
    }
}

fn is_throttled<E: ProvideErrorMetadata>(error: &SdkError<E, HttpResponse>) -> bool {
    match error.raw_response().map(|response| response.status().as_u16()) {
        Some(429) => true,
        // The answer to a HEAD has no body, and so no code.
        Some(503) => error.code().is_none_or(|code| code == "SlowDown"),
        _ => false,
    }
}
