//! The fleet of pools with Auto Scaling groups: what coordinators call as their `fleet_command` (`docs/operate/autoscaling.md`).
//!
//! `start` launches one instance by the group's own template and names it; asked again for the same machine, AWS names the same
//! instance. `stop` ends an instance and lowers the group's desired capacity by it, so that it isn't replaced. `list` names what
//! the group has. `publish` sends the metrics of a pool in metrics mode, whose group grows by a scaling policy instead.

use std::{env, time::Duration};

use anyhow::{Context, anyhow, bail};
use aws_sdk_autoscaling::{
    Client,
    error::{ProvideErrorMetadata, SdkError},
    types::{AutoScalingGroup, LifecycleState, RetryStrategy, ScalingActivityStatusCode},
};
use backon::{ConstantBuilder, Retryable};
use sha2::{Digest, Sha256};

use crate::{aws, metrics};

/// The overall timeout. Coordinators kill the command after a minute, so it must report its error before that.
const PATIENCE: Duration = Duration::from_secs(50);
/// The timeout of one try of a call; a launch returns only once EC2 has placed the instance.
const LAUNCH: Duration = Duration::from_secs(30);
/// The polling interval for a launch that is under way.
const AGAIN: Duration = Duration::from_secs(2);
/// The length of a launch's idempotency token; AWS allows 64 characters.
const TOKEN: usize = 40;

/// Arguments of fleet.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The action
    verb: Verb,
    /// The pool's name
    pool: String,
    /// The machine's name; not used by `list` and `publish`
    machine: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Verb {
    Start,
    Stop,
    List,
    Publish,
}

/// Does what a coordinator asks for, and prints `worker ID` for each instance that is meant.
pub async fn run(args: Options) -> anyhow::Result<()> {
    let said = |name: &str| env::var(format!("MILLGRID_{name}")).ok().filter(|value| !value.is_empty());
    let group = said("MACHINE_GROUP");
    let group = group.with_context(|| format!("pool `{}` has no group; name it with `pool set --group`", args.pool))?;
    let config = aws::patient_config(LAUNCH).await;
    let client = Client::new(&config);
    let work = async {
        match args.verb {
            Verb::List => list(&client, &group).await,
            Verb::Publish => {
                metrics::publish(config, &group).await?;
                match failed_launch(&client, &group).await {
                    Some(why) => bail!("group `{group}`: {why}"),
                    None => Ok(Vec::new()),
                }
            }
            Verb::Stop => match said("MACHINE_WORKER") {
                Some(instance) => stop(&client, &instance).await.map(|()| Vec::new()),
                // No instance id was recorded. If an instance was launched, `list` shows it and it is stopped by its
                // id.
                None => Ok(Vec::new()),
            },
            Verb::Start => {
                let machine = args.machine.context("`start` needs the name of a machine")?;
                let grid = said("CLUSTER_ID").unwrap_or_default();
                start(&client, &group, &format!("{grid} {machine}")).await.map(|instance| vec![instance])
            }
        }
    };
    let instances = tokio::time::timeout(PATIENCE, work).await;
    let instances = instances.map_err(|_| anyhow!("AWS hasn't answered within {} s", PATIENCE.as_secs()))??;
    instances.iter().for_each(|instance| println!("worker {instance}"));
    Ok(())
}

async fn describe(client: &Client, group: &str) -> anyhow::Result<AutoScalingGroup> {
    let answer = client.describe_auto_scaling_groups().auto_scaling_group_names(group).send().await;
    let found = answer.map_err(|error| why(&error))?.auto_scaling_groups.unwrap_or_default();
    found.into_iter().next().with_context(|| format!("there is no Auto Scaling group `{group}` in this region"))
}

async fn list(client: &Client, group: &str) -> anyhow::Result<Vec<String>> {
    let instances = describe(client, group).await?.instances.unwrap_or_default().into_iter();
    let stays = |state: &LifecycleState| {
        let name = state.as_str();
        !["Terminat", "Detach", "Warmed"].iter().any(|going| name.starts_with(going))
    };
    let there = instances.filter(|instance| instance.lifecycle_state.as_ref().is_none_or(stays));
    Ok(there.filter_map(|instance| instance.instance_id).collect())
}

