//! One sentence about a job or a task, for people.

use proto::v1::{self, Cause, JobState, Reason, TaskState};

use crate::{State, job::Job, view::state_of};

/// The most tasks among which a job's summary looks for one that wasn't reused.
const MAX_SCANNED_OUTPUTS: usize = 10_000;

impl State {
    pub(super) fn job_summary(&self, id: u64, job: &Job, reasons: &[Reason]) -> String {
        let counts = &job.counts;
        let total = job.tasks.count();
        let reason = job
            .extra
            .as_deref()
            .and_then(|extra| extra.reason.as_deref())
            .unwrap_or_default();
        let summary = match job.state() {
            JobState::Unspecified => String::new(),
            JobState::Waiting if job.not_before_ms().is_some() => {
                format!("job {id} waits{}", because(reasons))
            }
            JobState::Waiting => format!("job {id} waits for other jobs{}", because(reasons)),
            JobState::Queued => format!("job {id} is queued{}", because(reasons)),
            JobState::Running => {
                let rest = counts.pending + counts.backoff;
                let waiting = if rest > 0 {
                    format!(", {rest} are queued{}", because(reasons))
                } else {
                    String::new()
                };
                format!(
                    "job {id} runs: {} of {total} tasks have a worker{waiting}",
                    counts.active()
                )
            }
            JobState::Succeeded => format!("job {id} succeeded: all {total} tasks succeeded"),
            JobState::Failed => {
                let kinds: Vec<String> = job.failures().map_or_else(Vec::new, |failures| {
                    let mut groups: Vec<_> = failures.groups.iter().collect();
                    groups.sort_by_key(|(_, group)| std::cmp::Reverse(group.count));
                    groups
                        .into_iter()
                        .take(5)
                        .map(|((cause, exit_code, signal), group)| {
                            let cause = Cause::try_from(*cause).unwrap_or_default();
                            let end = describe_end(cause, Some(*exit_code), *signal, &group.detail);
                            format!("{} by {end}", group.count)
                        })
                        .collect()
                });
                let more = if reason.is_empty() {
                    String::new()
                } else {
                    format!("; {reason}")
                };
                format!(
                    "job {id} failed in {} of {total} tasks: {}{more}",
                    counts.failed,
                    kinds.join("; ")
                )
            }
            JobState::Cancelled if reason.is_empty() => format!("job {id} was cancelled"),
            JobState::Cancelled => format!("job {id} was cancelled: {reason}"),
            JobState::Skipped => format!("job {id} was skipped: {reason}"),
        };
        let mut kinds = job
            .failures()
            .into_iter()
            .flat_map(|failures| failures.groups.keys());
        let was_interrupted = kinds.any(|(cause, ..)| *cause == Cause::SpotReclaimed as i32);
        summary
            + &remarks_on_outputs(id, job)
            + &way_off_spot(job, &id.to_string(), was_interrupted)
    }

    pub(super) fn task_summary(
        &self,
        id: u64,
        job: &Job,
        ordinal: u32,
        reasons: &[Reason],
    ) -> String {
        let Some(task) = self.task(id, ordinal, false) else {
            return String::new();
        };
        let name = format!("task {id}.{}", task.index);
        let cause = Cause::try_from(task.cause).unwrap_or_default();
        match state_of(job, ordinal) {
            TaskState::Unspecified => String::new(),
            TaskState::Waiting if job.not_before_ms().is_some() || job.settings.sequential => {
                format!("{name} waits{}", because(reasons))
            }
            TaskState::Waiting => format!("{name} waits for other jobs{}", because(reasons)),
            TaskState::Queued => format!("{name} is queued{}", because(reasons)),
            TaskState::Leased if is_held_ahead(job, ordinal) => format!(
                "{name} is leased to worker `{}`, where it waits for another task to end",
                task.worker
            ),
            TaskState::Leased => format!(
                "{name} is leased to worker `{}`, which has not started it yet",
                task.worker
            ),
            TaskState::Running if task.publishing => {
                format!("{name} has exited with 0 and its outputs are being published")
            }
            TaskState::Running if job.is_uploading(ordinal) => format!(
                "{name} has exited with 0, and worker `{}` uploads its outputs",
                task.worker
            ),
            TaskState::Running => format!(
                "{name} runs on worker `{}` as attempt {}",
                task.worker, task.attempt
            ),
            TaskState::Succeeded => {
                let more = if task.detail.is_empty() { "" } else { "; " };
                format!(
                    "{name} succeeded on worker `{}`, attempt {}{more}{}",
                    task.worker, task.attempt, task.detail
                )
            }
            TaskState::Failed => {
                let end = describe_end(cause, task.exit_code, task.signal, &task.detail);
                let place = if task.worker.is_empty() {
                    String::new()
                } else {
                    format!(" on worker `{}`", task.worker)
                };
                // The nodes of a multi-node job are retried only together.
                let target = match job.settings.nodes() {
                    0 => format!("{id}.{}", task.index),
                    _ => id.to_string(),
                };
                let advice = way_off_spot(job, &target, cause == Cause::SpotReclaimed);
                format!(
                    "{name} failed by {end}, attempt {}{place}{advice}",
                    task.attempt
                )
            }
            TaskState::Cancelled => format!("{name} was cancelled"),
            TaskState::Skipped => {
                let reason = job
                    .extra
                    .as_deref()
                    .and_then(|extra| extra.reason.as_deref())
                    .unwrap_or_default();
                format!("{name} was skipped: {reason}")
            }
        }
    }
}

