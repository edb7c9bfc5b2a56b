//! The end of an attempt, and what it means for its task: the one place where tasks end or are tried again.

use std::sync::Arc;

use bytes::Bytes;
use proto::v1::{AttemptKey, Cause};

use super::Transition;
use crate::{
    Event, Feature, State,
    job::{
        EndedAttempt, Job, JobSettings, Lease, Phase, Publication, Record, Rule, Span, TaskPhase,
    },
    limits,
    state::{indexes::Indexes, outcome::End},
};

/// A retry rule names a signal as a shell does: by this number plus the signal's.
const SIGNAL_EXIT_BASE: i32 = 128;
/// The code by which a retry rule names an attempt that ran out of memory, unless its command has one of its own.
const OUT_OF_MEMORY_EXIT: i32 = 137;
/// The most doublings of a back-off, which keeps the shift within 64 bits.
const MAX_BACKOFF_DOUBLINGS: u32 = 40;

/// An attempt that has no lease any more, and what is to be recorded of it.
pub(super) struct Ending {
    pub key: AttemptKey,
    pub fact: EndedAttempt,
    /// The reason why the attempt was asked to stop, if it was.
    pub killed: Option<Cause>,
    /// Whether trying again could help.
    pub retryable: bool,
    /// An encoded manifest: there are outputs to publish.
    pub manifest: Option<Bytes>,
}

/// The budget that an end is charged to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Budget {
    /// The retries that were asked for.
    Own,
    /// The attempts that the infrastructure may lose.
    Infrastructure,
    /// No budget: the task can't be retried.
    None,
}

impl Transition<'_> {
    /// Takes an attempt's lease from a session and frees its capacity; `None` if the session doesn't hold that lease.
    /// The record stays pending until [`Transition::conclude`] decides.
    pub(super) fn take_lease(&mut self, session_id: u64, key: &AttemptKey) -> Option<Lease> {
        if !self.state.holds_lease(session_id, key) {
            return None;
        }

        let State {
            jobs,
            sessions,
            queues,
            licenses,
            time_ms,
            half_life_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(key.job_id)?;
        let record = job.records.get_mut(&key.ordinal)?;
        let Phase::Leased(lease) = std::mem::replace(&mut record.phase, Phase::Pending) else {
            return None;
        };
        match lease.start_ms {
            Some(_) => job.counts.running -= 1,
            None => job.counts.leased -= 1,
        }

        let settings = &job.settings;
        let shape = lease.shape(settings.shape());
        let queue = queues
            .get_mut(&settings.queue)
            .expect("a job's queue exists");
        queue.count_usage(*time_ms, *half_life_ms);
        queue.count(&settings.owner, |load| load.end(&shape, lease.ahead));
        if !lease.has_exited {
            licenses.give_back(&settings.requirements.licenses);
        }

        // The session is absent while it is itself being ended.
        if let Some(session) = sessions.get_mut(&session_id) {
            let task = (key.job_id, key.ordinal);
            session.holds.remove_lease(task, &lease, &shape);
        }

        self.state
            .index_budgets_of_children(key.job_id, key.ordinal);
        Some(lease)
    }

    /// Decides what the end of an attempt means for its task, and carries that out.
    pub(super) fn conclude(&mut self, mut ending: Ending) -> End {
        self.settle_eviction(&mut ending);
        let has_streaks = self.state.has(Feature::FailureStreaks);

        let State {
            jobs,
            queues,
            time_ms,
            ..
        } = &mut *self.state;
        let key = ending.key;
        let job = jobs.get_mut(key.job_id).expect("an attempt is of a job");
        let record = &mut job.records[&key.ordinal];
        let end = decide_end(&mut ending, &job.settings, record, *time_ms);

        let fact = &ending.fact;
        // A broken worker's quick failures would make long tasks pass for tiny ones.
        let is_untypical =
            has_streaks && job.may_blame_worker(fact) && !job.fails_on_most_workers();
        if fact.cause == Cause::ExitCode && end != End::Cancelled && !is_untypical {
            job.runs.note(fact.run_ms);
        }
        if fact.start_ms.is_some()
            && let Some(queue) = queues.get_mut(&job.settings.queue)
        {
            queue.recent.note(fact.run_ms);
        }

        self.record_end(ending, end);
        end
    }

    /// Carries out the decision on an attempt, and announces it.
    pub(super) fn record_end(&mut self, ending: Ending, end: End) {
        let key = ending.key;
        let session = ending.fact.session;

        // The event has the cause by which the attempt ended, even where the task's record gets the cause of its stop.
        self.events.push(Event::AttemptEnded {
            session,
            key,
            cause: ending.fact.cause,
            exit_code: ending.fact.exit_code,
            signal: ending.fact.signal,
            end,
        });
        if end == End::Publishing {
            self.events
                .push(Event::PublicationAssigned { session, key });
        }

        self.state.withdraw_reuse(&key);
        self.state.note_end_of_rerun(&key, end);
        self.state.store_attempt_end(ending, end);
        self.touch_tasks(key.job_id, key.ordinal, 1);

        if end == End::Failed {
            self.enforce_max_failures(key.job_id);
        }
    }

    /// Cancels the rest of an array if it has reached its limit of failures.
    fn enforce_max_failures(&mut self, id: u64) {
        let Some(job) = self.state.jobs.get(id) else {
            return;
        };
        let failed = job.counts.failed;
        let max_failures = job.settings.max_failures;
        let has_reached_limit = max_failures > 0 && failed >= max_failures;
        if !has_reached_limit || job.ended() {
            return;
        }

        let all_tasks = Span::run(0, job.tasks.count());
        let stopped = self.stop(id, &[all_tasks]);
        if stopped.count > 0 {
            let reason =
                format!("{failed} of its tasks failed, as many as its limit of failures allows");
            let job = self.state.jobs.get_mut(id).expect("it was found");
            job.extra_mut().reason = Some(reason.into());
        }
    }
}

