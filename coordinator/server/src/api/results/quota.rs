//! `GetResultQuota`: an owner's bytes below the grid's prefix, counted from S3's own listings.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use proto::{
    internal::{call_request, call_response},
    results::{FAILED, PUBLISHED, owner_prefix},
    v1::{GetCallerRequest, GetResultQuotaRequest, ResultQuota},
};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use crate::{
    api::{Frontend, status},
    bucket::{Bucket, BucketError},
};

/// A count that takes longer goes on in the background, and the caller gets the one before.
const COUNT_WAIT: Duration = Duration::from_secs(2);
/// A count is reused for this many times as long as it took, so that many files don't mean constant listing.
const REUSE_FACTOR: u32 = 20;
const MAX_REUSE: Duration = Duration::from_secs(600);
const MAX_OWNERS: usize = 4_096;

/// The last count of each owner.
#[derive(Default)]
pub(in crate::api) struct UsageCache(Mutex<HashMap<String, Arc<Usage>>>);

#[derive(Default)]
struct Usage {
    /// The time until which the count is reused. Its lock is held while S3 is listed.
    fresh_until: Arc<tokio::sync::Mutex<Option<Instant>>>,
    published_bytes: AtomicU64,
    failed_bytes: AtomicU64,
}

impl UsageCache {
    pub(super) fn forget(&self, owner: &str) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(owner);
    }

    fn of(&self, owner: &str) -> Arc<Usage> {
        let mut owners = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if owners.len() > MAX_OWNERS {
            owners.clear();
        }
        Arc::clone(owners.entry(owner.to_owned()).or_default())
    }
}

impl Frontend {
    pub(in crate::api) async fn result_quota(
        &self,
        request: Request<GetResultQuotaRequest>,
    ) -> Result<Response<ResultQuota>, Status> {
        let answer = self
            .unary(
                request.extensions(),
                call_request::Request::GetCaller(GetCallerRequest {}),
            )
            .await?;
        let call_response::Response::Caller(caller) = answer else {
            return Err(status::internal("an answer of another kind"));
        };
        let usage = self.result_usage.of(&caller.name);
        let _ = timeout(COUNT_WAIT, self.recount(caller.name, Arc::clone(&usage))).await;
        Ok(Response::new(ResultQuota {
            used_bytes: usage.published_bytes.load(Ordering::Relaxed),
            failed_bytes: usage.failed_bytes.load(Ordering::Relaxed),
            limit_bytes: self.member.config.result_quota_gib.saturating_mul(1 << 30),
            keep_days: self.member.config.result_days,
        }))
    }

    /// Counts again if that is due. After an error the last count stays: an outage of S3 must not fail tasks.
    async fn recount(&self, owner: String, usage: Arc<Usage>) {
        let mut fresh_until = Arc::clone(&usage.fresh_until).lock_owned().await;
        let member = Arc::clone(&self.member);
        let start = Instant::now();
        if fresh_until.is_some_and(|until| start < until) || !member.bucket.is_set() {
            return;
        }
        let counting = tokio::spawn(async move {
            for (area, total) in [
                (PUBLISHED, &usage.published_bytes),
                (FAILED, &usage.failed_bytes),
            ] {
                match bytes_below(&member.bucket, &owner_prefix(area, &owner)).await {
                    Ok(bytes) => total.store(bytes, Ordering::Relaxed),
                    Err(trouble) => {
                        tracing::warn!(%trouble, owner, "can't count an owner's results")
                    }
                }
            }
            *fresh_until = Some(Instant::now() + MAX_REUSE.min(start.elapsed() * REUSE_FACTOR));
        });
        let _ = counting.await;
    }
}

async fn bytes_below(bucket: &Bucket, folder: &str) -> Result<u64, BucketError> {
    let mut bytes = 0;
    let mut token = None;
    loop {
        let (objects, next) = bucket.page_below(folder, token).await?;
        bytes += objects.iter().map(|object| object.size).sum::<u64>();
        if next.is_none() {
            return Ok(bytes);
        }
        token = next;
    }
}
