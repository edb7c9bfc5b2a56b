//! A job as a file that submits the same job again: `millgrid job export`.

use std::{collections::BTreeMap, time::Duration};

use proto::{
    archives::PROJECT_PATH,
    v1::{
        Cause, Constraint, Dependency, DependencyCondition, JobSpec, Launch, Output, PythonEnvironment, Resources,
        RetryPolicy, RetryRule,
    },
};
use toml_edit::{Array, InlineTable, Key, Value};

use super::SCHEMA;
use crate::{
    failure::Failure,
    grammar::{array, duration, needs::DEFAULT_CPU_MILLI, words::Word},
    view::{times::moment, worker::cpus},
};

/// Fields of a file, one a line; empty values are left out.
#[derive(Default)]
struct Lines(Vec<String>);

impl Lines {
    fn add(&mut self, key: &str, value: impl Into<Value>) {
        let value: Value = value.into();
        self.0.push(format!("{} = {value}", Key::new(key).display_repr()));
    }

    fn add_some<T: PartialEq + Default + Into<Value>>(&mut self, key: &str, value: T) {
        if value != T::default() {
            self.add(key, value);
        }
    }

    fn add_table(&mut self, key: &str, table: InlineTable) {
        if !table.is_empty() {
            self.add(key, table);
        }
    }

    fn add_list(&mut self, key: &str, list: Array) {
        if !list.is_empty() {
            self.add(key, list);
        }
    }
}

/// Writes the file of a job. Its rows and local files aren't written out: they are named by the job's number.
pub fn write(id: u64, spec: &JobSpec) -> Result<String, Failure> {
    let cannot = |what: &str| {
        Failure::conflict(format!("job {id} can't be written as a file: {what}"))
            .hint("`millgrid show JOB -o json` has its spec, and `millgrid retry JOB` runs it again")
    };
    if spec.fork_server.is_some() || spec.answers {
        return Err(cannot("it runs functions of a Python program").hint("run that program again"));
    }
    let script = std::str::from_utf8(&spec.script).map_err(|_| cannot("its script is not UTF-8 text"))?;
    let mut lines = Lines::default();
    lines.add("schema", SCHEMA);
    lines.add("name", spec.name.as_str());
    lines.0.push("\n[[job]]".to_owned());
    lines.add_some("queue", spec.queue.as_str());
    lines.add_table("labels", spec.labels.iter().collect());
    lines.add_some("priority", i64::from(spec.priority));
    let command = Array::from_iter(&spec.command);
    match script {
        "" => lines.add_list("command", command),
        text => {
            lines.add("script", text);
            lines.add_list("arguments", command);
        }
    }
    lines.add_table("env", spec.env.iter().collect());
    lines.add_table("secrets", spec.secrets.iter().collect());
    lines.add_some("chdir", spec.chdir.as_str());
    let of_this_job = || Value::from(InlineTable::from_iter([("file_of", id as i64)]));
    if spec.project().is_some() {
        lines.add("ship", of_this_job());
    }
    match &spec.python_environment {
        Some(environment) if *environment == PythonEnvironment::default() => lines.add("uv", true),
        Some(_) => lines.add("requirements", of_this_job()),
        None => {}
    }
    if let Some(image) = &spec.image {
        lines.add("image", image.reference.as_str());
        lines.add_some("image_secret", image.secret.as_str());
        lines.add_some("image_user", image.user.as_str());
        image.entrypoint.iter().for_each(|program| lines.add("entrypoint", program.as_str()));
    }
    if let Some(array) = &spec.array {
        match &array.rows {
            None => lines.add("array", array::written(&array.ranges)),
            Some(_) => lines.add("array", InlineTable::from_iter([("rows_of", id as i64)])),
        }
    }
    lines.add("resources", resources(&spec.resources.unwrap_or_default()));
    lines.add_some("nodes", i64::from(spec.nodes));
    lines.add_some("procs", i64::from(spec.procs));
    match spec.launch() {
        Launch::Unspecified => {}
        Launch::Each => lines.add("launch", "each"),
        Launch::First => lines.add("launch", "first"),
    }
    lines.add_list("alternatives", spec.alternatives.iter().map(resources).collect());
    let constraints = |preferred: bool| spec.constraints.iter().filter(move |one| one.preferred == preferred);
    lines.add_list("constraints", constraints(false).map(Constraint::text).collect());
    lines.add_list("prefer", constraints(true).map(Constraint::text).collect());
    lines.add_table("licenses", spec.licenses.iter().map(|(name, count)| (name, i64::from(*count))).collect());
    let spans = [
        ("time_limit", &spec.time_limit),
        ("queue_time_limit", &spec.queue_time_limit),
        ("total_time_limit", &spec.total_time_limit),
        ("grace", &spec.grace),
        ("ready_time", &spec.ready_time),
    ];
    for (key, span) in spans {
        lines.add_some(key, span.as_ref().map(time).unwrap_or_default());
    }
    lines.add_table("retry", retry(&spec.retry.clone().unwrap_or_default()));
    lines.add_some("reuse", spec.reuse);
    lines.add_some("at_most_once", spec.at_most_once);
    if let Some(checkpoint) = &spec.checkpoint {
        let interval = checkpoint.interval.map(|span| format!(":{}", time(&span))).unwrap_or_default();
        lines.add("checkpoint", format!("{}{interval}", checkpoint.path));
    }
    lines.add_some("requeue_exit", i64::from(spec.requeue_exit));
    lines.add_some("max_running", i64::from(spec.max_running));
    lines.add_some("max_failures", i64::from(spec.max_failures));
    let fetched = spec.inputs.iter().map(|input| (input.path.as_str(), Value::from(input.source.as_str())));
    let archives = spec.archives.iter().map(|archive| archive.path.as_str()).filter(|path| *path != PROJECT_PATH);
    let local = spec.files.iter().map(|file| file.path.as_str()).chain(archives).map(|path| (path, of_this_job()));
    lines.add_table("inputs", fetched.chain(local).collect());
    lines.add_table("outputs", grouped(spec.outputs.iter().map(|output| (output.glob.clone(), published(output)))));
    lines.add_table("after", grouped(spec.after.iter().map(|after| (after.job_id.to_string(), condition(after)))));
    lines.add_some("hold", spec.hold);
    lines.add_some("at", moment(spec.not_before).map(|time| time.to_string()).unwrap_or_default());
    Ok(lines.0.join("\n") + "\n")
}

