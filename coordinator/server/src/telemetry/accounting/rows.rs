//! The content of a row. Like an event, it never holds a job's command, environment, secrets or output.

use std::time::Duration;

use proto::v1::{Job, Task};
use scheduler::Inherited;
use serde_json::{Value, json};

use super::tables::INHERITED;
use crate::telemetry::{
    events::detail::{cause, time, word},
    outbox::End,
};

/// The row of a job or a task, as an object with one field for each column. A restored grid adds [`INHERITED`].
pub fn row(grid: &str, cluster_id: &str, end: &End) -> Value {
    let End {
        job,
        task,
        terms,
        revision,
        totals,
        log_index,
        ..
    } = end;
    let (requested, time_limit) = match revision {
        Some(revision) => (
            revision.resources,
            revision
                .time_limit
                .and_then(|limit| Duration::try_from(limit).ok()),
        ),
        None => (
            terms.resources,
            (terms.time_limit_ms > 0).then(|| Duration::from_millis(terms.time_limit_ms)),
        ),
    };
    let requested = requested.unwrap_or_default();
    let mut row = task.as_ref().map_or_else(|| job_outcome(job), task_outcome);
    for (column, value) in [
        ("grid", json!(grid)),
        ("job", json!(job.id)),
        ("name", json!(job.name)),
        ("owner", json!(job.owner)),
        ("queue", json!(job.queue)),
        ("labels", json!(job.labels)),
        ("create_time", json!(time(job.create_time))),
        ("cpus", json!(requested.cpu_milli as f64 / 1e3)),
        ("memory_mib", bigint(requested.memory_mib)),
        ("gpus", json!(requested.gpus)),
        ("scratch_gib", bigint(requested.scratch_gib)),
        (
            "time_limit_seconds",
            json!(time_limit.map(|limit| seconds(limit.as_secs_f64()))),
        ),
        ("attempts", json!(totals.attempts)),
        ("seconds", seconds(totals.seconds)),
        ("cpu_seconds", seconds(totals.cpu_seconds)),
        (
            "requested_cpu_seconds",
            seconds(totals.requested_cpu_seconds),
        ),
        (
            "requested_gpu_seconds",
            seconds(totals.requested_gpu_seconds),
        ),
        ("max_memory_mib", bigint(totals.max_memory_mib)),
        ("cluster_id", json!(cluster_id)),
        ("log_index", json!(log_index)),
    ] {
        row[column] = value;
    }
    if let Some(inherited) = &end.inherited {
        row[INHERITED] = inherited_usage(inherited);
    }
    // PostgreSQL can't store NUL in any encoding.
    escape(&mut row, |character| character == '\0');
    row
}

fn job_outcome(job: &Job) -> Value {
    let counts = job.tasks.unwrap_or_default();
    json!({
        "state": word(job.state().as_str_name(), "JOB_STATE_"),
        "cause": cause(job.cause()),
        "exit_code": job.exit_code,
        "signal": (job.signal != 0).then_some(job.signal),
        "start_time": time(job.start_time),
        "end_time": time(job.end_time),
        // As text, the amount reaches `numeric` without rounding.
        "cost": job.cost_nanos.map(|nanos| format!("{nanos}e-9")),
        "currency": (!job.currency.is_empty()).then_some(&job.currency),
        "nodes": (job.nodes > 0).then_some(job.nodes),
        "tasks": job.task_count,
        "succeeded_tasks": counts.succeeded,
        "failed_tasks": counts.failed,
        "cancelled_tasks": counts.cancelled,
        "skipped_tasks": counts.skipped,
        "reused_tasks": job.reused_tasks,
        "evictions": job.evictions,
    })
}

fn task_outcome(task: &Task) -> Value {
    json!({
        "index": task.index,
        "state": word(task.state().as_str_name(), "TASK_STATE_"),
        "cause": cause(task.cause()),
        "exit_code": task.exit_code,
        "signal": (task.signal != 0).then_some(task.signal),
        "worker": (!task.worker.is_empty()).then_some(&task.worker),
        "start_time": time(task.start_time),
        "end_time": time(task.end_time),
    })
}

/// The values that the summed columns had at the restore.
fn inherited_usage(Inherited { totals, cost_nanos }: &Inherited) -> Value {
    json!({
        "cost": format!("{cost_nanos}e-9"),
        "attempts": totals.attempts,
        "seconds": seconds(totals.seconds),
        "cpu_seconds": seconds(totals.cpu_seconds),
        "requested_cpu_seconds": seconds(totals.requested_cpu_seconds),
        "requested_gpu_seconds": seconds(totals.requested_gpu_seconds),
    })
}

fn seconds(seconds: f64) -> Value {
    json!(format!("{seconds:.3}"))
}

fn bigint(number: u64) -> Value {
    json!(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Replaces the characters that the database can't store by escapes such as `\u{1f600}`, also in the names of labels.
pub fn escape(value: &mut Value, is_unstorable: fn(char) -> bool) {
    let escaped = |text: &str| {
        text.chars().fold(String::new(), |mut text, character| {
            if is_unstorable(character) {
                text.extend(character.escape_unicode());
            } else {
                text.push(character);
            }
            text
        })
    };
    match value {
        Value::String(text) if text.contains(is_unstorable) => *text = escaped(text),
        Value::Object(fields) => {
            fields
                .values_mut()
                .for_each(|value| escape(value, is_unstorable));
            if fields.keys().any(|name| name.contains(is_unstorable)) {
                *fields = std::mem::take(fields)
                    .into_iter()
                    .map(|(name, value)| (escaped(&name), value))
                    .collect();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nul_is_escaped_and_other_text_is_kept() {
        let job = Job {
            name: "é\0'".into(),
            labels: [("a\0".into(), "\0".into())].into(),
            ..Job::default()
        };
        let row = row(
            "lab",
            "1",
            &End {
                job: job.into(),
                ..End::default()
            },
        );
        assert_eq!(
            (&row["name"], &row["labels"]),
            (&json!(r"é\u{0}'"), &json!({r"a\u{0}": r"\u{0}"}))
        );
    }
}
