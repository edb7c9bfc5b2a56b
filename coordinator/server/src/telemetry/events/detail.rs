//! An event's content. Each field is named here; none holds a job's command, environment, secrets or output.

use std::time::{Duration, UNIX_EPOCH};

use proto::{Timestamp, v1::Cause};
use serde_json::{Value, json};

use crate::{
    clock::LAST_SECOND,
    telemetry::outbox::{End, SkippedSlot},
};

/// The event's `detail`.
pub fn detail(grid: &str, End { job, task, .. }: &End) -> Value {
    let counts = job.tasks.unwrap_or_default();
    let mut detail = match task {
        None => json!({
            "state": word(job.state().as_str_name(), "JOB_STATE_"),
            "cause": cause(job.cause()),
            "exit_code": job.exit_code,
            "start_time": time(job.start_time),
            "end_time": time(job.end_time),
            "tasks": {
                "succeeded": counts.succeeded,
                "failed": counts.failed,
                "cancelled": counts.cancelled,
                "skipped": counts.skipped,
            },
        }),
        Some(task) => json!({
            "state": word(task.state().as_str_name(), "TASK_STATE_"),
            "cause": cause(task.cause()),
            "exit_code": task.exit_code,
            "start_time": time(task.start_time),
            "end_time": time(task.end_time),
            "index": task.index,
            "attempt": task.attempt,
            "worker": Some(&task.worker).filter(|worker| !worker.is_empty()),
        }),
    };
    let which = match task {
        None => job
            .end_time
            .map_or(0, |time| since_epoch(time).as_millis())
            .to_string(),
        Some(task) => format!("{}/{}", task.index, task.attempt),
    };
    detail["key"] = json!(format!(
        "{}/{which}/{}",
        job.id,
        detail["state"].as_str().unwrap_or_default()
    ));
    detail["grid"] = json!(grid);
    detail["job"] = json!(job.id);
    detail["name"] = json!(job.name);
    detail["owner"] = json!(job.owner);
    detail["queue"] = json!(job.queue);
    detail["labels"] = json!(job.labels);
    detail["create_time"] = json!(time(job.create_time));
    detail
}

/// The `detail` of a slot that got no run. It leaves out the text of a refusal, which may name secrets and folders.
pub fn slot_detail(grid: &str, slot: &SkippedSlot) -> Value {
    json!({
        "grid": grid,
        "key": slot.key,
        "schedule": slot.name,
        "owner": slot.owner,
        "slot": time(slot.run.slot),
        "reason": word(slot.run.reason().as_str_name(), "SLOT_REASON_"),
        "missed_after": time(slot.run.missed_after),
    })
}

/// A time, moved into the years 1970 to 9999.
pub fn since_epoch(time: Timestamp) -> Duration {
    Duration::new(
        time.seconds.clamp(0, LAST_SECOND) as u64,
        time.nanos.clamp(0, 999_999_999) as u32,
    )
}

pub fn time(time: Option<Timestamp>) -> Option<String> {
    time.map(|time| humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch(time)).to_string())
}

pub fn cause(cause: Cause) -> Option<String> {
    (cause != Cause::Unspecified).then(|| word(cause.as_str_name(), "CAUSE_"))
}

pub fn word(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_that_a_worker_reports_can_be_written() {
        let written = |seconds| time(Some(Timestamp { seconds, nanos: -1 }));
        assert_eq!(
            written(i64::MIN).as_deref(),
            Some("1970-01-01T00:00:00.000Z")
        );
        assert_eq!(
            written(i64::MAX).as_deref(),
            Some("9999-12-31T23:59:59.000Z")
        );
    }
}
