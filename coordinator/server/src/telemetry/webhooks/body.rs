//! A webhook's body: a message for Slack, with the job's event beside it for other receivers.

use std::time::Duration;

use proto::v1::{Cause, Job, JobState};
use serde_json::{Value, json};

use crate::telemetry::events::detail::{since_epoch, word};

/// The body for a job's end and its event's `detail`.
///
/// Slack displays the block, in which it parses no mentions or links, and uses `text` for notifications. Chat servers without
/// blocks display `text` as Markdown, so names are code spans there.
pub fn body(job: &Job, detail: Value) -> Value {
    let id = job.id;
    let name = escape(&job.name);
    let owner = escape(&job.owner);
    let outcome = outcome(job);
    let sentence =
        |quote: char| format!("Job {id} {quote}{name}{quote} of {quote}{owner}{quote} {outcome}");
    json!({
        "text": sentence('`'),
        "blocks": [{ "type": "section", "text": { "type": "plain_text", "text": sentence('"'), "emoji": false } }],
        "unfurl_links": false,
        "unfurl_media": false,
        "detail": detail,
    })
}

/// Escapes Slack's three control characters, and replaces those that would end a code span.
fn escape(name: &str) -> String {
    let name = if name.is_empty() { "-" } else { name };
    let one_span = name.replace('`', "'").replace(char::is_control, " ");
    one_span
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// For example `failed after 8m (exit code 3). Tasks: 99 succeeded, 1 failed.`
fn outcome(job: &Job) -> String {
    let was = if matches!(job.state(), JobState::Cancelled | JobState::Skipped) {
        "was "
    } else {
        ""
    };
    let mut text = format!("{was}{}", word(job.state().as_str_name(), "JOB_STATE_"));
    if let Some((start, end)) = job.start_time.zip(job.end_time) {
        let seconds = since_epoch(end)
            .saturating_sub(since_epoch(start))
            .as_secs();
        text += &format!(
            " after {}",
            humantime::format_duration(Duration::from_secs(seconds))
        );
    }
    if job.state() == JobState::Failed && job.cause() != Cause::Unspecified {
        text += &format!(" ({})", cause(job));
    }
    if job.task_count > 1 {
        text += &format!(". Tasks: {}", task_counts(job));
    }
    text + "."
}

fn cause(job: &Job) -> String {
    match job.cause() {
        Cause::ExitCode => format!("exit code {}", job.exit_code()),
        Cause::Signal => format!("signal {}", job.signal),
        other => word(other.as_str_name(), "CAUSE_").replace('_', " "),
    }
}

fn task_counts(job: &Job) -> String {
    let tasks = job.tasks.unwrap_or_default();
    let counts = [
        (tasks.succeeded, "succeeded"),
        (tasks.failed, "failed"),
        (tasks.cancelled, "cancelled"),
        (tasks.skipped, "skipped"),
    ];
    let counts = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, state)| format!("{count} {state}"));
    counts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use proto::{Timestamp, v1::TaskCounts};

    use super::*;

    #[test]
    fn a_name_stays_text() {
        let job = Job {
            id: 42,
            name: "`<!channel>\n&".to_owned(),
            owner: "ann".to_owned(),
            state: JobState::Failed.into(),
            cause: Cause::ExitCode.into(),
            exit_code: Some(3),
            start_time: Some(Timestamp::default()),
            end_time: Some(Timestamp {
                seconds: 480,
                nanos: 5,
            }),
            task_count: 100,
            tasks: Some(TaskCounts {
                succeeded: 99,
                failed: 1,
                ..TaskCounts::default()
            }),
            ..Job::default()
        };
        let text = "Job 42 `'&lt;!channel&gt; &amp;` of `ann` failed after 8m (exit code 3). Tasks: 99 succeeded, 1 failed.";
        let body = body(&job, Value::Null);
        assert_eq!(body["text"], text);
        assert_eq!(body["blocks"][0]["text"]["text"], text.replace('`', "\""));
    }
}
