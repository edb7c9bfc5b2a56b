//! The grid's queues as job queues, and its pools as compute environments.

use std::collections::BTreeMap;

use proto::v1;
use serde_json::{Value, json};

use super::{
    Call,
    error::{ApiResult, ensure},
    json::shapes,
    names::resource_name,
    paging::{page_by_name, page_size},
};

/// The compute environment that stands for all workers. It is listed only in a grid without pools.
pub const GRID_ENVIRONMENT: &str = "millgrid";

shapes! {
    pub struct DescribeJobQueues {
        job_queues: Vec<String>,
        max_results: Option<usize>,
        next_token: String,
    }

    pub struct DescribeComputeEnvironments {
        compute_environments: Vec<String>,
        max_results: Option<usize>,
        next_token: String,
    }
}

pub async fn describe_queues(call: &Call, request: DescribeJobQueues) -> ApiResult<Value> {
    let size = page_size("maxResults", request.max_results, 100)?;
    let names = names("jobQueues", &request.job_queues, "job-queue")?;
    let mut environments: Vec<String> = pools(call)
        .await?
        .into_iter()
        .map(|pool| pool.name)
        .collect();
    if environments.is_empty() {
        environments.push(GRID_ENVIRONMENT.to_owned());
    }
    let mut queues = call.grid.queues().all().await?;
    queues.retain(|queue| names.is_empty() || names.contains(&queue.name.as_str()));
    let queues = queues
        .into_iter()
        .map(|queue| (queue.name.clone(), queue))
        .collect();
    let (queues, token) = page_by_name(queues, size, &request.next_token)?;
    let queues: Vec<Value> = queues
        .iter()
        .map(|queue| queue_detail(call, queue, &environments))
        .collect();
    Ok(json!({ "jobQueues": queues, "nextToken": token }))
}

pub async fn describe_environments(
    call: &Call,
    request: DescribeComputeEnvironments,
) -> ApiResult<Value> {
    let size = page_size("maxResults", request.max_results, 100)?;
    let names = names(
        "computeEnvironments",
        &request.compute_environments,
        "compute-environment",
    )?;
    let pools = pools(call).await?;
    let mut all = BTreeMap::new();
    if pools.is_empty() || names.contains(&GRID_ENVIRONMENT) {
        let workers = call.grid.workers().all().await?;
        let cpus = workers
            .iter()
            .filter_map(|worker| worker.capacity)
            .map(|one| one.cpu_milli)
            .sum::<u64>()
            / 1_000;
        let resources = json!({ "type": "EC2", "minvCpus": cpus, "desiredvCpus": cpus, "maxvCpus": cpus, "subnets": [] });
        all.insert(
            GRID_ENVIRONMENT.to_owned(),
            environment_detail(call, GRID_ENVIRONMENT, &resources),
        );
    }
    all.extend(pools.iter().map(|pool| {
        (
            pool.name.clone(),
            environment_detail(call, &pool.name, &pool_resources(pool)),
        )
    }));
    all.retain(|name, _| names.is_empty() || names.contains(&name.as_str()));
    let (environments, token) = page_by_name(all, size, &request.next_token)?;
    Ok(json!({ "computeEnvironments": environments, "nextToken": token }))
}

fn names<'a>(field: &str, texts: &'a [String], kind: &str) -> ApiResult<Vec<&'a str>> {
    ensure(texts.len() <= 100, field, "must have at most 100 entries")?;
    Ok(texts.iter().map(|text| resource_name(text, kind)).collect())
}

async fn pools(call: &Call) -> ApiResult<Vec<v1::Pool>> {
    Ok(call
        .grid
        .workers()
        .pools(v1::ListPoolsRequest::default())
        .await?
        .pools)
}

fn queue_detail(call: &Call, queue: &v1::Queue, environments: &[String]) -> Value {
    let arns = environments
        .iter()
        .map(|name| call.arn("compute-environment", name));
    let order: Vec<Value> = arns
        .zip(1..)
        .map(|(arn, order)| json!({ "order": order, "computeEnvironment": arn }))
        .collect();
    json!({
        "jobQueueName": queue.name,
        "jobQueueArn": call.arn("job-queue", &queue.name),
        "jobQueueType": "ECS",
        "state": if queue.draining { "DISABLED" } else { "ENABLED" },
        "status": "VALID",
        "statusReason": if queue.paused { "The queue is paused" } else { "JobQueue Healthy" },
        "priority": queue.weight,
        "computeEnvironmentOrder": order,
        "tags": {},
    })
}

fn environment_detail(call: &Call, name: &str, resources: &Value) -> Value {
    json!({
        "computeEnvironmentName": name,
        "computeEnvironmentArn": call.arn("compute-environment", name),
        "containerOrchestrationType": "ECS",
        "type": "MANAGED",
        "state": "ENABLED",
        "status": "VALID",
        "computeResources": resources,
        "tags": {},
    })
}

fn pool_resources(pool: &v1::Pool) -> Value {
    let cpu_milli = pool
        .groups
        .iter()
        .filter_map(|group| group.machine)
        .map(|machine| machine.cpu_milli)
        .max();
    let cpus = |machines: u32| u64::from(machines) * cpu_milli.unwrap_or(0) / 1_000;
    let mut labels = pool
        .groups
        .iter()
        .map(|group| &group.labels)
        .chain([&pool.labels]);
    let is_spot = labels.any(|labels| {
        labels
            .get("lifecycle")
            .is_some_and(|lifecycle| lifecycle == "spot")
    });
    let types: Vec<_> = pool
        .groups
        .iter()
        .map(|group| &group.instance_type)
        .filter(|name| !name.is_empty())
        .collect();
    json!({
        "type": if is_spot { "SPOT" } else { "EC2" },
        "minvCpus": cpus(pool.min),
        "desiredvCpus": cpus(pool.desired),
        "maxvCpus": cpus(pool.max),
        "instanceTypes": types,
        "subnets": [],
    })
}
