//! Time limits that count in log time from when a job's dependencies are met: how long its tasks may be queued before
//! their first start, and how long the job may take in all. (The keeper enforces the limit of a single attempt.)

use proto::v1::{AttemptKey, Cause};

use super::Transition;
use crate::{
    Event, State,
    job::{Job, Kill, Phase, Span, TaskPhase},
};

/// The position of the queue time limit in `Job::deadlines`.
const QUEUE: u8 = 0;
/// The position of a multi-node job's ready time there.
const READY: u8 = 2;

impl Transition<'_> {
    /// Enforces at most `most` expired limits, and returns their number.
    pub(super) fn end_limits(&mut self, most: u32) -> u32 {
        let mut count = 0;
        while let Some((_, id, which)) = self.overdue().filter(|_| count < most) {
            if which == READY {
                self.end_barrier(id);
            } else {
                self.note_over(id, which);
                if which == QUEUE {
                    self.end_waiting(id)
                } else {
                    self.end_all(id)
                }
            }
            self.settle();
            count += 1;
        }
        count
    }

    fn overdue(&self) -> Option<(u64, u64, u8)> {
        self.state
            .indexes
            .deadlines
            .get_min()
            .copied()
            .filter(|(due, ..)| *due <= self.state.time_ms)
    }

    fn note_over(&mut self, id: u64, which: u8) {
        let State { jobs, indexes, .. } = &mut *self.state;
        let job = jobs.get_mut(id).expect("a time limit is of a job");
        job.extra_mut().fired[usize::from(which)] = true;
        indexes.set_deadlines(id, job);
        self.touch(id);
    }

    /// Tasks that never had an attempt fail.
    fn end_waiting(&mut self, id: u64) {
        let limit_ms = self.job(id).settings.queue_time_limit_ms;
        self.fail_untried(
            id,
            Cause::QueueTimeLimit,
            format!("its limit of {} in the queue is over", span(limit_ms)),
        );
    }

    /// Fails the rest of a job whose total time limit has expired.
    fn end_all(&mut self, id: u64) {
        let limit_ms = self.job(id).settings.total_time_limit_ms;
        self.fail_rest(
            id,
            Cause::TimeLimit,
            format!("its total time limit of {} is over", span(limit_ms)),
        );
    }

    /// Fails the job's waiting tasks, and asks its leased tasks to stop.
    pub(super) fn fail_rest(&mut self, id: u64, cause: Cause, reason: String) {
        self.fail_untried(id, cause, reason);
        if self.stop_gang(id, cause).is_some() {
            return;
        }
        let State {
            jobs,
            indexes,
            index,
            wall_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(id).expect("it was found");
        let ordinals: Vec<u32> = job.records.keys().copied().collect();
        for ordinal in &ordinals {
            let record = job.records.get_mut(ordinal).expect("it was listed");
            let attempt = record.attempt;
            let memory_mib = record.memory_mib;
            match &mut record.phase {
                Phase::Leased(lease) => {
                    if !lease.is_stopped_for_good() {
                        lease.kill = Some(Kill {
                            index: *index,
                            cause,
                        });
                        let key = AttemptKey {
                            job_id: id,
                            ordinal: *ordinal,
                            attempt,
                        };
                        self.events.push(Event::KillAsked {
                            session: lease.session,
                            key,
                            cause,
                        });
                    }
                    continue;
                }
                // The task has succeeded, and only its outputs remain to be published.
                Phase::Publishing(_) | Phase::Ended(_) => continue,
                Phase::Backoff { until_ms } => {
                    indexes.timers.remove(&(*until_ms, id, *ordinal));
                    job.counts.backoff -= 1;
                }
                Phase::Pending if memory_mib > 0 => {
                    indexes.set_grown(id, job, *ordinal, memory_mib, false);
                    job.counts.grown -= 1;
                }
                Phase::Pending => job.counts.pending -= 1,
            }
            let mut fact = super::cancel::given_back(attempt, *wall_ms);
            (fact.place, fact.cause) = (TaskPhase::Failed, cause);
            if let Some(last) = job
                .newest_fact(*ordinal)
                .filter(|last| last.attempt >= attempt)
            {
                // The recorded fact of the last attempt is more informative, so it is kept.
                fact = last;
            } else {
                job.record_fact(*ordinal, fact.clone());
            }
            job.extra_mut().failures.add(*ordinal, &fact);
            job.records.remove(ordinal);
            job.tasks.set(*ordinal, TaskPhase::Failed);
            job.counts.failed += 1;
        }
        for ordinal in ordinals {
            self.touch_tasks(id, ordinal, 1);
        }
    }

    fn fail_untried(&mut self, id: u64, cause: Cause, reason: String) {
        let before = self.state.before_ends(id);
        let wall_ms = self.state.wall_ms;
        let job = self
            .state
            .jobs
            .get_mut(id)
            .expect("a time limit is of a job");
        let count = job.tasks.count();
        let mut failed = 0;
        for from in [TaskPhase::Pending, TaskPhase::Blocked] {
            let mut at = 0;
            while let Some((run, length)) = job.tasks.next(at, from) {
                at = run + length;
                // Requeued tasks have records, and are left alone.
                let tried: Vec<u32> = job
                    .records
                    .range(run..at)
                    .map(|(ordinal, _)| *ordinal)
                    .collect();
                let mut first = run;
                for end in tried.into_iter().chain([at]) {
                    failed += fail_run(job, first, end, from, cause);
                    first = end + 1;
                }
            }
        }
        if failed == 0 {
            return;
        }
        let extra = job.extra_mut();
        extra.stopped_ms = Some(wall_ms);
        extra.stopped_cause = cause;
        extra.reason = Some(reason.into());
        self.state.post_ends_since(before, Span::run(0, count));
        self.touch_range(id, 0, count);
    }

    fn job(&self, id: u64) -> &Job {
        self.state.jobs.get(id).expect("a time limit is of a job")
    }
}

/// Fails the tasks of `first..end` that are in place `from`, and returns their number.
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
fn span(milliseconds: u64) -> String {
    if milliseconds.is_multiple_of(1000) {
        format!("{} s", milliseconds / 1000)
    } else {
        format!("{milliseconds} ms")
    }
}
