//! `millgrid support-bundle`: one JSON document for a report of a problem.
//!
//! Specs, logs, tokens and keys are never put into it. Of jobs, workers and queues only the fields that are listed here are, so
//! that a new field of theirs leaks nothing.

use std::{env, time::Duration};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    terminal,
    view::{cluster::Status, job::Job, output, pool::Pool, queue::Queue, worker::Worker},
};
use proto::v1::{GetClusterStatusRequest, ListJobsRequest, ListPoolsRequest};
use serde::Serialize;
use serde_json::{Value, json};

use super::doctor;

const JOB_FIELDS: &str =
    "id state held queue priority task_count tasks exit_code cause create_time start_time end_time";
const WORKER_FIELDS: &str =
    "name pool state capacity free running join_time certificate_expire_time";
const QUEUE_FIELDS: &str = "name weight paused draining limits guarantee queued running share";

/// The default timeout for the grid: the bundle matters most when it doesn't answer.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Prints the bundle. A part that can't be had holds its error instead.
pub async fn run(context: &Context) -> Result<(), Failure> {
    let names = env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    let variables: Vec<String> = names
        .filter(|name| name.starts_with("MILLGRID_") || name.starts_with("AWS_"))
        .collect();
    let (findings, grid) = tokio::join!(doctor::findings(context), grid(context));
    let mut bundle = json!({
        "schema": "millgrid/v1",
        "time": jiff::Timestamp::now(),
        "release": env!("CARGO_PKG_VERSION"),
        "system": format!("{} {}", env::consts::OS, env::consts::ARCH),
        "variables": variables,
        "configuration": context.config.explain(&context.globals),
        "doctor": part(findings),
        "grid": part(grid),
    });
    redact(&mut bundle, &secrets(&context.config.endpoints));
    output::document(&terminal::escape_json(format!("{bundle:#}")))?;
    context.note("the bundle contains your name and the names of files, hosts, workers and queues; review it before you share it");
    Ok(())
}

async fn grid(context: &Context) -> Result<Value, Failure> {
    let grid = context.grid()?;
    let grid = grid.until(
        grid.deadline()
            .unwrap_or(tokio::time::Instant::now() + DEFAULT_TIMEOUT),
    );
    let (status, queues, workers, pools, jobs) = tokio::join!(
        grid.cluster().status(GetClusterStatusRequest {}),
        grid.queues().all(),
        grid.workers().all(),
        grid.workers().pools(ListPoolsRequest::default()),
        grid.jobs().list(ListJobsRequest {
            all: true,
            page_size: 100,
            ..ListJobsRequest::default()
        }),
    );
    Ok(json!({
        "cluster": part(status.map(|status| Status::from(&status))),
        "queues": part(queues.map(|queues| only(QUEUE_FIELDS, queues.iter().map(Queue::from)))),
        "workers": part(workers.map(|workers| only(WORKER_FIELDS, workers.iter().map(Worker::from)))),
        "pools": part(pools.map(|all| all.pools.iter().map(Pool::from).collect::<Vec<_>>())),
        "jobs": part(jobs.map(|page| only(JOB_FIELDS, page.jobs.iter().map(Job::from)))),
    }))
}

fn part(found: Result<impl Serialize, impl ToString>) -> Value {
    found.map_or_else(
        |error| json!({ "error": error.to_string() }),
        |found| json!(found),
    )
}

fn only(fields: &str, rows: impl Iterator<Item = impl Serialize>) -> Vec<Value> {
    rows.map(|row| json!(row))
        .map(|row| {
            fields
                .split(' ')
                .map(|field| (field, row[field].clone()))
                .collect()
        })
        .collect()
}

/// The user names and passwords in URLs.
fn secrets(endpoints: &[String]) -> Vec<&str> {
    endpoints
        .iter()
        .filter_map(|url| url[..=url.rfind('@')?].splitn(2, "://").last())
        .collect()
}

/// Errors quote what they were given, so every text is looked at.
fn redact(value: &mut Value, secrets: &[&str]) {
    match value {
        // A key may have been given in the place of its path.
        Value::String(text) if text.contains("PRIVATE KEY") => *text = "[redacted]".to_owned(),
        Value::String(text) => secrets
            .iter()
            .for_each(|secret| *text = text.replace(secret, "[redacted]@")),
        Value::Array(values) => values.iter_mut().for_each(|value| redact(value, secrets)),
        Value::Object(values) => values.values_mut().for_each(|value| redact(value, secrets)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
