//! Ends as spans, in the JSON encoding of OTLP/HTTP: a job, below it its tasks, below each its attempts.
//!
//! Spans are offered once and never kept, so a collector that is down can't hold up events. The exporter adds the headers of
//! `OTEL_EXPORTER_OTLP_TRACES_HEADERS` or `OTEL_EXPORTER_OTLP_HEADERS`.

use std::time::{Duration, Instant, UNIX_EPOCH};

use opentelemetry::{
    InstrumentationScope, KeyValue,
    trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState},
};
use opentelemetry_otlp::{
    ExporterBuildError, Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig,
};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkError,
    trace::{SpanData, SpanEvents, SpanExporter as _, SpanLinks},
};
use proto::{
    Timestamp,
    v1::{JobState, TaskState},
};
use serde_json::Value;
use tracing::{info, warn};

use super::{
    End,
    detail::{detail, since_epoch},
};

/// Timeout of a request to the collector.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after a failure during which nothing is sent to the collector.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// The newest attempts of a task that get a span.
const ATTEMPTS: usize = 10;
/// The fields of an event that become attributes.
const ATTRIBUTES: [&str; 9] = [
    "grid",
    "job",
    "index",
    "name",
    "owner",
    "queue",
    "state",
    "cause",
    "exit_code",
];
/// The latest time of a span. OTLP counts nanoseconds in 64 bits, which some collectors read as signed.
const LATEST: Duration = Duration::from_nanos(i64::MAX as u64);

#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Client(#[from] millgrid_http::Failure),
    #[error(transparent)]
    Settings(#[from] ExporterBuildError),
    #[error(transparent)]
    Request(#[from] OTelSdkError),
}

/// An OpenTelemetry collector.
pub struct Collector {
    url: String,
    exporter: Option<SpanExporter>,
    failed: Option<Instant>,
}

impl Collector {
    pub fn new(url: String) -> Self {
        Self {
            url,
            exporter: None,
            failed: None,
        }
    }

    pub async fn send(&mut self, grid: &str, ends: &[End]) {
        if ends.is_empty()
            || self
                .failed
                .is_some_and(|failed| failed.elapsed() < FAILURE_BACKOFF)
        {
            return;
        }
        let sent = self
            .export(ends.iter().flat_map(|end| spans(grid, end)).collect())
            .await;
        match (&sent, self.failed) {
            (Err(trouble), None) => {
                warn!(%trouble, "can't send traces to the collector; they are dropped until it recovers")
            }
            (Ok(()), Some(_)) => info!("sending traces to the collector again"),
            _ => {}
        }
        self.failed = sent.is_err().then(Instant::now);
    }

    async fn export(&mut self, spans: Vec<SpanData>) -> Result<(), ExportError> {
        let exporter = match &self.exporter {
            Some(exporter) => exporter,
            None => self.exporter.insert(exporter(&self.url)?),
        };
        Ok(exporter.export(spans).await?)
    }
}

fn exporter(url: &str) -> Result<SpanExporter, ExportError> {
    let mut exporter = SpanExporter::builder()
        .with_http()
        .with_http_client(millgrid_http::client_for(url, REQUEST_TIMEOUT)?)
        .with_protocol(Protocol::HttpJson)
        .with_endpoint(url)
        // The exporter's retries would sleep on a thread of the runtime.
        .with_retry_policy(RetryPolicy::disabled())
        .build()?;
    exporter.set_resource(
        &Resource::builder_empty()
            .with_service_name("millgrid")
            .build(),
    );
    Ok(exporter)
}

fn spans(grid: &str, end: &End) -> Vec<SpanData> {
    let job = &end.job;
    // Ids are derived, so that every leader makes the same. X-Ray reads a trace's first four bytes as its start in seconds.
    let hash =
        |name: &str| *blake3::hash(format!("{grid}/{}/{name}", job.id).as_bytes()).as_bytes();
    let id =
        |name: &str| SpanId::from_bytes(*hash(name).first_chunk().expect("a hash has 32 bytes"));
    let mut trace = [0; 16];
    trace[..4].copy_from_slice(&(job.create_time.unwrap_or_default().seconds as u32).to_be_bytes());
    trace[4..].copy_from_slice(&hash("trace")[..12]);
    let trace = TraceId::from_bytes(trace);
    let span = |name: &str,
                parent: Option<&str>,
                times: [Option<Timestamp>; 2],
                failed: bool,
                attributes: Vec<KeyValue>| {
        let [start, end] =
            times.map(|time| UNIX_EPOCH + since_epoch(time.unwrap_or_default()).min(LATEST));
        SpanData {
            span_context: SpanContext::new(
                trace,
                id(name),
                TraceFlags::SAMPLED,
                false,
                TraceState::default(),
            ),
            parent_span_id: parent.map_or(SpanId::INVALID, id),
            parent_span_is_remote: false,
            // X-Ray makes a segment of a server's span, and subsegments of the others.
            span_kind: if parent.is_some() {
                SpanKind::Internal
            } else {
                SpanKind::Server
            },
            name: name.split(' ').next().unwrap_or(name).to_owned().into(),
            start_time: start,
            end_time: end.max(start),
            attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: if failed {
                Status::error("")
            } else {
                Status::Unset
            },
            instrumentation_scope: InstrumentationScope::builder("millgrid").build(),
        }
    };
    let detail = detail(grid, end);
    let attributes = ATTRIBUTES
        .iter()
        .filter_map(|name| attribute(name, &detail[name]))
        .collect();
    let Some(task) = &end.task else {
        return vec![
            span(
                "job",
                None,
                [job.create_time, job.end_time],
                job.state() == JobState::Failed,
                attributes,
            ),
            span(
                "waiting",
                Some("job"),
                [job.create_time, job.start_time.or(job.end_time)],
                false,
                Vec::new(),
            ),
        ];
    };
    let name = format!("task {}", task.index);
    let attempts = task.attempts.iter().rev().take(ATTEMPTS).map(|attempt| {
        let attributes = vec![
            KeyValue::new("millgrid.attempt", i64::from(attempt.number)),
            KeyValue::new("millgrid.worker", attempt.worker.clone()),
        ];
        span(
            &format!("attempt {} of {name}", attempt.number),
            Some(&name),
            [attempt.start_time.or(attempt.end_time), attempt.end_time],
            attempt.state() == TaskState::Failed,
            attributes,
        )
    });
    let own = span(
        &name,
        Some("job"),
        [job.create_time, task.end_time],
        task.state() == TaskState::Failed,
        attributes,
    );
    std::iter::once(own).chain(attempts).collect()
}

fn attribute(name: &str, value: &Value) -> Option<KeyValue> {
    let key = format!("millgrid.{name}");
    match value {
        Value::String(text) => Some(KeyValue::new(key, text.clone())),
        other => Some(KeyValue::new(key, other.as_i64()?)),
    }
}
