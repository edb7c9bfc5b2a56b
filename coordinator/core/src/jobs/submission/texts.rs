//! The checks of a job's names, labels, variables and placeholders.

use std::collections::BTreeSet;

use proto::{internal::Refusal, limits, secrets, v1::JobSpec};

use crate::refusal::invalid;

/// The placeholders that every job may use.
const PLACEHOLDERS: [&str; 4] = ["index", "job", "attempt", proto::task_id::PLACEHOLDER];

pub(super) fn check(spec: &JobSpec) -> Result<(), Refusal> {
    let printable = |text: &str| !text.chars().any(char::is_control);
    if spec.name.len() > limits::NAME_BYTES || !printable(&spec.name) {
        let message = format!(
            "a name has at most {} bytes and no control characters",
            limits::NAME_BYTES
        );
        return Err(invalid("name", message, "shorten it"));
    }
    if spec.annotation.len() > limits::ANNOTATION_BYTES {
        let message = format!(
            "the annotation has {} bytes, {} at most",
            spec.annotation.len(),
            limits::ANNOTATION_BYTES
        );
        return Err(invalid("annotation", message, "shorten it"));
    }
    if spec.labels.len() > limits::LABELS {
        let message = format!("{} labels, {} at most", spec.labels.len(), limits::LABELS);
        return Err(invalid("labels", message, "leave some out"));
    }
    let key_bytes = limits::JOB_LABEL_NAME_BYTES;
    let value_bytes = limits::LABEL_BYTES;
    let bad_label = |(key, value): &(&String, &String)| {
        key.is_empty()
            || key.len() > key_bytes
            || value.len() > value_bytes
            || !printable(key)
            || !printable(value)
    };
    if let Some((key, _)) = spec.labels.iter().find(bad_label) {
        let message = format!("the label `{key}` is empty, too long or has control characters");
        return Err(invalid(
            "labels",
            message,
            &format!("keys have 1 to {key_bytes} bytes, values at most {value_bytes}"),
        ));
    }
    let bad_variable =
        |name: &&String| name.is_empty() || name.contains('=') || name.contains('\0');
    if let Some(name) = variables(spec).map(|(name, _)| name).find(bad_variable) {
        return Err(invalid(
            "env",
            format!("`{name}` can't be a variable's name"),
            "write NAME=VALUE",
        ));
    }
    if spec.secrets.len() > secrets::MOST {
        let message = format!("{} secrets, {} at most", spec.secrets.len(), secrets::MOST);
        return Err(invalid("secrets", message, "put several values into one"));
    }
    for (name, source) in &spec.secrets {
        if !secrets::is_variable(name) || variables(spec).any(|(variable, _)| variable == name) {
            let message = format!("`{name}` can't be a variable's name, or is one of `env`, too");
            return Err(invalid("secrets", message, "name another variable"));
        }
        if secrets::Source::parse(source).is_none() {
            let message = format!("invalid secret source `{source}`");
            return Err(invalid(
                "secrets",
                message,
                "write `ssm:/PATH` or `file:NAME`",
            ));
        }
    }
    if !spec.webhook.is_empty() && secrets::Source::parse(&spec.webhook).is_none() {
        let hint = "store the URL as a secret, and write `ssm:/PATH` or `file:NAME`";
        return Err(invalid(
            "webhook",
            "the webhook is not a reference to a secret",
            hint,
        ));
    }
    let texts = words(spec)
        .chain(variables(spec).map(|(_, value)| value))
        .chain([&spec.chdir]);
    if texts.into_iter().any(|text| text.contains('\0')) {
        return Err(invalid(
            "command",
            "a zero byte in the command, its environment or directory",
            "remove it",
        ));
    }
    if !spec.chdir.is_empty() && !spec.chdir.starts_with('/') {
        let message = format!("`{}` is not an absolute path", spec.chdir);
        return Err(invalid(
            "chdir",
            message,
            "give a path on the worker that begins with `/`",
        ));
    }
    Ok(())
}

pub(super) fn check_placeholders(spec: &JobSpec) -> Result<(), Refusal> {
    let rows = spec.array.as_ref().and_then(|array| array.rows.as_ref());
    let of_rows = rows
        .iter()
        .flat_map(|rows| rows.placeholders.iter().map(String::as_str));
    let known: BTreeSet<&str> = PLACEHOLDERS.into_iter().chain(of_rows).collect();
    let command = words(spec).map(|text| ("command", text));
    let env = variables(spec).map(|(_, text)| ("env", text));
    let inputs = spec
        .inputs
        .iter()
        .flat_map(|input| [("inputs", &input.source), ("inputs", &input.path)]);
    let outputs = spec
        .outputs
        .iter()
        .flat_map(|output| [("outputs", &output.glob), ("outputs", &output.prefix)]);
    if let Some(other) = proto::template::placeholders(&spec.name)
        .into_iter()
        .find(|name| *name != "job")
    {
        let message =
            format!("the placeholder {{{other}}} has no value in a name; known is {{job}}");
        return Err(invalid(
            "name",
            message,
            &format!("write {{{{{other}}}}} for literal braces"),
        ));
    }
    for (field, text) in command.chain(env).chain(inputs).chain(outputs) {
        let is_main =
            |name: &str| name == proto::gang::MAIN_ADDRESS && field == "env" && spec.nodes > 0;
        let is_unknown = |name: &&str| !known.contains(name) && !is_main(name);
        if let Some(name) = proto::template::placeholders(text)
            .into_iter()
            .find(is_unknown)
        {
            let known: Vec<String> = known.iter().map(|name| format!("{{{name}}}")).collect();
            let message = format!(
                "the placeholder {{{name}}} has no value here; known are {}",
                known.join(", ")
            );
            return Err(invalid(
                field,
                message,
                &format!("write {{{{{name}}}}} for literal braces"),
            ));
        }
    }
    Ok(())
}

/// The words of the job's command and of its nodes' commands.
fn words(spec: &JobSpec) -> impl Iterator<Item = &String> {
    spec.command
        .iter()
        .chain(spec.node_overrides.iter().flat_map(|nodes| &nodes.command))
}

/// The variables of the job and of its nodes.
fn variables(spec: &JobSpec) -> impl Iterator<Item = (&String, &String)> {
    spec.env
        .iter()
        .chain(spec.node_overrides.iter().flat_map(|nodes| &nodes.env))
}
