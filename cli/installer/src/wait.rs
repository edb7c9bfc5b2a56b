//! Waiting for machines and for the cluster, with the reason for each delay.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, SystemTime},
};

use cli_base::{failure::Failure, grammar::duration};
use proto::v1::ListPoolsRequest;
use tokio::time::{Instant, sleep};

use super::{
    connection::{Connection, healthy_voters},
    console::ProgressStep,
    groups::Groups,
    restrictions::Restriction,
    settings::COORDINATORS,
    terraform::Outputs,
};

/// The default limit of each wait; a first boot takes about five minutes.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The interval between two looks at the grid.
pub const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between two looks at Auto Scaling's activities.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs `work`, and meanwhile prints each new reason why a coordinator's instance can't be launched.
pub async fn reporting_launches<T>(
    groups: &Groups,
    step: &ProgressStep,
    work: impl Future<Output = T>,
) -> T {
    tokio::select! {
        result = work => result,
        never = report_launches(groups, step) => match never {},
    }
}

async fn report_launches(groups: &Groups, step: &ProgressStep) -> Infallible {
    let since = SystemTime::now();
    let mut reported = BTreeMap::new();
    loop {
        sleep(ACTIVITY_INTERVAL).await;
        for coordinator in COORDINATORS {
            if let Some(reason) = groups.launch_failure(coordinator, since).await
                && reported.insert(coordinator, reason.clone()).as_ref() != Some(&reason)
            {
                step.say(&format!(
                    "AWS can't launch {coordinator}, and will try again: {reason}"
                ));
                if let Some(restriction) = Restriction::find(&reason) {
                    step.say(&format!("hint: {}", restriction.advice));
                }
            }
        }
    }
}

/// Waits until all coordinators vote, and the grid knows all its pools. Gives up early if AWS has refused a launch after
/// `since`, for a reason that waiting doesn't cure.
pub async fn until_ready(
    connection: &Connection,
    groups: &Groups,
    outputs: &Outputs,
    step: &ProgressStep,
    since: SystemTime,
    timeout: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        let progress = match readiness(connection, groups, outputs, since).await {
            Ok(Readiness::Ready) => return Ok(()),
            Ok(Readiness::Waiting(progress)) => progress,
            Ok(Readiness::Refused(reason)) => {
                return Err(with_advice(Failure::local(reason), outputs));
            }
            // Waiting doesn't grant an AWS permission.
            Err(failure @ Failure::Local(_)) if failure.exit_code() == 4 => return Err(failure),
            Err(failure) => format!("no answer yet, which is normal while they boot ({failure})"),
        };
        if Instant::now() >= deadline {
            let message = format!(
                "the coordinators aren't ready after {}: {progress}",
                duration::short(timeout)
            );
            return Err(with_advice(Failure::timed_out(message), outputs));
        }
        step.show(&progress);
        sleep(POLL_INTERVAL).await;
    }
}

fn with_advice(failure: Failure, outputs: &Outputs) -> Failure {
    match Restriction::find(&failure.to_string()) {
        Some(restriction) => failure.hint(format!(
            "{}, and run this command again",
            restriction.advice
        )),
        None => failure.hint(boot_hint(outputs)),
    }
}

/// Where to look when a coordinator doesn't come up.
pub fn boot_hint(outputs: &Outputs) -> String {
    let allow = if outputs.public_endpoint.is_some() {
        "check that `--allow` includes your public address; "
    } else {
        ""
    };
    format!(
        "{allow}`millgrid aws status` lists the instances, and `aws ec2 get-console-output --latest --instance-id ID` \
         shows how one boots; run this command again to keep waiting"
    )
}

enum Readiness {
    Ready,
    Waiting(String),
    Refused(String),
}

async fn readiness(
    connection: &Connection,
    groups: &Groups,
    outputs: &Outputs,
    since: SystemTime,
) -> Result<Readiness, Failure> {
    let found = groups.describe([]).await?;
    let is_launched = |name: &str| {
        found
            .get(name)
            .is_some_and(|group| group.instances.iter().any(|one| one.in_service))
    };
    if let Some(name) = connection
        .coordinators
        .iter()
        .find(|name| !is_launched(name))
    {
        let Some(reason) = groups.launch_failure(name, SystemTime::UNIX_EPOCH).await else {
            return Ok(Readiness::Waiting(format!("{name} isn't launched yet")));
        };
        let is_final = Restriction::find(&reason)
            .is_some_and(|restriction| restriction.needs_action)
            && groups.launch_failure(name, since).await.is_some();
        let reason = format!("AWS can't launch {name}: {reason}");
        return Ok(if is_final {
            Readiness::Refused(reason)
        } else {
            Readiness::Waiting(reason)
        });
    }
    let voters = healthy_voters(&connection.invite_missing().await?).len();
    let all = connection.coordinators.len();
    if voters < all {
        return Ok(Readiness::Waiting(format!(
            "{voters} of {all} coordinators are voters"
        )));
    }
    let known = connection
        .grid()
        .await?
        .workers()
        .pools(ListPoolsRequest {})
        .await?
        .pools;
    Ok(
        match outputs
            .pool_groups
            .keys()
            .find(|name| !known.iter().any(|pool| pool.name == **name))
        {
            Some(name) => Readiness::Waiting(format!(
                "the coordinators haven't read the pool `{name}` yet"
            )),
            None => Readiness::Ready,
        },
    )
}
