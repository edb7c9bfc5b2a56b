//! Quarantine of workers on which everything fails. Such a worker is free again fastest, so it would eat the queue.
//!
//! A worker is quarantined when many different jobs fail on it in a row within a short time, but only while tasks
//! succeed on other workers: if everything fails everywhere, the jobs are at fault. From rules 3 on one job is enough,
//! if its tasks fail on the worker and neighbouring tasks succeed elsewhere, to a degree that chance can't explain.
//! From rules 8 on these observations are only evidence, which `evidence.rs` weighs.

mod evidence;

use proto::v1::{AttemptKey, Cause};

use super::Transition;
use crate::{
    Event, Feature, State,
    job::{EndedAttempt, TaskPhase},
    limits,
    resources::session::{Row, Session},
};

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
/// faulty. Shells report these cases as 127 and 126.
fn wants_another_worker(fact: &EndedAttempt) -> bool {
    match fact.cause {
        Cause::CommandNotFound | Cause::CommandNotExecutable => true,
        cause => cause == Cause::ExitCode && matches!(fact.exit_code, 126 | 127),
    }
}

impl Transition<'_> {
    /// Updates a worker's health from the end of an attempt that wasn't asked to stop, and may quarantine the worker.
    pub(super) fn note_health(
        &mut self,
        session_id: u64,
        key: &AttemptKey,
        fact: &EndedAttempt,
        succeeded: bool,
    ) {
        let now_ms = self.state.time_ms;
        let needs_evidence = self.state.has(Feature::QuarantineEvidence);
        let Some(session) = self.state.sessions.get_mut(&session_id) else {
            return;
        };
        let health = &mut session.health;
        if succeeded {
            health.failed_jobs.clear();
            health.failed_row = Row::default();
            health.succeeded_ms = Some(now_ms);
            if needs_evidence {
                self.state.weigh_success(session_id, key);
            }
            return;
        }
        if !speaks_against_the_worker(fact.cause) {
            return;
        }
        if health.failed_jobs.is_empty() || now_ms - health.failing_since_ms > limits::QUARANTINE_MS
        {
            health.failed_jobs.clear();
            health.failing_since_ms = now_ms;
            health.evidence.failed_owners.clear();
        }
        if !health.failed_jobs.contains(&key.job_id)
            && health.failed_jobs.len() < limits::QUARANTINE_JOBS
        {
            health.failed_jobs.push(key.job_id);
        }
        if needs_evidence {
            return self.weigh_failure(session_id, key, fact);
        }
        if health.quarantined.is_some() {
            return;
        }
        let mut reason = self.state.fails_whatever_it_gets(session_id);
        if reason.is_none()
            && self.state.has(Feature::MachineSessions)
            && !wants_another_worker(fact)
        {
            reason = self.state.fails_what_others_do(session_id, key);
        }
        let Some(reason) = reason else { return };
        let session = self
            .state
            .sessions
            .get_mut(&session_id)
            .expect("it was found");
        session.health.quarantined = Some(reason.into());
        let silent = session.silent_since_ms.is_some();
        self.events.push(Event::SessionChanged {
            session: session_id,
            silent,
            draining: true,
        });
    }
}

impl State {
    /// The reason for a quarantine, if many different jobs failed on a worker in a row while tasks succeeded elsewhere.
    fn fails_whatever_it_gets(&self, session_id: u64) -> Option<String> {
        let health = &self.sessions.get(&session_id)?.health;
        let jobs = health.failed_jobs.len();
        let since_ms = health.failing_since_ms;
        let succeeds = |(id, other): (&u64, &Session)| {
            *id != session_id
                && other.accepts()
                && other.health.succeeded_ms.is_some_and(|at| at >= since_ms)
        };
        (jobs >= limits::QUARANTINE_JOBS && self.sessions.iter().any(succeeds)).then(|| {
            format!("{jobs} different jobs failed there in a row, while others succeeded elsewhere")
        })
    }

    /// Adds a failure to the worker's streak, and returns a reason for a quarantine if neighbouring tasks succeeded
    /// elsewhere. Neighbours are the fair comparison: faulty tasks are often adjacent, and are granted together.
    fn fails_what_others_do(&mut self, session_id: u64, key: &AttemptKey) -> Option<String> {
        let health = &self.sessions.get(&session_id)?.health;
        let counted = health.failed_row;
        // Another job keeps the streak only while it still fails here: its other tasks may run elsewhere for days.
        let goes_on = counted.job == key.job_id
            || health.failed_jobs.contains(&counted.job)
                && self.jobs.get(counted.job).is_some_and(|job| !job.ended());
        let mut row = if counted.count > 0 && goes_on {
            counted
        } else {
            Row {
                job: key.job_id,
                count: 0,
                lowest: key.ordinal,
                highest: key.ordinal,
            }
        };
        if row.job != key.job_id {
            return None;
        }
        row.count = row.count.saturating_add(1);
        (row.lowest, row.highest) = (row.lowest.min(key.ordinal), row.highest.max(key.ordinal));
        self.sessions.get_mut(&session_id)?.health.failed_row = row;
        // The test runs only at powers of two, so that a job whose tasks fail everywhere costs little.
        if row.count < limits::QUARANTINE_ROW || !row.count.is_power_of_two() {
            return None;
        }
        let job = self.jobs.get(row.job)?;
        let first = row
            .lowest
            .max(row.highest.saturating_sub(limits::QUARANTINE_SAMPLE));
        let mut succeeded = 0;
        let mut failed = 0;
        let elsewhere = |fact: &EndedAttempt| fact.session != session_id;
        for fact in (first..row.highest)
            .filter_map(|ordinal| job.newest_fact(ordinal))
            .filter(elsewhere)
        {
            succeeded += u32::from(fact.place == TaskPhase::Succeeded);
            failed +=
                u32::from(fact.place == TaskPhase::Failed && speaks_against_the_worker(fact.cause));
        }
        // A job can't take half of the grid out of use, whatever it does.
        let willing = self
            .sessions
            .values()
            .filter(|session| session.accepts())
            .count();
        let most_go_on = 2 * willing.saturating_sub(1) >= self.sessions.len();
        (most_go_on && is_no_chance(row.count, failed, succeeded)).then(|| {
            let Row { job, count, .. } = row;
            format!(
                "{count} tasks of job {job} failed there in a row, while {succeeded} next to them succeeded elsewhere"
            )
        })
    }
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
