//! The translation of a job definition, and of a submitted job, to the grid's spec.

use proto::{limits, v1};
use serde_json::json;

use super::{
    error::{ApiResult, ensure, invalid},
    json::encode,
    model::{Annotation, DependencyType, JobDefinition, JobDependency, StringMap},
    names::{JobId, Part, resource_name},
    queues::GRID_ENVIRONMENT,
    retry,
};

/// The part of a spec that a definition determines.
pub fn of_definition(definition: &JobDefinition) -> ApiResult<v1::JobSpec> {
    let mut spec = match (
        definition.r#type.as_str(),
        &definition.container_properties,
        &definition.node_properties,
    ) {
        ("container", Some(container), None) => container.to_spec()?,
        ("multinode", _, Some(nodes)) => nodes.to_spec()?,
        _ => {
            return Err(invalid(
                "type",
                "must be container with `containerProperties`, or multinode with `nodeProperties`",
            ));
        }
    };
    check_tags(&definition.tags)?;
    let seconds = definition
        .timeout
        .as_ref()
        .and_then(|timeout| timeout.attempt_duration_seconds);
    ensure(
        seconds != Some(0),
        "timeout.attemptDurationSeconds",
        "must be positive",
    )?;
    spec.time_limit = seconds.map(|seconds| prost_types::Duration {
        seconds: seconds.into(),
        nanos: 0,
    });
    spec.retry = definition
        .retry_strategy
        .as_ref()
        .map_or(Ok(None), |strategy| strategy.to_policy())?;
    spec.priority = priority(definition.scheduling_priority.unwrap_or(0))?;
    for one in definition
        .consumable_resource_properties
        .iter()
        .flat_map(|all| &all.consumable_resource_list)
    {
        spec.licenses.insert(
            resource_name(&one.consumable_resource, "consumable-resource").to_owned(),
            one.quantity,
        );
    }
    Ok(spec)
}

/// The whole spec of a job.
pub fn of_job(
    job: &Annotation,
    name: &str,
    queue: &str,
    array_size: Option<u64>,
) -> ApiResult<v1::JobSpec> {
    let mut spec = of_definition(&job.definition)?;
    (spec.name, spec.queue, spec.labels) = (name.to_owned(), queue.to_owned(), labels(job)?);
    if let Some(size) = array_size {
        ensure(
            (2..=10_000).contains(&size),
            "arrayProperties.size",
            "must be from 2 to 10000",
        )?;
        ensure(
            spec.nodes == 0,
            "arrayProperties",
            "can't be used with a multi-node job",
        )?;
        spec.array = Some(v1::TaskArray {
            ranges: vec![v1::IndexRange {
                first: 0,
                last: size - 1,
                step: 1,
            }],
            rows: None,
        });
    }
    job.depends_on
        .iter()
        .try_for_each(|dependency| add_dependency(&mut spec, dependency))?;
    add_variables(&mut spec);
    // Older workers ignore this field. The job may still run on them, because that is better than waiting.
    spec.own_exit_code = true;
    spec.annotation = encode(json!(job)).into();
    let fits = spec.annotation.len() <= limits::ANNOTATION_BYTES;
    ensure(
        fits,
        "jobDefinition",
        "and the job's overrides exceed 64 KiB together; pass large values through S3",
    )?;
    Ok(spec)
}

/// A job's spec for a grid at rules 9, which kills a whole task when it runs out of memory.
pub fn for_rules_9(spec: v1::JobSpec) -> v1::JobSpec {
    v1::JobSpec {
        own_exit_code: false,
        retry: spec.retry.and_then(retry::without_memory_codes),
        ..spec
    }
}

/// Fits 0 to 9999 into the grid's priorities, keeping the small values that people use apart.
fn priority(asked: i32) -> ApiResult<i32> {
    match asked {
        0..=100 => Ok(asked),
        101..=9_999 => Ok(101 + (asked - 101) / 11),
        _ => Err(invalid(
            "schedulingPriority",
            "and `schedulingPriorityOverride` must be from 0 to 9999",
        )),
    }
}

fn check_tags(tags: &StringMap) -> ApiResult<()> {
    let fit = tags.iter().all(|(key, value)| {
        (1..=128).contains(&key.chars().count()) && value.chars().count() <= 256
    });
    ensure(
        fit && tags.len() <= 50,
        "tags",
        "must be at most 50, with keys of 1 to 128 characters and values of up to 256",
    )
}

/// The tags as labels. A tag that the grid wouldn't accept as a label is only echoed.
fn labels(job: &Annotation) -> ApiResult<StringMap> {
    let inherited = job
        .definition
        .tags
        .iter()
        .filter(|_| job.definition.propagate_tags == Some(true));
    let mut labels: StringMap = inherited
        .chain(&job.tags)
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    check_tags(&labels)?;
    let fits = |text: &str, bytes| text.len() <= bytes && !text.contains(char::is_control);
    labels.retain(|key, value| {
        fits(key, limits::JOB_LABEL_NAME_BYTES) && fits(value, limits::LABEL_BYTES)
    });
    Ok(labels)
}

fn add_dependency(spec: &mut v1::JobSpec, dependency: &JobDependency) -> ApiResult<()> {
    let Some(id) = dependency.job_id.as_deref().filter(|id| !id.is_empty()) else {
        spec.sequential =
            dependency.r#type == Some(DependencyType::Sequential) && spec.array.is_some();
        return ensure(
            spec.sequential,
            "dependsOn",
            "needs a `jobId`, unless it is SEQUENTIAL and the job is an array",
        );
    };
    let id = JobId::parse(id).ok_or_else(|| {
        invalid(
            "dependsOn",
            &format!("names `{id}`, which is not a job's ID"),
        )
    })?;
    ensure(
        id.part == Part::Whole,
        "dependsOn",
        "can't name a child or a node; name the whole job, or use N_TO_N",
    )?;
    let mut condition = v1::DependencyCondition::Success;
    if dependency.r#type == Some(DependencyType::NToN) {
        ensure(
            spec.array.is_some(),
            "dependsOn",
            "can be N_TO_N only between arrays",
        )?;
        condition = v1::DependencyCondition::Element;
    }
    spec.after.push(v1::Dependency {
        job_id: id.job,
        condition: condition.into(),
        ..Default::default()
    });
    Ok(())
}

/// Adds the variables that AWS Batch sets in a container.
fn add_variables(spec: &mut v1::JobSpec) {
    let mut set = |name: &str, value: &str| spec.env.insert(name.to_owned(), value.to_owned());
    set("AWS_EXECUTION_ENV", "AWS_ECS_EC2");
    set("AWS_BATCH_CE_NAME", GRID_ENVIRONMENT);
    set("AWS_BATCH_JQ_NAME", &proto::template::literal(&spec.queue));
    set("AWS_BATCH_JOB_ATTEMPT", "{attempt}");
    if spec.array.is_some() {
        set("AWS_BATCH_JOB_ID", "{job}:{index}");
        set("AWS_BATCH_JOB_ARRAY_INDEX", "{index}");
    } else if spec.nodes > 0 {
        set("AWS_BATCH_JOB_ID", "{job}#{index}");
        set("AWS_BATCH_JOB_NODE_INDEX", "{index}");
        set("AWS_BATCH_JOB_MAIN_NODE_INDEX", "0");
        set("AWS_BATCH_JOB_NUM_NODES", &spec.nodes.to_string());
    } else {
        set("AWS_BATCH_JOB_ID", "{job}");
    }
}
