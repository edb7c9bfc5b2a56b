//! Waiting for machines and for the cluster, with the reason for each delay.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, SystemTime},
};

use proto::v1::ListPoolsRequest;
use tokio::time::{Instant, sleep};

use super::{
    COORDINATORS,
    connection::{Connection, healthy_voters},
    console::Step,
    groups::Groups,
    terraform::Outputs,
};
use crate::{failure::Failure, grammar::duration};

/// The default limit of each wait; a first boot takes about five minutes.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The interval between two looks at the grid.
pub const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between two looks at Auto Scaling's activities.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs `work`, and meanwhile prints each new reason why a coordinator's instance can't be launched.
pub async fn reporting_launches<T>(groups: &Groups, step: &Step, work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        never = report_launches(groups, step) => match never {},
    }
}

async fn report_launches(groups: &Groups, step: &Step) -> Infallible {
    let (since, mut reported) = (SystemTime::now(), BTreeMap::new());
    loop {
        sleep(ACTIVITY_INTERVAL).await;
        for coordinator in COORDINATORS {
            if let Some(reason) = groups.launch_failure(coordinator, since).await
                && reported.insert(coordinator, reason.clone()).as_ref() != Some(&reason)
            {
                step.say(&format!("AWS can't launch {coordinator}, and will try again: {reason}"));
            }
        }
    }
}

/// Waits until three coordinators vote, and the grid knows all its pools.
pub async fn until_ready(
    connection: &Connection,
    groups: &Groups,
    outputs: &Outputs,
    step: &Step,
    timeout: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        let progress = match missing(connection, groups, outputs).await {
            Ok(None) => return Ok(()),
            Ok(Some(progress)) => progress,
            // Waiting doesn't grant an AWS permission.
            Err(failure @ Failure::Local(_)) if failure.exit_code() == 4 => return Err(failure),
            Err(failure) => format!("no answer yet, which is normal while they boot ({failure})"),
        };
        if Instant::now() >= deadline {
            let message = format!("the coordinators aren't ready after {}: {progress}", duration::short(timeout));
            return Err(Failure::timed_out(message).hint(boot_hint(outputs)));
        }
        step.show(&progress);
        sleep(POLL_INTERVAL).await;
    }
}

/// Where to look when a coordinator doesn't come up.
pub fn boot_hint(outputs: &Outputs) -> String {
    let allow =
        if outputs.public_endpoint.is_some() { "check that `--allow` includes your public address; " } else { "" };
    format!(
        "{allow}`millgrid aws status` lists the instances, and `aws ec2 get-console-output --latest --instance-id ID` \
         shows how one boots; run this command again to keep waiting"
    )
}

/// What the grid still lacks, if anything.
async fn missing(connection: &Connection, groups: &Groups, outputs: &Outputs) -> Result<Option<String>, Failure> {
    let all = COORDINATORS.len();
    let launched =
        groups.describe([]).await?.values().filter(|group| group.instances.iter().any(|one| one.in_service)).count();
    if launched < all {
        return Ok(Some(format!("{launched} of {all} coordinators are launched")));
    }
    let voters = healthy_voters(&connection.status().await?).len();
    if voters < all {
        return Ok(Some(format!("{voters} of {all} coordinators are voters")));
    }
    let known = connection.grid().await?.workers().pools(ListPoolsRequest {}).await?.pools;
    let unknown = outputs.pool_groups.keys().find(|name| !known.iter().any(|pool| pool.name == **name));
    Ok(unknown.map(|name| format!("the coordinators haven't read the pool `{name}` yet")))
}
