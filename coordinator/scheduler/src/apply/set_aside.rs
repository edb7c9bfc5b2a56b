//! Takes jobs on which the rules panic out of the way, under any version of the rules.
//!
//! The code that grants, ends or archives a job may be what panics, so none of it runs for these jobs. Their records are
//! overwritten, and all derived data is then rebuilt as at a restart.

use std::{collections::BTreeMap, fmt};

use proto::v1::{AttemptKey, Cause, JobState};

use super::{
    TaskRange, Transition, cancel::given_back, dependencies::jobs_waiting_for, log_time_of_end,
    reports::unreported_fact,
};
use crate::{
    End, Event, State, Tombstone,
    job::{Counts, EndedAttempt, Job, Phase, Record, Span, TaskPhase},
};

/// The reason that a job shows once it is set aside.
pub const SET_ASIDE_REASON: &str =
    "it was set aside because it runs into a bug in the coordinators; ask the grid's operator";

/// Jobs to set aside, by id.
pub(crate) type FaultyJobs = BTreeMap<u64, Remedy>;

/// A way to set a job aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The unfinished tasks are cancelled at once. The job keeps its finished tasks, and its end is reported.
    Cancel,
    /// Only the job's outcome stays, as after `job rm`. An end that wasn't reported yet never is.
    Remove,
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cancel => "cancelled",
            Self::Remove => "removed",
        })
    }
}

impl Transition<'_> {
    /// Sets jobs of the state aside, before any command of the entry. Takes time in proportion to the state.
    pub(crate) fn set_aside(&mut self, jobs: &FaultyJobs) {
        if jobs.is_empty() {
            return;
        }

        let mut unfinished = Vec::new();
        for (&id, &remedy) in jobs {
            let job = self.state.jobs.get(id).expect("a suspect is in the state");
            if !job.ended() {
                unfinished.push(id);
            }
            stop_attempts(id, job, &mut self.events);
            self.changed_jobs.insert(id);

            match remedy {
                Remedy::Cancel => self.overwrite_as_cancelled(id),
                Remedy::Remove => self.state.overwrite_as_removed(id),
            }
        }

        let rebuilt = State::decode(self.state.encode());
        *self.state = rebuilt.expect("the state is readable without the jobs at fault");

        for id in unfinished {
            match jobs[&id] {
                Remedy::Cancel => self.state.post_job_end(id),
                Remedy::Remove => self.skip_tasks_waiting_for(id),
            }
            self.update_dependents(id);
        }
        self.settle();
    }

    /// Ends a job in its record alone.
    fn overwrite_as_cancelled(&mut self, id: u64) {
        let wall_ms = self.state.wall_ms;
        let time_ms = log_time_of_end(self.state.rules, self.state.time_ms);
        let before = self.state.before_ends(id);
        let job = self.state.jobs.get_mut(id).expect("it was looked up");

        cancel_all_tasks(id, job, wall_ms);
        job.end(wall_ms, time_ms);

        let extra = job.extra_mut();
        extra.reason = Some(SET_ASIDE_REASON.into());
        extra.stopped_ms = Some(wall_ms);
        extra.waiting_since_ms = None;
        extra.stalled_by = None;
        extra.gang = None;

        let count = job.tasks.count();
        let all_tasks = TaskRange {
            job: id,
            first: 0,
            count,
        };
        self.state.post_ends_since(before, Span::run(0, count));
        self.changed_tasks.push(all_tasks);
        self.twins.push(all_tasks);
    }

    /// Skips the blocked tasks of the jobs that wait for a removed job task by task. They would otherwise take its missing
    /// tasks for succeeded ones.
    fn skip_tasks_waiting_for(&mut self, removed: u64) {
        let dependents: Vec<u64> = jobs_waiting_for(&self.state.indexes.twins, removed).collect();

        for id in dependents {
            let before = self.state.before_ends(id);
            let job = self.state.jobs.get_mut(id).expect("what waits is a job");
            if job.counts.blocked == 0 {
                continue;
            }

            let count = job.tasks.count();
            let skipped = job
                .tasks
                .shift(0, count, TaskPhase::Blocked, TaskPhase::Skipped);
            job.counts.blocked -= skipped;
            job.counts.skipped += skipped;

            let extra = job.extra_mut();
            extra.reason = Some(format!("it waited for job {removed}, which was set aside").into());
            extra.stopped_ms = Some(self.state.wall_ms);

            self.state.post_ends_since(before, Span::run(0, count));
            self.touch_range(id, 0, count);
        }
    }
}

