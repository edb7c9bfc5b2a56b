//! Quarantine of workers on which everything fails. Such a worker is free again fastest, so it would eat the queue.
//!
//! A worker is quarantined when many different jobs fail on it in a row within a short time, but only while tasks
//! succeed on other workers: if everything fails everywhere, the jobs are at fault. From rules 3 on one job is enough,
//! if its tasks fail on the worker and neighbouring tasks succeed elsewhere, to a degree that chance can't explain.
//! From rules 8 on these observations are only evidence, which `evidence.rs` weighs.

mod evidence;

use proto::v1::{AttemptKey, Cause};

use super::{Transition, ends::is_success};
use crate::{
    Feature, State,
    job::{EndedAttempt, Job, TaskPhase},
    limits,
    resources::session::{Health, Row, Session},
};

/// The exit code of a shell whose command can't be executed.
const EXIT_NOT_EXECUTABLE: i32 = 126;
/// The exit code of a shell whose command doesn't exist.
const EXIT_NOT_FOUND: i32 = 127;

/// How the tasks next to a worker's failures have ended on other workers.
#[derive(Default)]
struct NeighbourEnds {
    succeeded: u32,
    /// Only the failures that may be a worker's fault.
    failed: u32,
}

/// Whether such an end may be its worker's fault.
fn speaks_against_the_worker(cause: Cause) -> bool {
    match cause {
        Cause::ExitCode
        | Cause::Signal
        | Cause::StageIn
        | Cause::StageOut
        | Cause::CommandNotFound
        | Cause::CommandNotExecutable => true,
        Cause::OutOfMemory
        | Cause::TimeLimit
        | Cause::Stalled
        | Cause::QueueTimeLimit
        | Cause::SpotReclaimed
        | Cause::Preempted
        | Cause::WorkerLost
        | Cause::Infeasible
        | Cause::Cancelled
        | Cause::Dependency
        | Cause::Gang
        | Cause::Unspecified => false,
    }
}

/// Whether the job's program is missing on the worker or built for another architecture, which doesn't make the worker
/// faulty.
fn wants_another_worker(fact: &EndedAttempt) -> bool {
    match fact.cause {
        Cause::CommandNotFound | Cause::CommandNotExecutable => true,
        Cause::ExitCode => matches!(fact.exit_code, EXIT_NOT_EXECUTABLE | EXIT_NOT_FOUND),
        _ => false,
    }
}

impl Transition<'_> {
    /// Updates a worker's health from the end of an attempt that wasn't asked to stop, and may quarantine the worker.
    pub(super) fn note_health(&mut self, session_id: u64, key: &AttemptKey, fact: &EndedAttempt) {
        let now_ms = self.state.time_ms;
        let needs_evidence = self.state.has(Feature::QuarantineEvidence);
        let Some(Session { health, .. }) = self.state.sessions.get_mut(&session_id) else {
            return;
        };

        if is_success(fact) {
            health.note_success(now_ms);
            if needs_evidence {
                self.state.weigh_success(session_id, key);
            }
        } else if speaks_against_the_worker(fact.cause) {
            health.note_failure(key.job_id, now_ms);
            if needs_evidence {
                self.weigh_failure(session_id, key, fact);
            } else {
                self.quarantine_without_evidence(session_id, key, fact);
            }
        }
    }

    /// The rule before [`Feature::QuarantineEvidence`]: either observation quarantines a worker at once, without expiry.
    fn quarantine_without_evidence(
        &mut self,
        session_id: u64,
        key: &AttemptKey,
        fact: &EndedAttempt,
    ) {
        let Some(session) = self.state.sessions.get(&session_id) else {
            return;
        };
        if session.health.quarantined.is_some() {
            return;
        }

        let mut reason = self.state.fails_whatever_it_gets(session_id);
        let compares_tasks =
            self.state.has(Feature::MachineSessions) && !wants_another_worker(fact);
        if reason.is_none() && compares_tasks {
            reason = self.state.fails_what_others_do(session_id, key);
        }

        if let Some(reason) = reason {
            let health = &mut self.state.live_session_mut(session_id).health;
            health.quarantined = Some(reason.into());
            self.announce_session_change(session_id);
        }
    }
}

impl Health {
    fn note_success(&mut self, now_ms: u64) {
        self.failed_jobs.clear();
        self.failed_row = Row::default();
        self.succeeded_ms = Some(now_ms);
    }

    /// Adds a job to those that failed on the worker within the current window of time.
    fn note_failure(&mut self, job_id: u64, now_ms: u64) {
        let begins_window =
            self.failed_jobs.is_empty() || now_ms - self.failing_since_ms > limits::QUARANTINE_MS;
        if begins_window {
            self.failed_jobs.clear();
            self.failing_since_ms = now_ms;
            self.evidence.failed_owners.clear();
        }

        if !self.failed_jobs.contains(&job_id) && self.failed_jobs.len() < limits::QUARANTINE_JOBS {
            self.failed_jobs.push(job_id);
        }
    }
}

impl State {
    /// The reason for a quarantine, if many different jobs failed on a worker in a row while tasks succeeded elsewhere.
    fn fails_whatever_it_gets(&self, session_id: u64) -> Option<String> {
        let health = &self.sessions.get(&session_id)?.health;
        let jobs = health.failed_jobs.len();
        if jobs < limits::QUARANTINE_JOBS {
            return None;
        }
        if !self.has_success_elsewhere(session_id, health.failing_since_ms) {
            return None;
        }

        Some(format!(
            "{jobs} different jobs failed there in a row, while others succeeded elsewhere"
        ))
    }

