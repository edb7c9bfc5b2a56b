//! The warning for a retry whose tasks resume checkpoints that other code has saved.

use cli_base::view::{provenance::named_tasks, warning};
use proto::{
    results::code_differs,
    v1::{Job, JobChange, JobSpec, ListTasksRequest, RetryJobRequest, Task, TaskState},
};

/// The first version of the rules in which a retry can discard checkpoints.
pub const DISCARD_RULES: u32 = 11;

/// The warning for a retry that is about to be sent, judged by the first page of its tasks.
pub async fn warning(job: &Job, request: &RetryJobRequest, grid: &client::Grid) -> Option<String> {
    let spec = job.spec.as_deref()?;
    let change = request.change.clone().unwrap_or_default();
    if spec.checkpoint.is_none() || change.discard_checkpoint {
        return None;
    }

    let is_changed = changes_code(&change, spec);
    let current = job.revisions.last().map_or(0, |revision| revision.number);
    let states = states_with_checkpoints(request);
    if states.is_empty() || (current == 0 && !is_changed) {
        return None;
    }

    let list = ListTasksRequest {
        job_id: job.id,
        ranges: request.ranges.clone(),
        states,
        ..ListTasksRequest::default()
    };
    let mut tasks = grid.jobs().list_tasks(list).await.ok()?.tasks;
    let ran_other_code =
        |task: &Task| is_changed || code_differs(&job.revisions, task.revision, current);
    tasks.retain(|task| task.attempt > 0 && ran_other_code(task));

    let indexes: Vec<u64> = tasks.iter().map(|task| task.index).collect();
    (!indexes.is_empty()).then(|| {
        warning::OLD_CHECKPOINT.tag(format!(
            "warning: job {}: {} will resume any checkpoint that earlier code has saved; to start over, cancel and \
             retry with `--discard-checkpoint`",
            job.id,
            named_tasks(&indexes)
        ))
    })
}

/// Whether a change brings another project, an image or other variables. An image's tag may have moved.
fn changes_code(change: &JobChange, spec: &JobSpec) -> bool {
    let old_hash = spec.project().map(|project| &project.hash);
    let new_hash = change.project.as_ref().map(|project| &project.hash);
    let changes_project = new_hash.is_some() && new_hash != old_hash;

    let mut variables = change.env.iter();
    let changes_variable = variables.any(|(name, value)| spec.env.get(name) != Some(value));

    changes_project || changes_variable || !change.image.is_empty()
}

/// The states that a retry selects and in which a task may have a checkpoint. A success deletes it.
fn states_with_checkpoints(request: &RetryJobRequest) -> Vec<i32> {
    if request.failed_only {
        return vec![TaskState::Failed.into()];
    }

    let mut states = vec![
        i32::from(TaskState::Failed),
        i32::from(TaskState::Cancelled),
    ];
    states.retain(|state| request.states.is_empty() || request.states.contains(state));
    states
}
