//! Time limits that count in log time from when a job's dependencies are met: how long its tasks may be queued before
//! their first start, and how long the job may take in all. (The keeper enforces the limit of a single attempt.)

use proto::v1::{AttemptKey, Cause};

use super::{
    Transition,
    cancel::{ask_to_kill, given_back},
};
use crate::{
    State,
    job::{EndedAttempt, Job, JobSettings, Kill, Phase, Span, TaskPhase},
};

/// The position of the queue time limit in `Job::deadlines`.
const QUEUE: u8 = 0;
/// The position of the total time limit there.
const TOTAL: u8 = 1;
/// The position of a multi-node job's ready time there.
const READY: u8 = 2;

impl Transition<'_> {
    /// Enforces at most `most` expired limits, and returns their number.
    pub(super) fn end_limits(&mut self, most: u32) -> u32 {
        let mut count = 0;

        while count < most
            && let Some(&(due_ms, id, deadline)) = self.state.indexes.deadlines.get_min()
            && due_ms <= self.state.time_ms
        {
            match deadline {
                QUEUE => self.enforce_queue_time_limit(id),
                TOTAL => self.enforce_total_time_limit(id),
                READY => self.end_barrier(id),
                _ => unreachable!("a job has three deadlines"),
            }
            self.settle();
            count += 1;
        }

        count
    }

    /// Fails the tasks that never had an attempt.
    fn enforce_queue_time_limit(&mut self, id: u64) {
        self.disarm_time_limit(id, QUEUE);

        let limit = duration_text(self.limited_settings(id).queue_time_limit_ms);
        let reason = format!("its limit of {limit} in the queue is over");
        self.fail_untried(id, Cause::QueueTimeLimit, reason);
    }

    /// Fails the rest of the job.
    fn enforce_total_time_limit(&mut self, id: u64) {
        self.disarm_time_limit(id, TOTAL);

        let limit = duration_text(self.limited_settings(id).total_time_limit_ms);
        let reason = format!("its total time limit of {limit} is over");
        self.fail_rest(id, Cause::TimeLimit, reason);
    }

    /// Notes that a limit has expired, so that it is enforced only once.
    fn disarm_time_limit(&mut self, id: u64, deadline: u8) {
        let State { jobs, indexes, .. } = &mut *self.state;
        let job = jobs.get_mut(id).expect("a time limit is of a job");

        job.extra_mut().fired[usize::from(deadline)] = true;
        indexes.set_deadlines(id, job);
        self.touch(id);
    }

    /// The settings of a job that has a time limit.
    fn limited_settings(&self, id: u64) -> &JobSettings {
        let job = self.state.jobs.get(id).expect("a time limit is of a job");
        &job.settings
    }

    /// Fails the job's waiting tasks, and asks its leased tasks to stop.
    pub(super) fn fail_rest(&mut self, id: u64, cause: Cause, reason: String) {
        self.fail_untried(id, cause, reason);

        let has_gang = self.stop_gang(id, cause).is_some();
        if !has_gang {
            self.fail_tried(id, cause);
        }
    }

    /// Fails the tasks that wait for another attempt, and asks the leased ones to stop.
    fn fail_tried(&mut self, id: u64, cause: Cause) {
        let State {
            jobs,
            indexes,
            index,
            wall_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(id).expect("it was found");
        let kill = Kill {
            index: *index,
            cause,
        };
        let ordinals: Vec<u32> = job.records.keys().copied().collect();

        for &ordinal in &ordinals {
            let record = job.records.get_mut(&ordinal).expect("it was listed");
            let key = AttemptKey {
                job_id: id,
                ordinal,
                attempt: record.attempt,
            };
            let grown_mib = record.memory_mib;

            match &mut record.phase {
                Phase::Leased(lease) if lease.is_stopped_for_good() => {}
                Phase::Leased(lease) => self.events.push(ask_to_kill(lease, key, kill)),
                // The attempt is over, and only its outputs or the other nodes remain.
                Phase::Publishing(_) | Phase::Ended(_) => {}
                Phase::Backoff { until_ms } => {
                    indexes.timers.remove(&(*until_ms, id, ordinal));
                    job.counts.backoff -= 1;
                    fail_requeued(job, key, cause, *wall_ms);
                }
                Phase::Pending if grown_mib > 0 => {
                    indexes.set_grown(id, job, ordinal, grown_mib, false);
                    job.counts.grown -= 1;
                    fail_requeued(job, key, cause, *wall_ms);
                }
                Phase::Pending => {
                    job.counts.pending -= 1;
                    fail_requeued(job, key, cause, *wall_ms);
                }
            }
        }

        for ordinal in ordinals {
            self.touch_tasks(id, ordinal, 1);
        }
    }

    /// Fails the pending and blocked tasks that have no record. If there are any, the job keeps the cause and reason.
    fn fail_untried(&mut self, id: u64, cause: Cause, reason: String) {
        let before = self.state.before_ends(id);
        let job = self
            .state
            .jobs
            .get_mut(id)
            .expect("a time limit is of a job");

        let pending = fail_untried_in(job, TaskPhase::Pending, cause);
        let blocked = fail_untried_in(job, TaskPhase::Blocked, cause);
        if pending + blocked == 0 {
            return;
        }

        let extra = job.extra_mut();
        extra.stopped_ms = Some(self.state.wall_ms);
        extra.stopped_cause = cause;
        extra.reason = Some(reason.into());

        let count = job.tasks.count();
        self.state.post_ends_since(before, Span::run(0, count));
        self.touch_range(id, 0, count);
    }
}

