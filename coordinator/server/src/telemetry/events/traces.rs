//! Ends as spans, in the JSON encoding of OTLP/HTTP: a job, below it its tasks, below each its attempts.
//!
//! Spans are offered once and never kept, so a collector that is down can't hold up events.

use std::time::{Duration, Instant};

use proto::{
    Timestamp,
    v1::{JobState, TaskState},
};
use serde_json::{Value, json};
use tracing::{info, warn};

use super::{
    detail::{detail, since_epoch},
    ends::End,
};

/// Timeout of a request to the collector.
const PATIENCE: Duration = Duration::from_secs(2);
/// After a failure the collector is left alone for so long.
const REST: Duration = Duration::from_secs(10);
/// The newest attempts of a task that get a span.
const ATTEMPTS: usize = 10;
/// The fields of an event that become attributes.
const ATTRIBUTES: [&str; 9] = ["grid", "job", "index", "name", "owner", "queue", "state", "cause", "exit_code"];
/// `SpanKind` of OTLP. X-Ray makes a segment of a server's span, and subsegments of the others.
const INTERNAL: u8 = 1;
const SERVER: u8 = 2;
/// `StatusCode` of OTLP.
const UNSET: u8 = 0;
const ERROR: u8 = 2;

/// An OpenTelemetry collector.
pub struct Collector {
    url: String,
    http: Option<millgrid_http::Service>,
    failed: Option<Instant>,
}

impl Collector {
    pub fn new(url: String) -> Self {
        Self { url, http: None, failed: None }
    }

    pub async fn send(&mut self, grid: &str, ends: &[End]) {
        if ends.is_empty() || self.failed.is_some_and(|failed| failed.elapsed() < REST) {
            return;
        }
        let spans: Vec<Value> = ends.iter().flat_map(|end| spans(grid, end)).collect();
        let resource = json!({"attributes": [attribute("service.name", &json!("millgrid"))]});
        let body = json!({"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": spans}]}]});
        let sent = self.post(body.to_string()).await;
        match (&sent, self.failed) {
            (Err(trouble), None) => {
                warn!(%trouble, "can't send traces to the collector; they are dropped until it recovers")
            }
            (Ok(()), Some(_)) => info!("sending traces to the collector again"),
            _ => {}
        }
        self.failed = sent.is_err().then(Instant::now);
    }

    async fn post(&mut self, body: String) -> Result<(), millgrid_http::Failure> {
        let http = match &self.http {
            Some(http) => http,
            None => self.http.insert(millgrid_http::Service::at(&self.url)?),
        };
        let headers = [("content-type", "application/json")];
        http.send(&self.url, &headers, body.into(), PATIENCE).await?.succeeded().map(drop)
    }
}

fn spans(grid: &str, end: &End) -> Vec<Value> {
    let job = &end.job;
    // Ids are derived, so that every leader makes the same. X-Ray reads a trace's first four bytes as its start in seconds.
    let id = |name: &str, digits: usize| {
        blake3::hash(format!("{grid}/{}/{name}", job.id).as_bytes()).to_hex()[..digits].to_owned()
    };
    let trace = format!("{:08x}{}", job.create_time.unwrap_or_default().seconds as u32, id("trace", 24));
    let span =
        |name: &str, parent: Option<&str>, times: [Option<Timestamp>; 2], failed: bool, attributes: Vec<Value>| {
            let [start, end] = times.map(|time| since_epoch(time.unwrap_or_default()).as_nanos().min(i64::MAX as u128));
            json!({
                "traceId": trace,
                "spanId": id(name, 16),
                "parentSpanId": parent.map(|parent| id(parent, 16)).unwrap_or_default(),
                "name": name.split(' ').next(),
                "kind": if parent.is_some() { INTERNAL } else { SERVER },
                "startTimeUnixNano": start.to_string(),
                "endTimeUnixNano": end.max(start).to_string(),
                "status": {"code": if failed { ERROR } else { UNSET }},
                "attributes": attributes,
            })
        };
    let detail = detail(grid, end);
    let attributes =
        ATTRIBUTES.iter().filter_map(|name| attribute(&format!("millgrid.{name}"), &detail[name])).collect();
    let Some(task) = &end.task else {
        return vec![
            span("job", None, [job.create_time, job.end_time], job.state() == JobState::Failed, attributes),
            span("waiting", Some("job"), [job.create_time, job.start_time.or(job.end_time)], false, Vec::new()),
        ];
    };
    let name = format!("task {}", task.index);
    let attempts = task.attempts.iter().rev().take(ATTEMPTS).map(|attempt| {
        let attributes = [
            attribute("millgrid.attempt", &json!(attempt.number)),
            attribute("millgrid.worker", &json!(attempt.worker)),
        ];
        span(
            &format!("attempt {} of {name}", attempt.number),
            Some(&name),
            [attempt.start_time.or(attempt.end_time), attempt.end_time],
            attempt.state() == TaskState::Failed,
            attributes.into_iter().flatten().collect(),
        )
    });
    let own = span(&name, Some("job"), [job.create_time, task.end_time], task.state() == TaskState::Failed, attributes);
    std::iter::once(own).chain(attempts).collect()
}

fn attribute(key: &str, value: &Value) -> Option<Value> {
    let value = match value {
        Value::String(text) => json!({"stringValue": text}),
        other => json!({"intValue": other.as_i64()?.to_string()}),
    };
    Some(json!({"key": key, "value": value}))
}
