//! `SubmitJob`.

use proto::{ErrorReason, limits, v1};
use serde_json::{Value, json};

use super::{
    Call,
    container::ContainerOverrides,
    definitions,
    error::{ApiError, ApiResult, ErrorKind, ensure, invalid},
    job::BatchJob,
    json::shapes,
    model::{
        Annotation, ConsumableResources, JobDefinition, JobDependency, JobTimeout, RetryStrategy,
        StringMap,
    },
    names::{JobId, check_name, resource_name},
    nodes::NodeOverrides,
    spec,
    status::Status,
};

shapes! {
    pub struct SubmitJob {
        job_name: String,
        job_queue: String,
        job_definition: String,
        array_properties: ArrayProperties,
        depends_on: Vec<JobDependency>,
        parameters: StringMap,
        container_overrides: ContainerOverrides,
        node_overrides: NodeOverrides,
        retry_strategy: Option<RetryStrategy>,
        timeout: Option<JobTimeout>,
        tags: StringMap,
        propagate_tags: Option<bool>,
        share_identifier: Option<String>,
        scheduling_priority_override: Option<i32>,
        consumable_resource_properties_override: Option<ConsumableResources>,
    }

    struct ArrayProperties {
        size: Option<u64>,
    }
}

pub async fn submit(call: &Call, request: SubmitJob) -> ApiResult<Value> {
    check_name("jobName", &request.job_name)?;
    let name = request.job_name.clone();
    let queue = resource_name(&request.job_queue, "job-queue").to_owned();
    ensure(
        !queue.is_empty(),
        "jobQueue",
        "is required; `millgrid queue ls` lists the queues",
    )?;
    let id = match create(call, request, &name, &queue).await {
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) => {
            first_try(call, &name).await?.ok_or(error)?
        }
        other => other?,
    };
    let id = id.to_string();
    Ok(json!({ "jobId": id, "jobName": name, "jobArn": call.arn("job", &id) }))
}

async fn create(call: &Call, request: SubmitJob, name: &str, queue: &str) -> ApiResult<u64> {
    let (revision, definition) = definitions::active(call, &request.job_definition).await?;
    let size = request.array_properties.size;
    let job = Annotation {
        revision,
        request_id: call.request_id.clone(),
        ..request.apply_to(definition)?
    };
    let spec = spec::of_job(&job, name, queue, size)?;
    let tasks = size.unwrap_or(spec.nodes.max(1).into());

    let submitted = match send(call, spec.clone()).await {
        Err(error) if error.has_reason(ErrorReason::RulesTooOld) => {
            send(call, spec::for_rules_9(spec)).await
        }
        other => other,
    };
    match submitted {
        Ok(job) => Ok(job.id),
        Err(error) if error.has_reason(ErrorReason::RequestIdConflict) => Err(ApiError::new(
            ErrorKind::NotFound,
            "an earlier try submitted this job; find it with `millgrid ls`",
        )),
        Err(error) => {
            check_ever_fits(call, queue, tasks, &error).await?;
            Err(error.into())
        }
    }
}

async fn send(call: &Call, spec: v1::JobSpec) -> Result<v1::Job, client::Error> {
    let request = v1::SubmitJobRequest {
        request_id: call.request_id.clone(),
        spec: Some(Box::new(spec)),
    };
    call.grid.jobs().submit(request).await
}

/// Fails if `refusal` says that a queue is full, but it wouldn't take this many tasks even when empty. Retries are futile then.
async fn check_ever_fits(
    call: &Call,
    queue: &str,
    tasks: u64,
    refusal: &client::Error,
) -> ApiResult<()> {
    let is_queue_full = refusal.has_reason(ErrorReason::QueueFull);
    let is_full = is_queue_full || refusal.has_reason(ErrorReason::OwnerQuota);
    if !is_full || tasks == 1 {
        return Ok(());
    }

    let name = queue.to_owned();
    let found = call.grid.queues().get(v1::GetQueueRequest { name }).await?;
    let limits = if is_queue_full {
        vec![found.limits]
    } else {
        // The gateway doesn't know which quota is the caller's.
        found.quotas.iter().map(|quota| quota.limits).collect()
    };
    let most = limits
        .iter()
        .flatten()
        .map(|limits| limits.max_queued)
        .max();

    match most {
        Some(most) if (1..tasks).contains(&most) => {
            let problem = format!(
                "`{queue}` lets at most {most} of your tasks wait, and this job has {tasks}; split the job, or have an operator raise `--max-queued`"
            );
            Err(invalid("jobQueue", &problem))
        }
        _ => Ok(()),
    }
}

/// The job that an earlier try of this call submitted. The grid recognizes a retry by itself, unless the definition was
/// revised or deregistered in between.
async fn first_try(call: &Call, name: &str) -> ApiResult<Option<u64>> {
    if call.request_id.is_empty() {
        return Ok(None);
    }
    let states = Status::job_states(None);
    let name_contains = name.to_owned();
    let request = v1::ListJobsRequest {
        states,
        name_contains,
        page_size: 1_000,
        ..Default::default()
    };
    let ids: Vec<JobId> = call
        .grid
        .jobs()
        .list(request)
        .await?
        .jobs
        .iter()
        .map(|job| JobId::whole(job.id))
        .collect();
    for ids in ids.chunks(limits::INSPECTED_JOBS) {
        let jobs = BatchJob::fetch(call, ids).await?;
        if let Some(job) = jobs
            .iter()
            .find(|job| job.annotation.request_id == call.request_id)
        {
            return Ok(Some(job.id.job));
        }
    }
    Ok(None)
}

impl SubmitJob {
    fn apply_to(self, mut definition: JobDefinition) -> ApiResult<Annotation> {
        definition.parameters.extend(self.parameters);
        if let Some(nodes) = &mut definition.node_properties {
            let is_absent = self.container_overrides == ContainerOverrides::default();
            ensure(
                is_absent,
                "containerOverrides",
                "can't be used with a multi-node job; use `nodeOverrides`",
            )?;
            *nodes = nodes.resolve(&self.node_overrides)?;
            for range in &mut nodes.node_range_properties {
                range.container.substitute(&definition.parameters)?;
            }
        } else if let Some(container) = &mut definition.container_properties {
            ensure(
                self.node_overrides == NodeOverrides::default(),
                "nodeOverrides",
                "needs a multinode definition",
            )?;
            container.apply(self.container_overrides);
            container.substitute(&definition.parameters)?;
        }
        definition.retry_strategy = self.retry_strategy.or(definition.retry_strategy);
        definition.timeout = self.timeout.or(definition.timeout);
        definition.propagate_tags = self.propagate_tags.or(definition.propagate_tags);
        definition.scheduling_priority = self
            .scheduling_priority_override
            .or(definition.scheduling_priority);
        definition.consumable_resource_properties = self
            .consumable_resource_properties_override
            .or(definition.consumable_resource_properties);
        let tags = self.tags;
        let share_identifier = self.share_identifier;
        let depends_on = self.depends_on;
        Ok(Annotation {
            definition,
            tags,
            share_identifier,
            depends_on,
            ..Annotation::default()
        })
    }
}