/// The reason why a group lacks instances that its scaling policy has asked for. AWS says so only in the group's activities,
/// newest first. The metrics are published by now, so a call that fails here is no error.
async fn failed_launch(client: &Client, group: &str) -> Option<String> {
    let described = describe(client, group).await.ok()?;
    if usize::try_from(described.desired_capacity?).ok()? <= described.instances().len() {
        return None;
    }
    let newest = client.describe_scaling_activities().auto_scaling_group_name(group).max_records(1);
    let activity = newest.send().await.ok()?.activities?.into_iter().next()?;
    let has_failed =
        matches!(activity.status_code?, ScalingActivityStatusCode::Failed | ScalingActivityStatusCode::Cancelled);
    activity.status_message.filter(|_| has_failed)
}

/// Launches one instance, in the first zone that has one.
async fn start(client: &Client, group: &str, machine: &str) -> anyhow::Result<String> {
    let mut zones = describe(client, group).await?.availability_zones.unwrap_or_default();
    zones.sort();
    let mut refused = Vec::new();
    for zone in in_turn(&zones, machine) {
        let launch = client.launch_instances().auto_scaling_group_name(group).requested_capacity(1);
        let launch = launch.client_token(token(machine, zone)).availability_zones(zone);
        let launch = launch.retry_strategy(RetryStrategy::None);
        // A previous leader's launch with the same token may be under way; its result is awaited and used.
        let send = || launch.clone().send();
        let answer = send.retry(ConstantBuilder::default().with_delay(AGAIN).with_max_times(usize::MAX));
        let is_under_way = |error: &SdkError<_>| error.code() == Some("IdempotentCallInProgress");
        let answer = answer.when(is_under_way).await.map_err(|error| why(&error))?;
        let launched = answer.instances.unwrap_or_default().into_iter().filter_map(|some| some.instance_ids).flatten();
        if let Some(instance) = launched.into_iter().next() {
            return Ok(instance);
        }
        let error = answer.errors.unwrap_or_default().into_iter().next();
        let code = error.and_then(|error| error.error_code.or(error.error_message));
        refused.push(format!("{} in {zone}", code.as_deref().unwrap_or("no instance, and no reason")));
    }
    if refused.is_empty() {
        bail!("group `{group}` has no zones");
    }
    bail!("group `{group}`: {}", refused.join(", "))
}

async fn stop(client: &Client, instance: &str) -> anyhow::Result<()> {
    let terminate = client.terminate_instance_in_auto_scaling_group().instance_id(instance);
    match terminate.should_decrement_desired_capacity(true).send().await {
        Ok(_) => Ok(()),
        Err(error) if is_gone(error.code(), error.message()) => Ok(()),
        Err(error) => Err(why(&error)),
    }
}

/// Whether the instance is in no group. Only the message tells: AWS has one code for all invalid requests.
fn is_gone(code: Option<&str>, message: Option<&str>) -> bool {
    code == Some("ValidationError") && message.is_some_and(|message| message.to_lowercase().contains("not found"))
}

/// All zones, beginning with one that depends on the machine: so they fill evenly.
fn in_turn<'z>(zones: &'z [String], machine: &str) -> impl Iterator<Item = &'z str> {
    let first = usize::from(Sha256::digest(machine)[0]) % zones.len().max(1);
    zones[first.min(zones.len())..].iter().chain(&zones[..first.min(zones.len())]).map(String::as_str)
}

fn token(machine: &str, zone: &str) -> String {
    let hash = Sha256::digest(format!("{machine} {zone}"));
    hex::encode(hash)[..TOKEN].to_owned()
}

fn why(error: &SdkError<impl ProvideErrorMetadata + std::error::Error + 'static>) -> anyhow::Error {
    anyhow!("{}", aws::why(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_one_token_for_each_zone_and_zones_take_turns() {
        let zones = ["a", "b", "c"].map(str::to_owned);
        let firsts: std::collections::BTreeSet<&str> =
            (0..20).filter_map(|number| in_turn(&zones, &format!("cpu-{number}")).next()).collect();
        assert_eq!(firsts.len(), 3);
        let mut all: Vec<&str> = in_turn(&zones, "cpu-1").collect();
        all.sort_unstable();
        assert_eq!(all, ["a", "b", "c"]);
        assert_eq!(in_turn(&[], "cpu-1").count(), 0);
        assert_eq!(token("cpu-1", "a"), token("cpu-1", "a"));
        assert!(token("cpu-1", "a") != token("cpu-1", "b") && token("cpu-1", "a").len() == TOKEN);
    }

    #[test]
    fn an_instance_that_no_group_has_is_stopped() {
        let message = "Instance Id not found - No managed instance found for instance ID: i-1";
        assert!(is_gone(Some("ValidationError"), Some(message)));
        assert!(!is_gone(Some("ValidationError"), Some("it would violate the group's min size constraint")));
        assert!(!is_gone(Some("Throttling"), Some("not found")));
    }
}