/// Fails a task that waits for the attempt after `key`. The caller has taken it out of its former count and index.
fn fail_requeued(job: &mut Job, key: AttemptKey, cause: Cause, wall_ms: i64) {
    let AttemptKey {
        ordinal, attempt, ..
    } = key;

    let fact = match job.newest_fact(ordinal) {
        // The recorded fact of the last attempt is more informative, so it is kept.
        Some(recorded) if recorded.attempt >= attempt => recorded,
        _ => {
            let unstarted = EndedAttempt {
                place: TaskPhase::Failed,
                cause,
                ..given_back(attempt, wall_ms)
            };
            job.record_fact(ordinal, unstarted.clone());
            unstarted
        }
    };
    job.extra_mut().failures.add(ordinal, &fact);

    job.records.remove(&ordinal);
    job.tasks.set(ordinal, TaskPhase::Failed);
    job.counts.failed += 1;
}

/// Fails the tasks in a phase that have no record, and returns their number.
fn fail_untried_in(job: &mut Job, phase: TaskPhase, cause: Cause) -> u32 {
    let mut failed = 0;
    let mut position = 0;

    while let Some((run_first, run_length)) = job.tasks.next(position, phase) {
        let run_end = run_first + run_length;
        let records = job.records.range(run_first..run_end);
        let requeued: Vec<u32> = records.map(|(ordinal, _)| *ordinal).collect();

        // Only the gaps between the requeued tasks fail.
        let mut gap_first = run_first;
        for ordinal in requeued {
            failed += fail_run(job, gap_first, ordinal, phase, cause);
            gap_first = ordinal + 1;
        }
        failed += fail_run(job, gap_first, run_end, phase, cause);

        position = run_end;
    }

    failed
}

/// Fails the tasks of `first..end` that are in the phase `from`, which is pending or blocked. Returns their number.
fn fail_run(job: &mut Job, first: u32, end: u32, from: TaskPhase, cause: Cause) -> u32 {
    if first >= end {
        return 0;
    }

    let moved = job.tasks.shift(first, end, from, TaskPhase::Failed);
    if from == TaskPhase::Pending {
        job.counts.pending -= moved;
    } else {
        job.counts.blocked -= moved;
    }
    job.counts.failed += moved;
    job.extra_mut().failures.add_run(first, moved, cause);

    moved
}

/// Formats a duration for a message.
fn duration_text(milliseconds: u64) -> String {
    if milliseconds.is_multiple_of(1000) {
        format!("{} s", milliseconds / 1000)
    } else {
        format!("{milliseconds} ms")
    }
}
