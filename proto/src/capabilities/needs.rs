//! The conditions under which a job needs a capability, where they are too long for the table.

use super::Submission;
use crate::{
    gang, task_id, template,
    v1::{JobSpec, PythonEnvironment},
};

pub(super) fn archives(job: &Submission) -> bool {
    let spec = job.spec;

    // Before rules 12, the label `multi_node` outlasts a rollback of the agent. This one, of the same release, doesn't.
    spec.nodes > 0
        || !spec.archives.is_empty()
        || spec.python_environment.is_some()
        || names_task_id(spec)
}

pub(super) fn results(job: &Submission) -> bool {
    let spec = job.spec;

    job.reads_results
        || job.is_revised
        || spec.outputs.iter().any(|output| output.to_grid)
        || spec.python_environment.iter().any(is_more_than_plain_uv)
        || has_container_settings(spec)
        || has_node_settings(spec)
}

fn names_task_id(spec: &JobSpec) -> bool {
    let inputs = spec
        .inputs
        .iter()
        .flat_map(|input| [&input.source, &input.path]);
    let outputs = spec
        .outputs
        .iter()
        .flat_map(|output| [&output.glob, &output.prefix]);
    let mut templates = spec
        .command
        .iter()
        .chain(spec.env.values())
        .chain(inputs)
        .chain(outputs);

    templates.any(|text| template::placeholders(text).contains(&task_id::PLACEHOLDER))
}

fn is_more_than_plain_uv(environment: &PythonEnvironment) -> bool {
    !environment.extras.is_empty()
        || !environment.groups.is_empty()
        || !environment.package.is_empty()
        || !environment.conda.is_empty()
        || !environment.pixi.is_empty()
}

fn has_container_settings(spec: &JobSpec) -> bool {
    let starts_in_workdir = spec.image.iter().any(|image| image.start_in_workdir);
    starts_in_workdir || !spec.mounts.is_empty() || spec.shm_mib > 0
}

fn has_node_settings(spec: &JobSpec) -> bool {
    let names_main = |text: &String| template::placeholders(text).contains(&gang::MAIN_ADDRESS);
    spec.nodes > 0 && (!spec.node_overrides.is_empty() || spec.env.values().any(names_main))
}