/// A further clause for a job or a task that Spot interruptions have failed; else empty.
fn way_off_spot(job: &Job, target: &str, was_interrupted: bool) -> String {
    if !was_interrupted || job.settings.requirements.excludes_spot() {
        return String::new();
    }
    format!(
        "; to avoid interruptions, run `millgrid retry {target} --failed --constraint lifecycle=on-demand`"
    )
}

/// Further clauses for a job's summary: outputs that were overwritten, and the first task that wasn't reused.
fn remarks_on_outputs(id: u64, job: &Job) -> String {
    let Some(extra) = job.extra.as_deref() else {
        return String::new();
    };
    let name = |ordinal: u32| format!("{id}.{}", job.index_of(ordinal).unwrap_or_default());
    let mut remarks = String::new();
    if let Some([one, other]) = extra.overwriting.map(|ordinals| ordinals.map(name)) {
        let count = extra.overwritten_outputs;
        remarks += &format!(
            "; tasks {one} and {other} published the same key (overwritten outputs: {count})"
        );
    }
    let mut outputs = extra.outputs.iter_from(0).take(MAX_SCANNED_OUTPUTS);
    let not_reused = outputs.find(|(ordinal, published)| {
        !published.manifest.not_reused.is_empty() && job.is_result(*ordinal, published)
    });
    if let Some((ordinal, run)) = not_reused {
        remarks += &format!(
            "; task {} was not reused: {}",
            name(ordinal),
            run.manifest.not_reused
        );
    }
    remarks
}

/// The first reason, as a part of a sentence.
fn because(reasons: &[Reason]) -> String {
    match reasons {
        [] => String::new(),
        [one] => format!(": {}", reason_text(one)),
        [first, _] => format!(": {}, and for 1 more reason", reason_text(first)),
        [first, rest @ ..] => format!(
            ": {}, and for {} more reasons",
            reason_text(first),
            rest.len()
        ),
    }
}

fn reason_text(reason: &Reason) -> String {
    let word = v1::WaitReason::try_from(reason.reason)
        .unwrap_or_default()
        .as_str_name();
    let word = word.trim_start_matches("WAIT_REASON_").to_lowercase();
    if reason.detail.is_empty() {
        word
    } else {
        format!("{word} ({})", reason.detail)
    }
}

/// Describes an end: its cause, exit code or signal, and detail.
pub(crate) fn describe_end(
    cause: Cause,
    exit_code: Option<i32>,
    signal: i32,
    detail: &str,
) -> String {
    let what = match cause {
        Cause::ExitCode => format!("exit code {}", exit_code.unwrap_or_default()),
        Cause::Signal => format!("signal {signal}"),
        Cause::Unspecified
        | Cause::OutOfMemory
        | Cause::TimeLimit
        | Cause::Stalled
        | Cause::QueueTimeLimit
        | Cause::SpotReclaimed
        | Cause::Preempted
        | Cause::WorkerLost
        | Cause::StageIn
        | Cause::StageOut
        | Cause::CommandNotFound
        | Cause::CommandNotExecutable
        | Cause::Infeasible
        | Cause::Cancelled
        | Cause::Gang
        | Cause::Dependency => cause
            .as_str_name()
            .trim_start_matches("CAUSE_")
            .to_lowercase(),
    };
    if detail.is_empty() {
        what
    } else {
        format!("{what} ({detail})")
    }
}

/// Whether a task has a lease that holds no capacity yet.
fn is_held_ahead(job: &Job, ordinal: u32) -> bool {
    let lease = job.records.get(&ordinal).and_then(|record| record.lease());
    lease.is_some_and(|lease| lease.ahead)
}