    /// Whether a task has succeeded since `since_ms` on another worker that still takes tasks.
    fn has_success_elsewhere(&self, session_id: u64, since_ms: u64) -> bool {
        self.sessions.iter().any(|(id, other)| {
            let has_succeeded = other.health.succeeded_ms.is_some_and(|ms| ms >= since_ms);
            *id != session_id && other.accepts() && has_succeeded
        })
    }

    /// Adds a failure to the worker's streak, and returns a reason for a quarantine if neighbouring tasks succeeded
    /// elsewhere. Neighbours are the fair comparison: faulty tasks are often adjacent, and are granted together.
    fn fails_what_others_do(&mut self, session_id: u64, key: &AttemptKey) -> Option<String> {
        let row = self.extend_failed_row(session_id, key)?;
        // The test runs only at powers of two, so that a job whose tasks fail everywhere costs little.
        if row.count < limits::QUARANTINE_ROW || !row.count.is_power_of_two() {
            return None;
        }

        let job = self.jobs.get(row.job)?;
        let NeighbourEnds { succeeded, failed } = neighbour_ends(job, &row, session_id);
        if !self.can_spare_a_worker() || !is_no_chance(row.count, failed, succeeded) {
            return None;
        }

        Some(format!(
            "{} tasks of job {} failed there in a row, while {succeeded} next to them succeeded elsewhere",
            row.count, row.job
        ))
    }

    /// Counts a failure in the worker's streak, and returns the streak; `None` if that stays another job's.
    fn extend_failed_row(&mut self, session_id: u64, key: &AttemptKey) -> Option<Row> {
        let health = &self.sessions.get(&session_id)?.health;
        let mut row = health.failed_row;

        let is_of_another_job = row.job != key.job_id;
        if is_of_another_job && self.keeps_failed_row(health) {
            return None;
        }
        if is_of_another_job || row.count == 0 {
            row = Row {
                job: key.job_id,
                count: 0,
                lowest: key.ordinal,
                highest: key.ordinal,
            };
        }

        row.count = row.count.saturating_add(1);
        row.lowest = row.lowest.min(key.ordinal);
        row.highest = row.highest.max(key.ordinal);
        self.sessions.get_mut(&session_id)?.health.failed_row = row;
        Some(row)
    }

    /// Whether a streak's job keeps it when another job fails. It does so only while it still fails on this worker,
    /// since its other tasks may run elsewhere for days.
    fn keeps_failed_row(&self, health: &Health) -> bool {
        let row = &health.failed_row;

        row.count > 0
            && health.failed_jobs.contains(&row.job)
            && self.jobs.get(row.job).is_some_and(|job| !job.ended())
    }

    /// Whether at least half of all workers would still take tasks without one more. That way no job can take half of
    /// the grid out of use, whatever it does.
    fn can_spare_a_worker(&self) -> bool {
        let accepting = self.sessions.values().filter(|session| session.accepts());
        let remaining = accepting.count().saturating_sub(1);

        2 * remaining >= self.sessions.len()
    }
}

/// Counts the ends on other workers among the tasks that lie between those of a session's streak of failures.
fn neighbour_ends(job: &Job, row: &Row, session_id: u64) -> NeighbourEnds {
    let sample_first = row.highest.saturating_sub(limits::QUARANTINE_SAMPLE);
    let ordinals = row.lowest.max(sample_first)..row.highest;

    let mut ends = NeighbourEnds::default();
    for fact in ordinals.filter_map(|ordinal| job.newest_fact(ordinal)) {
        if fact.session == session_id {
            continue;
        }

        if fact.place == TaskPhase::Succeeded {
            ends.succeeded += 1;
        } else if fact.place == TaskPhase::Failed && speaks_against_the_worker(fact.cause) {
            ends.failed += 1;
        }
    }
    ends
}

/// Whether all tasks on this worker would fail by chance at most once in [`limits::QUARANTINE_ODDS`] cases, if failures
/// were independent of the worker (Fisher's exact test).
fn is_no_chance(failed_here: u32, failed_elsewhere: u32, succeeded_elsewhere: u32) -> bool {
    let here = u128::from(failed_here);
    let elsewhere = u128::from(failed_elsewhere);

    // The odds against chance, in thousandths; each success elsewhere raises them.
    let mut odds = 1_000;
    for success in 1..=u128::from(succeeded_elsewhere) {
        odds = odds * (here + elsewhere + success) / (elsewhere + success);
        if odds >= 1_000 * limits::QUARANTINE_ODDS {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_fail_here_the_fewer_successes_elsewhere_say_it() {
        for (here, failed, succeeded, expected) in [
            (8, 0, 8, false),
            (8, 0, 17, true),
            (64, 0, 4, false),
            (64, 0, 5, true),
            // Every other task fails, wherever it runs.
            (16, 16, 16, false),
            (8, 500, 500, false),
            (1_024, 0, 0, false),
            (u32::MAX, u32::MAX, 1_024, true),
        ] {
            assert_eq!(
                is_no_chance(here, failed, succeeded),
                expected,
                "{here} here, {failed} of {succeeded} there"
            );
        }
    }
}
