//! `ListJobs`.

use std::time::Instant;

use proto::{limits, v1};
use serde_json::{Value, json};

use super::{
    Call,
    describe::summary,
    error::{ApiResult, ensure, invalid},
    job::BatchJob,
    json::shapes,
    names::{JobId, matches_glob, resource_name},
    paging::{SEARCH_TIME, invalid_token, next_token, page_size},
    status::{Status, epoch_ms},
};

/// The most jobs on a page of `ListJobs`.
const MAX_RESULTS: usize = 1_000;

shapes! {
    pub struct ListJobs {
        job_queue: Option<String>,
        array_job_id: Option<String>,
        multi_node_job_id: Option<String>,
        job_status: Option<Status>,
        filters: Vec<NamedValues>,
        max_results: Option<usize>,
        next_token: String,
    }

    struct NamedValues {
        name: String,
        values: Vec<String>,
    }
}

/// Summaries, and the next token.
type Page = (Vec<Value>, Option<String>);

pub async fn jobs(call: &Call, request: ListJobs) -> ApiResult<Value> {
    let size = page_size(
        "maxResults",
        request.max_results.map(|size| size.min(MAX_RESULTS)),
        MAX_RESULTS,
    )?;
    let (summaries, token) = match (
        &request.job_queue,
        &request.array_job_id,
        &request.multi_node_job_id,
    ) {
        (Some(queue), None, None) => {
            in_queue(call, resource_name(queue, "job-queue"), &request, size).await?
        }
        (None, Some(id), None) | (None, None, Some(id)) => {
            of_parent(call, id, &request, size).await?
        }
        _ => {
            return Err(invalid(
                "jobQueue",
                "or `arrayJobId` or `multiNodeJobId` is required, but only one of them",
            ));
        }
    };
    Ok(json!({ "jobSummaryList": summaries, "nextToken": token }))
}

async fn of_parent(call: &Call, id: &str, request: &ListJobs, size: usize) -> ApiResult<Page> {
    let parent = BatchJob::fetch_one(call, id).await?;
    ensure(
        request.array_job_id.is_none() || parent.is_array_parent(),
        "arrayJobId",
        "must name an array job",
    )?;
    ensure(
        request.array_job_id.is_some() || parent.is_multi_node_parent(),
        "multiNodeJobId",
        "must name a multi-node job",
    )?;
    let status = request.job_status.unwrap_or(Status::Running);
    let states = status.task_states();
    if states.is_empty() {
        return Ok(Page::default());
    }
    let job_id = parent.id.job;
    let page_token = request.next_token.clone();
    let query = v1::ListTasksRequest {
        job_id,
        states,
        page_size: size as u32,
        page_token,
        // Only an attempt has the exit code of a command that was stopped.
        attempts: status == Status::Failed,
        ..Default::default()
    };
    let page = call.grid.jobs().list_tasks(query).await?;
    let mut children: Vec<BatchJob> = page
        .tasks
        .into_iter()
        .map(|task| parent.with_task(task))
        .collect();
    if status == Status::Runnable {
        add_misconfiguration(call, &mut children).await?;
    }

    let summaries = children.iter().map(|child| summary(call, child)).collect();
    Ok((summaries, next_token(page.next_page_token)))
}

/// Marks the queued children of one job if they can never start. They all need the same, so one is inspected.
async fn add_misconfiguration(call: &Call, children: &mut [BatchJob]) -> ApiResult<()> {
    let first = children.first().map(|child| child.id);
    let Some(inspected) = BatchJob::fetch(call, first.as_slice()).await?.pop() else {
        return Ok(());
    };

    for child in children {
        child
            .misconfiguration
            .clone_from(&inspected.misconfiguration);
    }
    Ok(())
}

/// The caller's Batch jobs, newest first. A token is `JOB/TOKEN`: the job to go on with, and the grid's token for its page.
async fn in_queue(call: &Call, queue: &str, request: &ListJobs, size: usize) -> ApiResult<Page> {
    let filter = Filter::parse(request)?;
    let (newest, mut page_token) = parse_token(&request.next_token).ok_or_else(invalid_token)?;
    call.grid
        .queues()
        .get(v1::GetQueueRequest {
            name: queue.to_owned(),
        })
        .await?;
    let mut summaries = Vec::new();
    let started = Instant::now();
    loop {
        let page = call
            .grid
            .jobs()
            .list(filter.query(queue, &page_token))
            .await?;
        let candidates = page
            .jobs
            .iter()
            .filter(|job| job.id <= newest && filter.may_match(job));
        let ids: Vec<JobId> = candidates.map(|job| JobId::whole(job.id)).collect();
        for ids in ids.chunks(limits::INSPECTED_JOBS) {
            for job in BatchJob::fetch(call, ids)
                .await?
                .iter()
                .filter(|job| filter.matches(job))
            {
                if summaries.len() == size {
                    return Ok((summaries, Some(format!("{}/{page_token}", job.id))));
                }
                summaries.push(summary(call, job));
            }
        }
        page_token = page.next_page_token;
        if page_token.is_empty() || started.elapsed() > SEARCH_TIME {
            return Ok((
                summaries,
                next_token(page_token).map(|token| format!("{newest}/{token}")),
            ));
        }
    }
}