impl State {
    /// Whether a session has the lease of this attempt.
    pub(super) fn holds_lease(&self, session: u64, key: &AttemptKey) -> bool {
        let Some(job) = self.jobs.get(key.job_id) else {
            return false;
        };
        let Some(record) = job.records.get(&key.ordinal) else {
            return false;
        };

        record.attempt == key.attempt
            && record.lease().is_some_and(|lease| lease.session == session)
    }

    /// The job of an attempt that is known to exist.
    pub(super) fn attempt_job_mut(&mut self, key: &AttemptKey) -> &mut Job {
        self.jobs
            .get_mut(key.job_id)
            .expect("an attempt is of a job")
    }

    /// The record of an attempt whose task has not ended.
    pub(super) fn attempt_record_mut(&mut self, key: &AttemptKey) -> &mut Record {
        let records = &mut self.attempt_job_mut(key).records;
        records
            .get_mut(&key.ordinal)
            .expect("an attempt has a record")
    }

    /// Moves an attempt's task into the phase that was decided. A task that ends by a stop gets the cause of that stop.
    fn store_attempt_end(&mut self, ending: Ending, end: End) {
        let Ending {
            key,
            mut fact,
            killed,
            manifest,
            ..
        } = ending;

        match end {
            End::Succeeded => close(self.attempt_job_mut(&key), &key, TaskPhase::Succeeded, fact),
            End::Publishing => self.begin_publication(&key, fact, manifest.unwrap_or_default()),
            End::Retried { not_before_ms } => self.queue_next_attempt(&key, fact, not_before_ms),
            End::Cancelled => {
                if killed.is_some() {
                    fact.cause = Cause::Cancelled;
                }
                close(self.attempt_job_mut(&key), &key, TaskPhase::Cancelled, fact);
            }
            End::Failed => {
                if let Some(cause) = killed {
                    fact.cause = cause;
                }
                let job = self.attempt_job_mut(&key);
                job.extra_mut().failures.add(key.ordinal, &fact);
                close(job, &key, TaskPhase::Failed, fact);
            }
        }
    }

    /// Assigns an attempt's outputs to the session that ran it. If that has ended, they wait for another session.
    fn begin_publication(&mut self, key: &AttemptKey, mut fact: EndedAttempt, manifest: Bytes) {
        let task = (key.job_id, key.ordinal);
        let assigned = if let Some(session) = self.sessions.get_mut(&fact.session) {
            session.holds.add_publication(task);
            Some((fact.session, self.index))
        } else {
            self.indexes.orphans.insert(task);
            None
        };

        fact.place = TaskPhase::Succeeded;
        let began_ms = if self.has(Feature::Exits) {
            self.time_ms
        } else {
            0
        };
        let publication = Publication {
            assigned,
            fact,
            manifest,
            began_ms,
        };

        let job = self.attempt_job_mut(key);
        job.records[&key.ordinal].phase = Phase::Publishing(Arc::new(publication));
        job.counts.publishing += 1;
    }

