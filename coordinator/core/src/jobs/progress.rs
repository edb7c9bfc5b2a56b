//! The progress reports of running tasks. They are for display only: the leader keeps them in memory, outside the log,
//! until the attempt ends. A job's newest message outlasts the task that gave it.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::{Refusal, call_response::Response},
    v1::{
        self, ListProgressRequest, ListProgressResponse, ReportProgressRequest,
        ReportProgressResponse,
    },
};
use scheduler::{End, Event, State};

use crate::{
    auth::authorization::{Action, Rights},
    calls::CallOrigin,
    jobs::staging,
    limits,
    refusal::{self, invalid},
    workers::sessions::Sessions,
};

/// The unit in which shares of a task are summed.
const PARTS_PER_TASK: u128 = 1_000_000;

/// The reports, by job. Memory is bounded: an attempt has one report of limited size, and a job has one message.
#[derive(Debug, Default)]
pub(crate) struct Progress(BTreeMap<u64, Reports>);

#[derive(Debug, Default)]
struct Reports {
    by_index: BTreeMap<u64, Report>,
    /// Sums over `by_index`, so that a read costs the same for any number of tasks.
    done: u128,
    total: u128,
    done_parts: u128,
    /// Index of the task that gave a message last.
    speaker: u64,
    /// The message of `speaker`; empty if there is none.
    newest: String,
}

#[derive(Debug, Default)]
struct Report {
    done: u64,
    total: u64,
    message: String,
}

impl Report {
    /// The share of its task that is done, of [`PARTS_PER_TASK`].
    fn done_parts(&self) -> u128 {
        (u128::from(self.done) * PARTS_PER_TASK).div_ceil(self.total.max(1).into())
    }
}

impl Reports {
    /// How much of an array is done. The nodes of a multi-node job do one piece of work together, so they are no array.
    fn job_percent(&self, job: &v1::Job) -> Option<u32> {
        if job.task_count <= 1 || job.nodes > 0 {
            return None;
        }

        let counts = job.tasks?;
        let ended = counts.succeeded + counts.failed + counts.cancelled + counts.skipped;
        let done_parts = u128::from(ended) * PARTS_PER_TASK + self.done_parts;
        let all_parts = u128::from(job.task_count) * PARTS_PER_TASK;
        u32::try_from((done_parts * 100 / all_parts).min(100)).ok()
    }

    fn take(&mut self, index: u64) -> Report {
        let report = self.by_index.remove(&index).unwrap_or_default();
        self.done -= u128::from(report.done);
        self.total -= u128::from(report.total);
        self.done_parts -= report.done_parts();
        report
    }
}

impl Progress {
    /// Takes a task's report. Its worker was found to hold the attempt in this same step.
    pub(crate) fn report(
        &mut self,
        origin: &CallOrigin,
        request: &ReportProgressRequest,
    ) -> Result<Response, Refusal> {
        let Some(task) = origin.parent else {
            let message = "only a task has progress to report";
            let hint = "call this from inside a task";
            return Err(refusal::refusal(
                refusal::Code::FailedPrecondition,
                ErrorReason::NotATask,
                message,
                hint,
            ));
        };
        if request.done > request.total {
            let message = format!(
                "{} is more than the total of {}",
                request.done, request.total
            );
            return Err(invalid(
                "done",
                message,
                "give what is done first, e.g. 40 of 100",
            ));
        }
        let reports = self.0.entry(task.job_id).or_default();
        let mut report = reports.take(task.index);
        if request.total > 0 {
            (report.done, report.total) = (request.done, request.total);
        }
        if !request.message.is_empty() {
            (report.message, reports.speaker) = (staging::line(&request.message), task.index);
            reports.newest.clone_from(&report.message);
        }
        reports.done += u128::from(report.done);
        reports.total += u128::from(report.total);
        reports.done_parts += report.done_parts();
        reports.by_index.insert(task.index, report);
        Ok(Response::ReportProgress(ReportProgressResponse {}))
    }

