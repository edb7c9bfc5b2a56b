//! The checks of a multi-node job that need its spec. The scheduler checks the rest.

use proto::{
    internal::{JobSubmission, Refusal},
    limits,
    v1::{IndexRange, JobSpec, Launch, NodeOverride},
};

use crate::refusal::invalid;

/// Refuses options that only a multi-node job may have, and those that it may not.
pub(super) fn check(spec: &JobSpec) -> Result<(), Refusal> {
    if spec.nodes == 0 {
        return refuse_multi_node_options(spec);
    }

    if spec.procs > limits::PROCS {
        let message = format!(
            "{} processes per node, {} at most",
            spec.procs,
            limits::PROCS
        );
        return Err(invalid("procs", message, "use more nodes"));
    }
    if Launch::try_from(spec.launch).is_err() {
        let message = format!("unknown launch mode {}", spec.launch);
        return Err(invalid("launch", message, "use `each` or `first`"));
    }

    refuse_single_node_options(spec)?;
    check_overrides(spec)
}

fn refuse_multi_node_options(spec: &JobSpec) -> Result<(), Refusal> {
    let given = [
        ("procs", spec.procs > 0),
        ("launch", spec.launch != 0),
        ("ready_time", spec.ready_time.is_some()),
        ("node_overrides", !spec.node_overrides.is_empty()),
    ];
    let Some(field) = first_of(given) else {
        return Ok(());
    };

    let message = "only a multi-node job has this option";
    Err(invalid(field, message, "add `--nodes N`, or leave it out"))
}

fn refuse_single_node_options(spec: &JobSpec) -> Result<(), Refusal> {
    let given = [
        ("reuse", spec.reuse),
        ("fork_server", spec.fork_server.is_some()),
        ("takes_input", spec.takes_input),
    ];
    let Some(field) = first_of(given) else {
        return Ok(());
    };

    let message = "a multi-node job can't have this option";
    Err(invalid(field, message, "leave it out"))
}

fn check_overrides(spec: &JobSpec) -> Result<(), Refusal> {
    if spec.node_overrides.len() > limits::NODE_OVERRIDES {
        let message = format!(
            "{} node overrides, {} at most",
            spec.node_overrides.len(),
            limits::NODE_OVERRIDES
        );
        return Err(invalid(
            "node_overrides",
            message,
            "let the command branch on `MILLGRID_NODE_RANK`",
        ));
    }
    for NodeOverride {
        first,
        last,
        command,
        ..
    } in &spec.node_overrides
    {
        if first > last || *last >= spec.nodes {
            let hint = format!("give ascending ranks from 0 to {}", spec.nodes - 1);
            return Err(invalid(
                "node_overrides",
                format!("the job has no nodes {first} to {last}"),
                &hint,
            ));
        }
        if command.first().is_some_and(String::is_empty) && spec.script.is_empty() {
            return Err(invalid(
                "node_overrides",
                "a command is an empty string",
                "name a program",
            ));
        }
    }
    Ok(())
}

/// Adds the settings of a multi-node job to its submission.
pub(super) fn add_settings(spec: &JobSpec, ready_time_ms: Option<u64>, job: &mut JobSubmission) {
    if spec.nodes == 0 {
        return;
    }
    job.nodes = spec.nodes;
    job.launches_first = matches!(spec.launch(), Launch::First | Launch::Main);
    job.ready_time_ms = ready_time_ms.unwrap_or(limits::READY_MS);
    job.ranges = vec![IndexRange {
        first: 0,
        last: u64::from(spec.nodes) - 1,
        step: 1,
    }];
}

fn first_of(given: impl IntoIterator<Item = (&'static str, bool)>) -> Option<&'static str> {
    given
        .into_iter()
        .find_map(|(field, is_given)| is_given.then_some(field))
}