impl State {
    /// Replaces a job by its outcome, and leaves the indexes as they are.
    fn overwrite_as_removed(&mut self, id: u64) {
        let job = self.jobs.get(id).expect("it was looked up");
        let state = if job.ended() {
            job.state()
        } else {
            JobState::Cancelled
        };
        let exit_code = match state {
            JobState::Failed => job.exit_code(),
            _ => None,
        };

        let outcome = Tombstone {
            state,
            exit_code,
            first_segment: 0,
            segments: 0,
        };
        self.jobs.leave(id, outcome);
        self.history.cuts.remove(&id);
        self.history.part.take_if(|part| part.job == id);
    }
}

/// Tells the workers to kill a job's attempts, which end without waiting for that.
fn stop_attempts(id: u64, job: &Job, events: &mut Vec<Event>) {
    for (ordinal, record) in &job.records {
        let Some(lease) = record.lease() else {
            continue;
        };
        let session = lease.session;
        let key = attempt_key(id, *ordinal, record);
        let cause = Cause::Cancelled;

        events.push(Event::KillAsked {
            session,
            key,
            cause,
        });
        events.push(Event::AttemptEnded {
            session,
            key,
            cause,
            exit_code: 0,
            signal: 0,
            end: End::Cancelled,
        });
    }
}

/// Cancels every unfinished task, and counts all tasks again.
fn cancel_all_tasks(id: u64, job: &mut Job, wall_ms: i64) {
    for (ordinal, record) in std::mem::take(&mut job.records) {
        // Without a fact, a retry would reuse the attempt's number.
        if record.attempt > job.tasks.newest_attempt(ordinal) {
            let key = attempt_key(id, ordinal, &record);
            job.record_fact(ordinal, cancelled_fact(&key, &record, wall_ms));
        }
    }

    let count = job.tasks.count();
    for phase in [TaskPhase::Pending, TaskPhase::Active, TaskPhase::Blocked] {
        job.tasks.shift(0, count, phase, TaskPhase::Cancelled);
    }

    let count_of = |phase| job.tasks.count_in(0, count, phase);
    job.counts = Counts {
        succeeded: count_of(TaskPhase::Succeeded),
        failed: count_of(TaskPhase::Failed),
        cancelled: count_of(TaskPhase::Cancelled),
        skipped: count_of(TaskPhase::Skipped),
        ..Counts::default()
    };
}

/// The end of a task's latest attempt, with all that its record knows about it.
fn cancelled_fact(key: &AttemptKey, record: &Record, wall_ms: i64) -> EndedAttempt {
    let fact = match &record.phase {
        Phase::Leased(lease) => unreported_fact(lease, key, Cause::Cancelled, wall_ms),
        Phase::Publishing(publication) => publication.fact.clone(),
        Phase::Ended(end) => end.fact.clone(),
        Phase::Pending | Phase::Backoff { .. } => given_back(key.attempt, wall_ms),
    };

    EndedAttempt {
        place: TaskPhase::Cancelled,
        cause: Cause::Cancelled,
        ..fact
    }
}

fn attempt_key(job_id: u64, ordinal: u32, record: &Record) -> AttemptKey {
    AttemptKey {
        job_id,
        ordinal,
        attempt: record.attempt,
    }
}
