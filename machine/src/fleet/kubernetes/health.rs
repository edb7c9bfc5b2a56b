//! Reads from a pod's status why its worker isn't running.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

/// The reasons for which every container waits at first.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// Whether none of the pod's containers will run again.
pub fn has_ended(pod: &Pod) -> bool {
    matches!(
        pod.status
            .as_ref()
            .and_then(|status| status.phase.as_deref()),
        Some("Succeeded" | "Failed")
    )
}

/// The reason why a pod has failed or can't start, in Kubernetes' words.
pub fn trouble(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    if let Some(reason) = &status.reason {
        return Some(described(reason, status.message.as_deref()));
    }
    let mut conditions = status.conditions.iter().flatten();
    if let Some(unscheduled) =
        conditions.find(|one| one.type_ == "PodScheduled" && one.status == "False")
    {
        return Some(described(
            unscheduled.reason.as_deref()?,
            unscheduled.message.as_deref(),
        ));
    }
    status
        .init_container_statuses
        .iter()
        .chain(&status.container_statuses)
        .flatten()
        .find_map(container_trouble)
}

fn container_trouble(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    if let Some(waiting) = &state.waiting {
        let reason = waiting
            .reason
            .as_deref()
            .filter(|reason| !STARTING.contains(reason))?;
        return Some(described(reason, waiting.message.as_deref()));
    }
    let ended = state
        .terminated
        .as_ref()
        .filter(|ended| ended.exit_code != 0)?;
    let reason = format!(
        "{}, exit code {}",
        ended.reason.as_deref().unwrap_or("Error"),
        ended.exit_code
    );
    Some(described(&reason, ended.message.as_deref()))
}

/// A message may be the end of a log, whose last line has the cause.
fn described(reason: &str, message: Option<&str>) -> String {
    match message.and_then(|message| message.trim().lines().next_back()) {
        Some(line) => format!("{reason}: {line}"),
        None => reason.to_owned(),
    }
}
