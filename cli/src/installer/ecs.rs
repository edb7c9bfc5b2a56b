//! The pools whose machines are ECS tasks.

use std::{collections::BTreeSet, convert::Infallible};

use aws_sdk_ecs::{Client, types::Task};
use futures::{StreamExt, stream};

use super::{
    account::Account,
    console::Step,
    groups::{Group, Instance},
    terraform::{Plan, Terraform},
    wait::POLL_INTERVAL,
};
use crate::failure::{Failure, aws::failed};

/// The tag in which a pool's security group names the pool's group.
const GROUP_TAG: &str = "millgrid:tasks";
/// The most tasks that one call can describe.
const TASKS_PER_CALL: usize = 100;
/// ECS allows an account 20 stops a second.
const CONCURRENT_STOPS: usize = 4;

/// The tasks of one pool.
pub struct Tasks<'a> {
    client: &'a Client,
    cluster: &'a str,
    family: &'a str,
}

/// Applies a plan, and meanwhile stops the tasks of the pools that it removes, which Terraform would wait for in vain.
/// Stopping them beforehand wouldn't do, because the coordinators replace them until their definition is gone.
pub async fn apply_stopping_tasks(
    terraform: &Terraform,
    plan: &Plan,
    account: &Account,
    step: &Step,
) -> Result<(), Failure> {
    let client = Client::new(&account.config);
    let removed: Vec<Tasks<'_>> = plan
        .removed_tags(GROUP_TAG)
        .into_iter()
        .filter_map(|group| Tasks::of(&client, group))
        .collect();
    tokio::select! {
        applied = terraform.apply(plan, step) => applied,
        never = Box::pin(keep_stopping(&removed, step)) => match never {},
    }
}

async fn keep_stopping(pools: &[Tasks<'_>], step: &Step) -> Infallible {
    let mut warned = BTreeSet::new();
    loop {
        for tasks in pools {
            if let Err(failure) = tasks.stop_all().await
                && warned.insert(tasks.family)
            {
                step.say(&format!(
                    "warning: can't stop the ECS tasks of {} yet: {failure}",
                    tasks.family
                ));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl<'a> Tasks<'a> {
    /// `None` unless the group is `ecs:CLUSTER/FAMILY`.
    pub fn of(client: &'a Client, group: &'a str) -> Option<Self> {
        let (cluster, family) = group.strip_prefix("ecs:")?.split_once('/')?;
        Some(Self {
            client,
            cluster,
            family,
        })
    }

    /// The tasks that are starting or running, each with its definition's revision as its version.
    pub async fn describe(&self) -> Result<Group, Failure> {
        let mut instances = Vec::new();
        for arns in self.arns().await?.chunks(TASKS_PER_CALL) {
            let call = self
                .client
                .describe_tasks()
                .cluster(self.cluster)
                .set_tasks(Some(arns.to_vec()));
            let found = call
                .send()
                .await
                .map_err(|error| failed("ecs:DescribeTasks", &error))?;
            instances.extend(found.tasks().iter().filter_map(instance));
        }
        Ok(Group {
            desired: instances.len() as u32,
            instances,
        })
    }

    async fn stop_all(&self) -> Result<(), Failure> {
        let call = self
            .client
            .stop_task()
            .cluster(self.cluster)
            .reason("Its Millgrid pool was removed");
        let calls = stream::iter(self.arns().await?).map(|arn| call.clone().task(arn).send());
        let results: Vec<_> = calls.buffer_unordered(CONCURRENT_STOPS).collect().await;
        results
            .into_iter()
            .find_map(Result::err)
            .map_or(Ok(()), |error| Err(failed("ecs:StopTask", &error)))
    }

    async fn arns(&self) -> Result<Vec<String>, Failure> {
        let call = self
            .client
            .list_tasks()
            .cluster(self.cluster)
            .family(self.family);
        match call.into_paginator().items().send().try_collect().await {
            Err(error)
                if error
                    .as_service_error()
                    .is_some_and(|error| error.is_cluster_not_found_exception()) =>
            {
                Ok(Vec::new())
            }
            listed => listed.map_err(|error| failed("ecs:ListTasks", &error)),
        }
    }
}

fn instance(task: &Task) -> Option<Instance> {
    Some(Instance {
        id: task.task_arn()?.rsplit('/').next()?.to_owned(),
        in_service: task.last_status() == Some("RUNNING"),
        version: task.task_definition_arn()?.rsplit(':').next()?.to_owned(),
    })
}