    /// Records an attempt as failed, and queues its task again: at once, or after a back-off until `not_before_ms`.
    fn queue_next_attempt(&mut self, key: &AttemptKey, mut fact: EndedAttempt, not_before_ms: u64) {
        let State { jobs, indexes, .. } = self;
        let job = jobs.get_mut(key.job_id).expect("an attempt is of a job");
        fact.place = TaskPhase::Failed;
        job.record_fact(key.ordinal, fact);

        let record = &mut job.records[&key.ordinal];
        if not_before_ms > self.time_ms {
            record.phase = Phase::Backoff {
                until_ms: not_before_ms,
            };
            indexes
                .timers
                .insert((not_before_ms, key.job_id, key.ordinal));
            job.counts.backoff += 1;
        } else {
            record.phase = Phase::Pending;
            requeue(job, indexes, key.job_id, key.ordinal);
        }
    }
}

/// Whether an attempt's command exited with 0.
pub(super) fn is_success(fact: &EndedAttempt) -> bool {
    fact.cause == Cause::ExitCode && fact.exit_code == 0
}

/// Whether an attempt ended because its worker's machine was lost or reclaimed.
pub(super) fn is_machine_loss(cause: Cause) -> bool {
    matches!(cause, Cause::WorkerLost | Cause::SpotReclaimed)
}

/// Decides what the end of an attempt means for its task. A requeue or a retry is counted in the task's `record`.
fn decide_end(
    ending: &mut Ending,
    settings: &JobSettings,
    record: &mut Record,
    now_ms: u64,
) -> End {
    let cause = ending.fact.cause;
    if ending.killed == Some(Cause::Cancelled) || cause == Cause::Cancelled {
        return End::Cancelled;
    }

    if is_success(&ending.fact) {
        return match ending.manifest {
            Some(_) => End::Publishing,
            None => End::Succeeded,
        };
    }

    // An eviction, or a requeue that a user asked for, costs the task nothing.
    if ending.killed == Some(Cause::Preempted) {
        return End::Retried {
            not_before_ms: now_ms,
        };
    }

    if settings.at_most_once || !ending.retryable || ending.killed.is_some() {
        return End::Failed;
    }

    if settings.requeues(cause, ending.fact.exit_code) {
        charge_requeue(&mut ending.fact, settings, record, now_ms)
    } else {
        charge_retry(ending, settings, record, now_ms)
    }
}

/// Charges an interrupted attempt to its task's requeues. If none is left, the task fails and `fact` says why.
fn charge_requeue(
    fact: &mut EndedAttempt,
    settings: &JobSettings,
    record: &mut Record,
    now_ms: u64,
) -> End {
    if record.requeues >= limits::REQUEUES {
        fact.detail = format!("requeued {} times, which is the limit", limits::REQUEUES).into();
        return End::Failed;
    }
    record.requeues += 1;

    // Starts are the shortest back-off apart, so that a task which asks at once can't spin.
    let wait_ms = if is_machine_loss(fact.cause) {
        0
    } else {
        settings.min_backoff_ms.saturating_sub(fact.run_ms)
    };
    End::Retried {
        not_before_ms: now_ms + wait_ms,
    }
}

/// Charges a failed attempt to the budget for its cause. If that budget is used up, the task fails.
fn charge_retry(ending: &Ending, settings: &JobSettings, record: &mut Record, now_ms: u64) -> End {
    let cause = ending.fact.cause;
    let charged_attempts = match budget_of(&settings.rules, &ending.fact) {
        Budget::Own if u32::from(record.failures) < settings.retries => {
            record.failures = record.failures.saturating_add(1);
            record.failures
        }
        Budget::Infrastructure if record.lost < limits::INFRASTRUCTURE_ATTEMPTS => {
            record.lost += 1;
            record.lost
        }
        Budget::Own | Budget::Infrastructure | Budget::None => return End::Failed,
    };

    if cause == Cause::OutOfMemory {
        grow_memory(settings, record);
    }

    // Losing a machine is no reason to wait.
    let wait_ms = if is_machine_loss(cause) {
        0
    } else {
        backoff_ms(settings, &ending.key, charged_attempts)
    };
    End::Retried {
        not_before_ms: now_ms + wait_ms,
    }
}

