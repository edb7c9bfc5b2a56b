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

    /// Updates a task's report. A request without numbers or without a message keeps the earlier ones.
    fn update(&mut self, index: u64, request: &ReportProgressRequest) {
        let mut report = self.take(index);

        if request.total > 0 {
            report.done = request.done;
            report.total = request.total;
        }
        if !request.message.is_empty() {
            report.message = staging::line(&request.message);
            self.speaker = index;
            self.newest.clone_from(&report.message);
        }

        self.done += u128::from(report.done);
        self.total += u128::from(report.total);
        self.done_parts += report.done_parts();
        self.by_index.insert(index, report);
    }

    /// The reported progress of one task. `may_read` is whether the caller may see its message.
    fn of_task(&self, job_id: u64, index: u64, may_read: bool) -> v1::Progress {
        let mut progress = v1::Progress {
            job_id,
            message_index: index,
            ..v1::Progress::default()
        };

        if let Some(report) = self.by_index.get(&index) {
            progress.done = report.done;
            progress.total = report.total;
            if may_read {
                progress.message.clone_from(&report.message);
            }
        }
        progress
    }

    /// The reported progress of all tasks together, with the newest message if the caller may read it.
    fn of_job(&self, state: &State, job_id: u64, may_read: bool) -> v1::Progress {
        let mut progress = v1::Progress {
            job_id,
            done: u64::try_from(self.done).unwrap_or(u64::MAX),
            total: u64::try_from(self.total).unwrap_or(u64::MAX),
            message_index: self.speaker,
            ..v1::Progress::default()
        };

        if progress.total > 0 {
            progress.job_percent = state.job(job_id).and_then(|job| self.job_percent(&job));
        }
        if may_read {
            progress.message.clone_from(&self.newest);
        }
        progress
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

        let done = request.done;
        let total = request.total;
        if done > total {
            let message = format!("{done} is more than the total of {total}");
            let hint = "give what is done first, e.g. 40 of 100";
            return Err(invalid("done", message, hint));
        }

        let reports = self.0.entry(task.job_id).or_default();
        reports.update(task.index, request);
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
        let count = request.job_ids.len();
        if count > limits::MAX_PAGE_SIZE {
            let message = format!("{count} jobs, {} at most", limits::MAX_PAGE_SIZE);
            return Err(invalid("job_ids", message, "ask in several calls"));
        }

        let rights = Rights::of(state, &origin.caller);
        let no_reports = Reports::default();
        let mut listed = Vec::new();

        for &job_id in &request.job_ids {
            let Some(whose) = state.whose(job_id) else {
                continue;
            };
            if !rights.may(Action::See, whose) {
                continue;
            }

            let reports = self.0.get(&job_id).unwrap_or(&no_reports);
            let may_read = rights.may(Action::Read, whose);
            let mut progress = match request.index {
                Some(index) => reports.of_task(job_id, index, may_read),
                None => reports.of_job(state, job_id, may_read),
            };

            // Each job's details cost a look at every session.
            if count == 1 {
                add_details(state, log_ms, sessions, request, &mut progress);
            }
            if has_content(&progress) {
                listed.push(progress);
            }
        }

        Ok(Response::ListProgress(ListProgressResponse {
            progress: listed,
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

/// Adds the details from workers that a request asks for.
fn add_details(
    state: &State,
    log_ms: u64,
    sessions: &Sessions,
    request: &ListProgressRequest,
    progress: &mut v1::Progress,
) {
    let job_id = progress.job_id;

    if request.staging {
        progress.staging = staging::sentences(state, sessions.staging_of(job_id), request.index);
    }
    if request.usage {
        progress.usage = usage_of(state, sessions, job_id, request.index);
    }
    if request.stragglers {
        let reported_usage = |session, key: &v1::AttemptKey| sessions.usage_of(session, key);
        progress.stragglers = state.stragglers(job_id, request.index, log_ms, reported_usage);
    }
}

fn has_content(progress: &v1::Progress) -> bool {
    let has_report = progress.total > 0 || !progress.message.is_empty();
    let has_details =
        !progress.usage.is_empty() || !progress.staging.is_empty() || progress.stragglers.is_some();

    has_report || has_details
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
