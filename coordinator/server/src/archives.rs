//! The expiry of archives: the leader deletes those whose pin has left the state (`docs/design/shipping.md`).

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use coordinator_core::is_archive_pinned;
use proto::archives::PREFIX;
use tokio::time::sleep;

use crate::{
    api,
    bucket::{Bucket, BucketError},
    cluster::member::{Member, Running},
};

/// An archive that was written this recently is kept without a pin, which may be on its way into the log.
pub const GRACE: Duration = Duration::from_secs(3_600);
/// An upload that is unfinished for this long is aborted.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(2 * 86_400);
/// The interval between checks of the leadership.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);

/// Sweeps at intervals while this coordinator leads.
pub async fn expire(member: Arc<Member>) {
    let Some(running) = member
        .wait_until_running()
        .await
        .filter(|_| member.bucket.is_set())
    else {
        return;
    };
    loop {
        sleep(CHECK_INTERVAL).await;
        if !running.leadership().borrow().leading {
            continue;
        }
        if let Err(trouble) = sweep(&running, &member.bucket).await {
            tracing::warn!(%trouble, "can't delete expired archives; trying again in an hour");
        }
        sleep(SWEEP_INTERVAL).await;
    }
}

/// The time since `moment`; zero if S3's clock is ahead.
pub fn age(moment: SystemTime) -> Duration {
    moment.elapsed().unwrap_or_default()
}

async fn sweep(running: &Running, bucket: &Bucket) -> Result<(), BucketError> {
    let mut token = None;
    loop {
        let (objects, next) = bucket.page_below(PREFIX, token).await?;
        let keys = objects
            .into_iter()
            .map(|object| format!("{PREFIX}{}", object.name))
            .collect();
        let mut unused = unpinned(running, keys).await;
        if !unused.is_empty() {
            // A new or deposed leader may lack pins. Once its own entry is committed, it has all earlier ones.
            if api::mark(running).await.is_none() || !running.leadership().borrow().leading {
                return Ok(());
            }
            unused = unpinned(running, unused).await;
        }
        for key in unused {
            // An archive without a pin gets one only by a new upload, which also changes this time.
            match bucket.written(&key).await {
                Ok(written) if age(written) > GRACE => bucket.delete(&key).await?,
                Ok(_) | Err(BucketError::Absent) => {}
                Err(trouble) => return Err(trouble),
            }
        }
        token = next;
        if token.is_none() {
            break;
        }
    }
    for upload in bucket
        .uploads(PREFIX)
        .await?
        .iter()
        .filter(|upload| age(upload.started) > UPLOAD_LIFETIME)
    {
        bucket.abort_upload(&upload.key, &upload.id).await?;
    }
    Ok(())
}

async fn unpinned(running: &Running, mut keys: Vec<String>) -> Vec<String> {
    let Ok(state) = running.core.inbox().ask_state().await else {
        return Vec::new();
    };
    keys.retain(|key| !is_archive_pinned(&state, key));
    keys
}