/// The budget that pays for the retry of a failed attempt, under its job's retry rules.
fn budget_of(rules: &[Rule], fact: &EndedAttempt) -> Budget {
    match fact.cause {
        Cause::ExitCode
        | Cause::Signal
        | Cause::OutOfMemory
        | Cause::TimeLimit
        | Cause::Stalled => {
            if rules_allow_retry(rules, fact) {
                Budget::Own
            } else {
                Budget::None
            }
        }
        // Staging that can't succeed, as with a missing key, comes with `retryable` false.
        Cause::WorkerLost
        | Cause::SpotReclaimed
        | Cause::StageIn
        | Cause::StageOut
        | Cause::Gang => Budget::Infrastructure,
        // An eviction that the grid asked for uses no budget. This one is only the worker's word.
        Cause::Preempted => Budget::Infrastructure,
        Cause::CommandNotFound
        | Cause::CommandNotExecutable
        | Cause::Infeasible
        | Cause::Cancelled
        | Cause::Dependency
        | Cause::QueueTimeLimit
        | Cause::Unspecified => Budget::None,
    }
}

/// Whether a retry rule matches an attempt's own failure. A job without rules retries every such failure.
fn rules_allow_retry(rules: &[Rule], fact: &EndedAttempt) -> bool {
    let is_out_of_memory = fact.cause == Cause::OutOfMemory;
    let exit_code = if fact.cause == Cause::Signal || (is_out_of_memory && fact.signal > 0) {
        fact.signal.saturating_add(SIGNAL_EXIT_BASE)
    } else if is_out_of_memory && fact.exit_code == 0 {
        OUT_OF_MEMORY_EXIT
    } else {
        fact.exit_code
    };

    rules.is_empty() || rules.iter().any(|rule| rule.holds(fact.cause, exit_code))
}

/// Raises the memory of a task that ran out of it, to the most that any retry rule gives.
fn grow_memory(settings: &JobSettings, record: &mut Record) {
    let current_mib = record.memory_mib.max(settings.shape().memory_mib);
    let grown_mib = settings
        .rules
        .iter()
        .map(|rule| rule.next_memory_after(Cause::OutOfMemory, current_mib))
        .max()
        .unwrap_or(current_mib);

    if grown_mib > current_mib {
        record.memory_mib = grown_mib;
    }
}

/// The back-off after this many failures: exponential, with a deterministic jitter between half and the full value.
fn backoff_ms(settings: &JobSettings, key: &AttemptKey, failures: u16) -> u64 {
    let doublings = u32::from(failures.saturating_sub(1)).min(MAX_BACKOFF_DOUBLINGS);
    let doubled_ms = settings.min_backoff_ms.saturating_mul(1 << doublings);
    let longest_ms = doubled_ms.min(settings.max_backoff_ms);
    let shortest_ms = longest_ms / 2;

    // The hash is taken as a fraction of 2^32.
    let jitter_ms = ((longest_ms - shortest_ms) * u64::from(hash_of(key))) >> u32::BITS;
    shortest_ms + jitter_ms
}

/// A number that looks random, and is the same for an attempt on every replica.
fn hash_of(key: &AttemptKey) -> u32 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&key.job_id.to_le_bytes());
    bytes[8..12].copy_from_slice(&key.ordinal.to_le_bytes());
    bytes[12..].copy_from_slice(&key.attempt.to_le_bytes());

    let [b0, b1, b2, b3, ..] = *blake3::hash(&bytes).as_bytes();
    u32::from_le_bytes([b0, b1, b2, b3])
}

/// Queues a task again: with the other tasks of its job, or separately if its memory request has grown.
pub(super) fn requeue(job: &mut Job, indexes: &mut Indexes, id: u64, ordinal: u32) {
    let record = job.records.get(&ordinal);
    let grown_mib = record.map_or(0, |record| record.memory_mib);

    if grown_mib == 0 {
        job.tasks.set(ordinal, TaskPhase::Pending);
        job.counts.pending += 1;
    } else {
        job.tasks.set(ordinal, TaskPhase::Active);
        job.counts.grown += 1;
        indexes.set_grown(id, job, ordinal, grown_mib, true);
    }
}

/// Ends a task in the phase `place`, with `fact` as its last attempt.
fn close(job: &mut Job, key: &AttemptKey, place: TaskPhase, mut fact: EndedAttempt) {
    fact.place = place;
    job.record_fact(key.ordinal, fact);

    job.records.remove(&key.ordinal);
    job.tasks.set(key.ordinal, place);
    *job.counts.ended_mut(place) += 1;
}
