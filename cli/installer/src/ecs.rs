//! The pools whose machines are ECS tasks.

pub mod removal;

use aws_sdk_ecs::{Client, types::Task};
use cli_base::failure::{Failure, aws::failed};
use futures::{StreamExt, stream};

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

    /// The tasks that are starting or running.
    pub async fn describe(&self) -> Result<Vec<Task>, Failure> {
        let mut tasks = Vec::new();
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
            tasks.extend(found.tasks.unwrap_or_default());
        }
        Ok(tasks)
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