/// Groups values by key; those of a repeated key become a list.
fn grouped(entries: impl Iterator<Item = (String, Value)>) -> InlineTable {
    let mut values = BTreeMap::<String, Vec<Value>>::new();
    entries.for_each(|(key, value)| values.entry(key).or_default().push(value));
    let joined = |mut values: Vec<Value>| match values.len() {
        1 => values.remove(0),
        _ => Array::from_iter(values).into(),
    };
    values.into_iter().map(|(key, values)| (key, joined(values))).collect()
}

fn resources(asked: &Resources) -> InlineTable {
    let cpu_milli = if asked.cpu_milli == 0 { DEFAULT_CPU_MILLI } else { asked.cpu_milli };
    let mut table = InlineTable::new();
    // Digits, whole or with a point: a number as it stands.
    table.insert("cpus", cpus(cpu_milli).parse().unwrap_or_else(|_| cpus(cpu_milli).into()));
    if asked.memory_mib > 0 {
        let (gib, rest) = (asked.memory_mib >> 10, asked.memory_mib & 1023);
        table.insert("mem", if rest == 0 { format!("{gib}G") } else { format!("{}M", asked.memory_mib) }.into());
    }
    if asked.gpus > 0 {
        table.insert("gpus", i64::from(asked.gpus).into());
    }
    if asked.scratch_gib > 0 {
        table.insert("scratch", format!("{}G", asked.scratch_gib).into());
    }
    table
}

fn time(span: &prost_types::Duration) -> String {
    let span = Duration::new(span.seconds.unsigned_abs(), span.nanos.unsigned_abs());
    if span.is_zero() { String::new() } else { duration::exact(span) }
}

fn retry(policy: &RetryPolicy) -> InlineTable {
    let mut table = InlineTable::new();
    if policy.retries > 0 {
        table.insert("retries", i64::from(policy.retries).into());
    }
    if !policy.rules.is_empty() {
        table.insert("on", policy.rules.iter().map(rule).collect::<Array>().into());
    }
    if let (Some(min), Some(max)) = (&policy.min_backoff, &policy.max_backoff) {
        table.insert("backoff", format!("{}..{}", time(min), time(max)).into());
    }
    table
}

fn rule(rule: &RetryRule) -> Value {
    let word = rule.cause().word().unwrap_or_default();
    let inner: Value = match rule.cause() {
        Cause::ExitCode if !rule.exit_codes.is_empty() => codes(&rule.exit_codes),
        Cause::OutOfMemory if rule.memory_factor_milli > 0 => {
            let mut growth = InlineTable::new();
            growth.insert("mem_factor", (f64::from(rule.memory_factor_milli) / 1000.0).into());
            if rule.max_memory_mib > 0 {
                growth.insert("max", format!("{}M", rule.max_memory_mib).into());
            }
            growth.into()
        }
        _ => return word.into(),
    };
    InlineTable::from_iter([(word, inner)]).into()
}

fn codes(codes: &[u32]) -> Value {
    codes.iter().map(|code| i64::from(*code)).collect::<Array>().into()
}

fn published(output: &Output) -> Value {
    if !output.optional && !output.stream {
        return output.prefix.as_str().into();
    }
    let marks = [("optional", output.optional), ("stream", output.stream)];
    let marks = marks.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (name, true.into()));
    InlineTable::from_iter([("to", Value::from(output.prefix.as_str()))].into_iter().chain(marks)).into()
}

fn condition(after: &Dependency) -> Value {
    match after.condition() {
        DependencyCondition::Success | DependencyCondition::Unspecified => "success".into(),
        DependencyCondition::Any => "any".into(),
        DependencyCondition::Failure => "failed".into(),
        DependencyCondition::Element => "element".into(),
        DependencyCondition::ExitCode => InlineTable::from_iter([("exit_code", codes(&after.exit_codes))]).into(),
    }
}