    /// Lists progress. Numbers need the right to see a job; a message is output, and needs the right to read logs.
    pub(crate) fn list(
        &self,
        state: &State,
        log_ms: u64,
        sessions: &Sessions,
        origin: &CallOrigin,
        request: &ListProgressRequest,
    ) -> Result<Response, Refusal> {
        if request.job_ids.len() > limits::MAX_PAGE_SIZE {
            let message = format!(
                "{} jobs, {} at most",
                request.job_ids.len(),
                limits::MAX_PAGE_SIZE
            );
            return Err(invalid("job_ids", message, "ask in several calls"));
        }
        let rights = Rights::of(state, &origin.caller);
        let silent = Reports::default();
        let of_job = |job_id: &u64| {
            let reports = self.0.get(job_id).unwrap_or(&silent);
            let whose = state
                .whose(*job_id)
                .filter(|whose| rights.may(Action::See, *whose))?;
            let fitted = |sum: u128| u64::try_from(sum).unwrap_or(u64::MAX);
            let (done, total) = match request.index {
                Some(index) => reports
                    .by_index
                    .get(&index)
                    .map_or((0, 0), |report| (report.done, report.total)),
                None => (fitted(reports.done), fitted(reports.total)),
            };
            let job_percent = if request.index.is_none() && total > 0 {
                state.job(*job_id).and_then(|job| reports.job_percent(&job))
            } else {
                None
            };
            let message_index = request.index.unwrap_or(reports.speaker);
            let said = match request.index {
                Some(index) => reports.by_index.get(&index).map(|report| &report.message),
                None => Some(&reports.newest),
            };
            let message = said
                .filter(|_| rights.may(Action::Read, whose))
                .cloned()
                .unwrap_or_default();
            // Each job costs a look at every session.
            let staging = match request.staging && request.job_ids.len() == 1 {
                true => staging::sentences(state, sessions.staging_of(*job_id), request.index),
                false => Vec::new(),
            };
            let usage = match request.usage && request.job_ids.len() == 1 {
                true => usage_of(state, sessions, *job_id, request.index),
                false => Vec::new(),
            };
            let reported_usage = |session, key: &v1::AttemptKey| sessions.usage_of(session, key);
            let stragglers = match request.stragglers && request.job_ids.len() == 1 {
                true => state.stragglers(*job_id, request.index, log_ms, reported_usage),
                false => None,
            };

            let has_details = !usage.is_empty() || !staging.is_empty() || stragglers.is_some();
            (total > 0 || !message.is_empty() || has_details).then_some(v1::Progress {
                job_id: *job_id,
                done,
                total,
                job_percent,
                message,
                message_index,
                staging,
                usage,
                stragglers,
            })
        };
        Ok(Response::ListProgress(ListProgressResponse {
            progress: request.job_ids.iter().filter_map(of_job).collect(),
        }))
    }

    /// Forgets the reports of attempts whose leases are over, and the messages of jobs that have ended.
    pub(crate) fn forget(&mut self, state: &State, events: &[Event]) {
        if self.0.is_empty() {
            return;
        }
        for event in events {
            let (job, ordinal) = match event {
                Event::AttemptEnded { key, .. } | Event::AttemptReturned { key, .. } => {
                    (key.job_id, Some(key.ordinal))
                }
                Event::JobChanged { job } => (*job, None),
                _ => continue,
            };
            let Some(reports) = self.0.get_mut(&job) else {
                continue;
            };
            if let Some(index) = ordinal.and_then(|ordinal| state.index_of(job, ordinal)) {
                reports.take(index);
                // The message would pass for one of the next attempt.
                if index == reports.speaker
                    && matches!(
                        event,
                        Event::AttemptEnded {
                            end: End::Retried { .. },
                            ..
                        }
                    )
                {
                    reports.newest.clear();
                }
            }
            if state.job_has_ended(job)
                || (reports.by_index.is_empty() && reports.newest.is_empty())
            {
                self.0.remove(&job);
            }
        }
    }
}

/// The current usage of a job's tasks, or of the one with this index. Only the worker that holds a task is believed.
fn usage_of(state: &State, sessions: &Sessions, job: u64, only: Option<u64>) -> Vec<v1::TaskUsage> {
    let of_task = |(session, report): (u64, &v1::AttemptUsage)| {
        let key = report
            .attempt
            .filter(|key| key.job_id == job && state.holds(session, key))?;
        let index = state
            .index_of(job, key.ordinal)
            .filter(|index| only.is_none_or(|only| only == *index))?;
        Some(v1::TaskUsage {
            index,
            cpu_milli: report.cpu_milli,
            memory_mib: report.memory_mib,
        })
    };
    let mut usage: Vec<_> = sessions
        .usage()
        .filter_map(of_task)
        .take(limits::MAX_PAGE_SIZE)
        .collect();
    usage.sort_by_key(|task| task.index);
    usage
}
