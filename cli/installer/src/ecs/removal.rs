//! Removes pools whose machines are ECS tasks.

use std::{collections::BTreeSet, convert::Infallible};

use aws_sdk_ecs::Client;
use cli_base::failure::Failure;

use super::Tasks;
use crate::{
    account::Account,
    console::ProgressStep,
    terraform::{Plan, Terraform},
    wait::POLL_INTERVAL,
};

/// The tag in which a pool's security group names the pool's group.
const GROUP_TAG: &str = "millgrid:tasks";

/// Applies a plan, and meanwhile stops the tasks of the pools that it removes, which Terraform would wait for in vain.
/// Stopping them beforehand wouldn't do, because the coordinators replace them until their definition is gone.
pub async fn apply_stopping_tasks(
    terraform: &Terraform,
    plan: &Plan,
    account: &Account,
    step: &ProgressStep,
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

async fn keep_stopping(pools: &[Tasks<'_>], step: &ProgressStep) -> Infallible {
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
