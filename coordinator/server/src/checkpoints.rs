//! Deletes the checkpoints that no attempt can ask for any more: those of jobs that were removed or have moved to the history.
//!
//! Both changes are permanent, so an old state or a deposed leader deletes nothing that is needed. Workers delete the
//! checkpoints of tasks that succeed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{
    bucket::{Bucket, BucketError},
    cluster::{
        member::{Member, Running},
        prefix_lock::Claim,
    },
};

/// Interval between checks of the state.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between sweeps while no job leaves the state: a lost attempt may have saved since the last sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);
/// The pause after a failed sweep.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Sweeps while this coordinator leads, whenever jobs have left the state.
pub async fn collect(member: Arc<Member>) {
    let Some(running) = member
        .wait_until_running()
        .await
        .filter(|_| member.bucket.is_set())
    else {
        return;
    };
    let mut swept = 0;
    let mut since = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        if !running.leadership().borrow().leading {
            continue;
        }
        let count = |state: scheduler::State| state.moved_jobs() + state.removed_jobs();
        let Ok(left) = running.core.inbox().ask_state().await.map(count) else {
            return;
        };
        if left == swept && since.elapsed() < SWEEP_INTERVAL {
            continue;
        }
        match sweep(&running, &member.bucket).await {
            Ok(()) => (swept, since) = (left, Instant::now()),
            Err(trouble) => {
                tracing::warn!(%trouble, "the checkpoints of jobs that are gone can't be deleted yet");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn sweep(running: &Running, bucket: &Bucket) -> Result<(), BucketError> {
    sweep_cluster(running, bucket, running.cluster_id()).await?;
    for cluster_id in Claim::read_former_clusters(bucket).await? {
        sweep_cluster(running, bucket, &cluster_id).await?;
    }
    Ok(())
}

async fn sweep_cluster(
    running: &Running,
    bucket: &Bucket,
    cluster_id: &str,
) -> Result<(), BucketError> {
    let folder = format!("checkpoints/{cluster_id}/");
    let mut token = None;
    loop {
        let (mut objects, next) = bucket.page_below(&folder, token).await?;
        let Ok(state) = running.core.inbox().ask_state().await else {
            return Ok(());
        };
        let job_of = |name: &str| name.split_once('/')?.0.parse().ok();
        objects.retain(|object| {
            job_of(&object.name)
                .is_some_and(|job| state.gone(job).is_some() || state.was_removed(job))
        });
        drop(state);
        bucket.delete_below(&folder, objects).await?;
        if next.is_none() {
            return Ok(());
        }
        token = next;
        // Many checkpoints make a sweep longer, not its requests more frequent.
        sleep(CHECK_INTERVAL).await;
    }
}
