//! Commands and variables that differ between the nodes of a job.

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use proto::{
    gang::MAIN_ADDRESS,
    template,
    v1::{GrantedJob, JobSpec},
};
use worker_core::Task;

use crate::launch::{GrantError, Values};

/// The task's job, with the `node_overrides` of its rank applied.
pub fn job_of(task: &Task) -> Cow<'_, Arc<GrantedJob>> {
    if task
        .job
        .spec
        .as_ref()
        .is_none_or(|spec| spec.node_overrides.is_empty())
    {
        return Cow::Borrowed(&task.job);
    }
    let mut job = GrantedJob::clone(&task.job);
    let spec = job.spec.get_or_insert_default();
    let overrides = std::mem::take(&mut spec.node_overrides);
    for one in overrides
        .into_iter()
        .filter(|one| (one.first..=one.last).contains(&task.key.ordinal))
    {
        if !one.command.is_empty() {
            spec.command = one.command;
        }
        spec.env.extend(one.env);
    }
    Cow::Owned(Arc::new(job))
}

/// The variables that contain the address of node 0, which is known only when all nodes are ready.
pub fn variables_with_address(
    task: &Task,
    spec: &JobSpec,
    address: &str,
) -> Result<Vec<Bytes>, GrantError> {
    let mut values = Values::new(task)?;
    values.main_address = address;
    let late = spec
        .env
        .iter()
        .filter(|(_, text)| template::placeholders(text).contains(&MAIN_ADDRESS));
    late.map(|(name, text)| Ok(format!("{name}={}", values.expand(text)?).into()))
        .collect()
}
