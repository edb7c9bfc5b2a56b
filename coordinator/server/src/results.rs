//! The expiry of results, their provenance and failed attempts' files below the grid's prefix (`docs/design/results.md`).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use proto::results::{FAILED, PROVENANCE, PUBLISHED};
use scheduler::State;
use tokio::time::sleep;

use crate::{
    api,
    archives::age,
    bucket::{Bucket, BucketError, ListedObject},
    cluster::{
        member::{Member, Running},
        prefix_lock::Claim,
    },
};

const DAY: Duration = Duration::from_secs(86_400);
/// The interval between checks of the leadership.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between sweeps while no job is removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);
/// The pause after a sweep is this many times as long as the sweep, so that many removals don't mean constant listing.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_secs(60);

/// Sweeps while this coordinator leads: at intervals, and after jobs have been removed.
pub async fn expire(member: Arc<Member>) {
    let Some(running) = member
        .wait_until_running()
        .await
        .filter(|_| member.bucket.is_set())
    else {
        return;
    };

    let mut swept_removals = None;
    let mut swept_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        if !running.leadership().borrow().leading {
            continue;
        }

        let count = |state: State| state.removed_jobs();
        let Ok(removals) = running.core.inbox().ask_state().await.map(count) else {
            return;
        };
        if swept_removals == Some(removals) && swept_at.elapsed() < SWEEP_INTERVAL {
            continue;
        }

        swept_removals = Some(removals);
        swept_at = Instant::now();
        sweep_all(&running, &member).await;

        let pause = swept_at.elapsed() * PAUSE_FACTOR;
        sleep(pause.clamp(MIN_PAUSE, SWEEP_INTERVAL)).await;
    }
}

async fn sweep_all(running: &Running, member: &Member) {
    let mut clusters = vec![running.cluster_id().to_owned()];
    match Claim::read_former_clusters(&member.bucket).await {
        Ok(former) => clusters.extend(former),
        Err(trouble) => {
            tracing::warn!(%trouble, "can't tell which results are from before a restore")
        }
    }

    let result_lifetime = DAY * member.config.result_days;
    let areas = [
        (FAILED, DAY),
        (PUBLISHED, result_lifetime),
        (PROVENANCE, result_lifetime),
    ];
    for (area, lifetime) in areas {
        if let Err(trouble) = sweep(running, &member.bucket, &clusters, area, lifetime).await {
            tracing::warn!(%trouble, area, "can't delete expired results; trying again within an hour");
        }
    }
}

async fn sweep(
    running: &Running,
    bucket: &Bucket,
    clusters: &[String],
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
                clusters,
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

/// Whether an object is to be deleted. `clusters` are this one and those from which it was restored.
fn is_expired(state: &State, clusters: &[String], area: &str, name: &str, is_old: bool) -> bool {
    let Some((cluster, job)) = cluster_and_job(area, name) else {
        return false;
    };
    let is_own = cluster.is_none_or(|cluster| clusters.iter().any(|own| own == cluster));

    // Nobody can fetch or clean the results of a removed job, and they would fill its owner's quota.
    (is_own && state.was_removed(job)) || (is_old && (area == FAILED || state.whose(job).is_none()))
}

/// Parses `OWNER/CLUSTER/JOB/...`, or `JOB/HASH` for a provenance record. An object with another name is not the grid's.
fn cluster_and_job<'a>(area: &str, name: &'a str) -> Option<(Option<&'a str>, u64)> {
    if area == PROVENANCE {
        let (job, _) = name.split_once('/')?;
        return Some((None, job.parse().ok()?));
    }

    let [owner, cluster, job, _] = name.splitn(4, '/').collect::<Vec<_>>()[..] else {
        return None;
    };
    hex::decode_to_slice(owner, &mut [0; 16]).ok()?;
    Some((Some(cluster), job.parse().ok()?))
}
