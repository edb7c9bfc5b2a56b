//! Calls to Auto Scaling with the user's own credentials, for groups that are named in full.

use aws_sdk_autoscaling::{
    Client,
    types::{Activity, AutoScalingGroup, Filter, Instance, LifecycleState, RetryStrategy},
};
use cli_base::failure::{Failure, aws::failed};

use crate::account::Account;

const DESCRIBE: &str = "autoscaling:DescribeAutoScalingGroups";
const TERMINATE: &str = "autoscaling:TerminateInstanceInAutoScalingGroup";
/// The number of a group's activities that are read.
const MAX_ACTIVITIES: i32 = 20;

/// A client of Auto Scaling.
pub struct Scaling(Client);

/// A call of `LaunchInstances`.
pub struct Launch<'a> {
    /// The group's name.
    pub group: &'a str,
    /// The availability zone.
    pub zone: &'a str,
    /// The number of instances.
    pub count: i32,
    /// The idempotency token.
    pub token: &'a str,
}

/// The answer to a [`Launch`].
pub struct Launched {
    /// The instances' IDs, sorted.
    pub instances: Vec<String>,
    /// The reasons why they are fewer than requested.
    pub refusals: Vec<String>,
}

/// What a group does about an instance that is terminated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Successor {
    /// It launches another.
    Launched,
    /// It lowers its desired capacity.
    None,
}

impl Scaling {
    /// Makes no call yet.
    pub fn new(account: &Account) -> Self {
        Self(Client::new(&account.config))
    }

    /// A group that must exist.
    pub async fn group(&self, name: &str) -> Result<AutoScalingGroup, Failure> {
        let call = self
            .0
            .describe_auto_scaling_groups()
            .auto_scaling_group_names(name);
        let found = call
            .send()
            .await
            .map_err(|error| failed(DESCRIBE, &error))?;
        let group = found.auto_scaling_groups().first().cloned();
        group.ok_or_else(|| Failure::not_found(format!("there is no Auto Scaling group {name}")))
    }

    /// The sorted names of a grid's groups.
    pub async fn names(&self, grid: &str) -> Result<Vec<String>, Failure> {
        let tag = Filter::builder()
            .name("tag:millgrid:grid")
            .values(grid)
            .build();
        let call = self.0.describe_auto_scaling_groups().filters(tag);
        let found = call.into_paginator().items().send().try_collect().await;

        let mut names: Vec<String> = found
            .map_err(|error| failed(DESCRIBE, &error))?
            .into_iter()
            .filter_map(|group| group.auto_scaling_group_name)
            .collect();
        names.sort();
        Ok(names)
    }

    /// A group's last activities, newest first.
    pub async fn activities(&self, group: &str) -> Result<Vec<Activity>, Failure> {
        let call = self
            .0
            .describe_scaling_activities()
            .auto_scaling_group_name(group)
            .max_records(MAX_ACTIVITIES);
        let found = call
            .send()
            .await
            .map_err(|error| failed("autoscaling:DescribeScalingActivities", &error))?;
        Ok(found.activities.unwrap_or_default())
    }

    /// The longest time for which a hook of the group holds a terminating instance, in seconds.
    pub async fn hook_timeout_s(&self, group: &str) -> Result<u64, Failure> {
        let call = self
            .0
            .describe_lifecycle_hooks()
            .auto_scaling_group_name(group);
        let found = call
            .send()
            .await
            .map_err(|error| failed("autoscaling:DescribeLifecycleHooks", &error))?;

        let longest = found
            .lifecycle_hooks()
            .iter()
            .filter(|hook| {
                let transition = hook.lifecycle_transition().unwrap_or_default();
                transition.ends_with("TERMINATING")
            })
            .filter_map(|hook| hook.heartbeat_timeout())
            .max();
        Ok(u64::from(longest.unwrap_or(0).unsigned_abs()))
    }

    /// Sets a group's desired capacity.
    pub async fn set_capacity(&self, group: &str, capacity: i32) -> Result<(), Failure> {
        let call = self
            .0
            .set_desired_capacity()
            .auto_scaling_group_name(group)
            .desired_capacity(capacity);
        call.send()
            .await
            .map(drop)
            .map_err(|error| failed("autoscaling:SetDesiredCapacity", &error))
    }

    /// Launches instances as `millgrid-machine fleet start` does.
    pub async fn launch(&self, launch: &Launch<'_>) -> Result<Launched, Failure> {
        let call = self
            .0
            .launch_instances()
            .auto_scaling_group_name(launch.group)
            .availability_zones(launch.zone)
            .requested_capacity(launch.count)
            .client_token(launch.token)
            .retry_strategy(RetryStrategy::None);
        let answer = call
            .send()
            .await
            .map_err(|error| failed("autoscaling:LaunchInstances", &error))?;

        let mut instances = Vec::new();
        for collection in answer.instances() {
            instances.extend_from_slice(collection.instance_ids());
        }
        instances.sort();

        let mut refusals = Vec::new();
        for error in answer.errors() {
            let code = error.error_code().unwrap_or("no reason");
            refusals.push(format!("{code} in {}", launch.zone));
        }
        Ok(Launched {
            instances,
            refusals,
        })
    }

    /// Terminates instances of a group with one call, as `millgrid-machine fleet stop` does.
    pub async fn terminate(
        &self,
        group: &str,
        instances: &[String],
        successor: Successor,
    ) -> Result<(), Failure> {
        let call = self
            .0
            .terminate_instance_in_auto_scaling_group()
            .should_decrement_desired_capacity(successor == Successor::None);
        let call = match instances {
            [only] => call.instance_id(only),
            _ => call
                .auto_scaling_group_name(group)
                .set_instance_ids(Some(instances.to_vec())),
        };
        call.send()
            .await
            .map(drop)
            .map_err(|error| failed(TERMINATE, &error))
    }
}

/// The IDs of a group's instances, in any state.
pub fn instance_ids(group: &AutoScalingGroup) -> Vec<&str> {
    let instances = group.instances().iter();
    instances.filter_map(Instance::instance_id).collect()
}

/// The instance with this ID, if the group lists it.
pub fn instance<'a>(group: &'a AutoScalingGroup, id: &str) -> Option<&'a Instance> {
    let mut instances = group.instances().iter();
    instances.find(|instance| instance.instance_id() == Some(id))
}

/// Whether the group lists an instance in this state.
pub fn is_in_state(group: &AutoScalingGroup, id: &str, state: &LifecycleState) -> bool {
    instance(group, id).and_then(Instance::lifecycle_state) == Some(state)
}

/// Whether the group has no instance, and wants none.
pub fn is_empty(group: &AutoScalingGroup) -> bool {
    group.instances().is_empty() && group.desired_capacity() == Some(0)
}
