//! Finds out why tasks stop by themselves. `RunTask` succeeds before ECS pulls an image or mounts a volume.

use std::time::{Duration, SystemTime};

use aws_sdk_ecs::{
    primitives::DateTime,
    types::{Container, DesiredStatus, Task, TaskStopCode},
};

use super::{Tasks, task_id};

/// ECS lists stopped tasks for an hour. A pool that still fails has a newer failure than this.
const RECENT: Duration = Duration::from_secs(5 * 60);

/// The most recent failure among a page of up to 100 stopped tasks. A call that fails only leaves it unknown.
pub async fn latest(tasks: &Tasks) -> Option<String> {
    let list = tasks
        .client
        .list_tasks()
        .cluster(&tasks.cluster)
        .family(&tasks.family);
    let arns = list
        .desired_status(DesiredStatus::Stopped)
        .send()
        .await
        .ok()?
        .task_arns
        .filter(|arns| !arns.is_empty())?;
    let stopped = tasks
        .client
        .describe_tasks()
        .cluster(&tasks.cluster)
        .set_tasks(Some(arns))
        .send()
        .await
        .ok()?;
    let failures = stopped
        .tasks()
        .iter()
        .filter_map(|task| Some((task.stopping_at.or(task.stopped_at)?, failure(task)?)));
    failures
        .max()
        .filter(|(time, _)| *time > DateTime::from(SystemTime::now() - RECENT))
        .map(|(_, reason)| reason)
}

fn failure(task: &Task) -> Option<String> {
    let containers: Vec<String> = task
        .containers()
        .iter()
        .filter_map(container_failure)
        .collect();
    let has_failed = match task.stop_code()? {
        TaskStopCode::TaskFailedToStart => true,
        TaskStopCode::EssentialContainerExited => !containers.is_empty(),
        _ => false,
    };
    let reasons: Vec<&str> = task
        .stopped_reason()
        .into_iter()
        .chain(containers.iter().map(String::as_str))
        .collect();
    has_failed.then_some(format!(
        "ECS task {} stopped: {}",
        task_id(task.task_arn()?),
        reasons.join("; ")
    ))
}

fn container_failure(container: &Container) -> Option<String> {
    let name = container.name()?;
    match (container.reason(), container.exit_code()) {
        (Some(reason), _) => Some(format!("container `{name}`: {reason}")),
        (None, None | Some(0)) => None,
        (None, Some(code)) => Some(format!(
            "container `{name}` exited with {code}, and its log has the cause"
        )),
    }
}
