//! The expiry of results and of failed attempts' files below the grid's prefix (`docs/design/results.md`).

use std::{sync::Arc, time::Duration};

use proto::results::{FAILED, PUBLISHED};
use scheduler::State;
use tokio::time::sleep;

use crate::{
    api,
    archives::age,
    bucket::{Bucket, BucketError, ListedObject},
    cluster::member::{Member, Running},
};

const DAY: Duration = Duration::from_secs(86_400);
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
        for (area, lifetime) in [(FAILED, DAY), (PUBLISHED, DAY * member.config.result_days)] {
            if let Err(trouble) = sweep(&running, &member.bucket, area, lifetime).await {
                tracing::warn!(%trouble, area, "can't delete expired results; trying again in an hour");
            }
        }
        sleep(SWEEP_INTERVAL).await;
    }
}

async fn sweep(
    running: &Running,
    bucket: &Bucket,
    area: &str,
    lifetime: Duration,
) -> Result<(), BucketError> {
    let expired = |mut objects: Vec<ListedObject>| async move {
        let Ok(state) = running.core.inbox().ask_state().await else {
            return Vec::new();
        };
        objects.retain(|one| {
            is_expired(
                &state,
                running.cluster_id(),
                area,
                &one.name,
                age(one.written) > lifetime,
            )
        });
        objects
    };
    let mut token = None;
    loop {
        let (objects, next) = bucket.page_below(area, token).await?;
        let objects = expired(objects).await;
        if !objects.is_empty() {
            // A new or deposed leader may lack jobs. Once its own entry is committed, it has all earlier ones.
            if api::mark(running).await.is_none() || !running.leadership().borrow().leading {
                return Ok(());
            }
            bucket.delete_below(area, expired(objects).await).await?;
        }
        if next.is_none() {
            return Ok(());
        }
        token = next;
    }
}

/// Whether the object `OWNER/CLUSTER/JOB/...` is to be deleted. An object with another name is not the grid's.
fn is_expired(state: &State, cluster_id: &str, area: &str, name: &str, is_old: bool) -> bool {
    let [owner, cluster, job, _] = name.splitn(4, '/').collect::<Vec<_>>()[..] else {
        return false;
    };
    let (Ok(job), Ok(())) = (job.parse(), hex::decode_to_slice(owner, &mut [0; 16])) else {
        return false;
    };
    // Nobody can fetch or clean the results of a removed job, and they would fill its owner's quota.
    (cluster == cluster_id && state.was_removed(job))
        || (is_old && (area == FAILED || state.whose(job).is_none()))
}