fn parse_token(token: &str) -> Option<(u64, String)> {
    if token.is_empty() {
        return Some((u64::MAX, String::new()));
    }
    let (job, page_token) = token.split_once('/')?;
    Some((job.parse().ok()?, page_token.to_owned()))
}

/// The conditions of a list. An empty list of values matches every job.
#[derive(Default)]
struct Filter<'a> {
    status: Option<Status>,
    /// In lower case.
    names: Vec<String>,
    definitions: &'a [String],
    shares: &'a [String],
    before_ms: Option<u64>,
    after_ms: Option<u64>,
}

impl<'a> Filter<'a> {
    fn parse(request: &'a ListJobs) -> ApiResult<Self> {
        let all = Self::default();
        let (name, values) = match &request.filters[..] {
            [] => {
                return Ok(Self {
                    status: request.job_status.or(Some(Status::Running)),
                    ..all
                });
            }
            [NamedValues { name, values }] if (1..=100).contains(&values.len()) => (name, values),
            _ => {
                return Err(invalid(
                    "filters",
                    "must have one filter, with 1 to 100 values",
                ));
            }
        };
        let time = || {
            values[0]
                .parse::<u64>()
                .map_err(|_| invalid("filters", "must give a time in milliseconds since 1970"))
        };
        Ok(match name.as_str() {
            "JOB_NAME" => Self {
                names: values
                    .iter()
                    .map(|name| name.to_ascii_lowercase())
                    .collect(),
                ..all
            },
            "JOB_DEFINITION" => Self {
                definitions: values,
                ..all
            },
            "SHARE_IDENTIFIER" => Self {
                shares: values,
                status: request.job_status,
                ..all
            },
            "BEFORE_CREATED_AT" => Self {
                before_ms: Some(time()?),
                ..all
            },
            "AFTER_CREATED_AT" => Self {
                after_ms: Some(time()?),
                ..all
            },
            _ => {
                let known = "JOB_NAME, JOB_DEFINITION, SHARE_IDENTIFIER, BEFORE_CREATED_AT or AFTER_CREATED_AT";
                return Err(invalid(
                    "filters",
                    &format!("has the unknown name `{name}`; expected {known}"),
                ));
            }
        })
    }

    /// The conditions that the grid can check.
    fn query(&self, queue: &str, page_token: &str) -> v1::ListJobsRequest {
        let name = if let [name] = &self.names[..] {
            name.trim_end_matches('*')
        } else {
            ""
        };
        v1::ListJobsRequest {
            queue: queue.to_owned(),
            states: Status::job_states(self.status),
            name_contains: name.to_owned(),
            created_after: self.after_ms.map(|ms| prost_types::Timestamp {
                seconds: (ms / 1_000) as i64,
                nanos: 0,
            }),
            page_size: MAX_RESULTS as u32,
            page_token: page_token.to_owned(),
            ..Default::default()
        }
    }

    /// Checks the conditions that don't need the job's annotation.
    fn may_match(&self, job: &v1::Job) -> bool {
        let created_ms = epoch_ms(job.create_time).unwrap_or(0);
        self.status
            .is_none_or(|status| status == Status::of_job(job))
            && any_or_empty(&self.names, |name| {
                matches_glob(name, &job.name.to_ascii_lowercase())
            })
            && self
                .before_ms
                .is_none_or(|before_ms| created_ms < before_ms)
            && self.after_ms.is_none_or(|after_ms| created_ms > after_ms)
    }

    fn matches(&self, job: &BatchJob) -> bool {
        let is_definition =
            |text: &str| text == job.definition() || matches_glob(text, job.definition_name());
        job.is_from_gateway()
            && self.may_match(&job.job)
            && any_or_empty(self.definitions, |text| {
                is_definition(resource_name(text, "job-definition"))
            })
            && any_or_empty(self.shares, |share| {
                job.annotation.share_identifier.as_deref() == Some(share)
            })
    }
}

fn any_or_empty(values: &[String], matches: impl Fn(&str) -> bool) -> bool {
    values.is_empty() || values.iter().any(|value| matches(value))
}
