//! The end of an attempt, and what it means for its task: the one place where tasks end or are tried again.

use std::sync::Arc;

use bytes::Bytes;
use proto::v1::{AttemptKey, Cause};

use super::Transition;
use crate::{
    Event, State,
    job::{EndedAttempt, Job, Lease, Phase, Publication, Rule, Span, TaskPhase},
    limits,
    state::{indexes::Indexes, outcome::End},
};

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

/// The rules of retry: those of the job, or the default ones.
fn budget_of(rules: &[Rule], cause: Cause, exit_code: i32) -> Budget {
    let named = || rules.is_empty() || rules.iter().any(|rule| rule.holds(cause, exit_code));
    match cause {
        Cause::ExitCode | Cause::Signal | Cause::OutOfMemory | Cause::TimeLimit if named() => {
            Budget::Own
        }
        Cause::ExitCode | Cause::Signal | Cause::OutOfMemory | Cause::TimeLimit => Budget::None,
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

/// Whether the next attempt waits for a back-off. Losing a machine is no reason to wait.
fn backs_off(cause: Cause) -> bool {
    !matches!(cause, Cause::WorkerLost | Cause::SpotReclaimed)
}

/// The back-off after `number` failures: exponential, with a deterministic jitter between half and the full value.
fn backoff_ms(job: &Job, key: &AttemptKey, number: u16) -> u64 {
    let doublings = u32::from(number.saturating_sub(1)).min(40);
    let longest = job
        .settings
        .min_backoff_ms
        .saturating_mul(1 << doublings)
        .min(job.settings.max_backoff_ms);
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&key.job_id.to_le_bytes());
    bytes[8..12].copy_from_slice(&key.ordinal.to_le_bytes());
    bytes[12..].copy_from_slice(&key.attempt.to_le_bytes());
    let hash = blake3::hash(&bytes);
    let spread = u64::from(u32::from_le_bytes([
        hash.as_bytes()[0],
        hash.as_bytes()[1],
        hash.as_bytes()[2],
        hash.as_bytes()[3],
    ]));
    longest / 2 + (((longest - longest / 2) * spread) >> 32)
}

impl Transition<'_> {
    /// Takes an attempt's lease from the session that holds it, and frees its capacity. The record stays pending until
    /// [`Transition::conclude`] decides.
    pub(super) fn take_lease(&mut self, session_id: u64, key: &AttemptKey) -> Option<Lease> {
        let State {
            jobs,
            sessions,
            queues,
            licenses,
            time_ms,
            half_life_ms,
            ..
        } = &mut *self.state;
        let held = jobs.get(key.job_id)?.records.get(&key.ordinal)?;
        if held.attempt != key.attempt || held.lease()?.session != session_id {
            return None;
        }
        let job = jobs.get_mut(key.job_id)?;
        let record = job.records.get_mut(&key.ordinal)?;
        let Phase::Leased(lease) = std::mem::replace(&mut record.phase, Phase::Pending) else {
            return None;
        };
        match lease.start_ms {
            Some(_) => job.counts.running -= 1,
            None => job.counts.leased -= 1,
        }
        let shape = lease.shape(job.settings.shape());
        let queue = queues
            .get_mut(&job.settings.queue)
            .expect("a job's queue exists");
        queue.count_usage(*time_ms, *half_life_ms);
        queue.count(&job.settings.owner, |load| load.end(&shape, lease.ahead));
        licenses.give_back(&job.settings.requirements.licenses);
        // The session is absent while it is itself being ended.
        if let Some(session) = sessions.get_mut(&session_id) {
            session.holds.leases.remove(&(key.job_id, key.ordinal));
            if lease.ahead {
                session
                    .holds
                    .ahead
                    .remove(&(lease.granted_index, key.job_id, key.ordinal));
            } else {
                session.holds.used.subtract(&shape);
            }
        }
        self.state
            .index_budgets_of_children(key.job_id, key.ordinal);
        Some(lease)
    }

    /// Decides what the end of an attempt means for its task.
    pub(super) fn conclude(&mut self, mut ending: Ending) -> End {
        self.settle_eviction(&mut ending);
        let Ending {
            key,
            mut fact,
            killed,
            retryable,
            manifest,
        } = ending;
        let State {
            jobs,
            queues,
            time_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(key.job_id).expect("an attempt is of a job");
        let record = job
            .records
            .get_mut(&key.ordinal)
            .expect("an attempt has a record");
        let ran = fact.run_ms;
        let cause = fact.cause;
        let exit_code = fact.exit_code;
        let succeeded = cause == Cause::ExitCode && exit_code == 0;
        let end = if killed == Some(Cause::Cancelled) || cause == Cause::Cancelled {
            End::Cancelled
        } else if succeeded {
            if manifest.is_some() {
                End::Publishing
            } else {
                End::Succeeded
            }
        } else if killed == Some(Cause::Preempted) {
            End::Retried {
                not_before_ms: *time_ms,
            }
        } else if job.settings.at_most_once || !retryable || killed.is_some() {
            End::Failed
        } else if job.settings.requeues(cause, exit_code) {
            if record.requeues < limits::REQUEUES {
                record.requeues += 1;
                // Starts are the shortest back-off apart, so that a task which asks at once can't spin.
                let wait = if backs_off(cause) {
                    job.settings.min_backoff_ms.saturating_sub(ran)
                } else {
                    0
                };
                End::Retried {
                    not_before_ms: *time_ms + wait,
                }
            } else {
                fact.detail =
                    format!("requeued {} times, which is the limit", limits::REQUEUES).into();
                End::Failed
            }
        } else {
            let code = if cause == Cause::Signal {
                fact.signal.saturating_add(128)
            } else {
                exit_code
            };
            match budget_of(&job.settings.rules, cause, code) {
                Budget::Own if u32::from(record.failures) < job.settings.retries => {
                    record.failures = record.failures.saturating_add(1);
                    let number = record.failures;
                    if cause == Cause::OutOfMemory {
                        let memory_mib = record.memory_mib.max(job.settings.shape().memory_mib);
                        let grown = job
                            .settings
                            .rules
                            .iter()
                            .map(|rule| rule.next_memory_after(cause, memory_mib))
                            .max();
                        record.memory_mib = grown
                            .filter(|grown| *grown > memory_mib)
                            .unwrap_or(record.memory_mib);
                    }
                    End::Retried {
                        not_before_ms: *time_ms + backoff_ms(job, &key, number),
                    }
                }
                Budget::Infrastructure if record.lost < limits::INFRASTRUCTURE_ATTEMPTS => {
                    record.lost += 1;
                    let number = record.lost;
                    let wait = if backs_off(cause) {
                        backoff_ms(job, &key, number)
                    } else {
                        0
                    };
                    End::Retried {
                        not_before_ms: *time_ms + wait,
                    }
                }
                Budget::Own | Budget::Infrastructure | Budget::None => End::Failed,
            }
        };
        if matches!(cause, Cause::ExitCode) && end != End::Cancelled {
            job.runs.note(ran);
        }
        if fact.start_ms.is_some()
            && let Some(queue) = queues.get_mut(&job.settings.queue)
        {
            queue.recent.note(ran);
        }
        self.record_end(
            Ending {
                key,
                fact,
                killed,
                retryable,
                manifest,
            },
            end,
        );
        end
    }

    /// Carries out the decision on an attempt.
    pub(super) fn record_end(&mut self, ending: Ending, end: End) {
        let Ending {
            key,
            mut fact,
            killed,
            manifest,
            ..
        } = ending;
        let State {
            jobs,
            sessions,
            indexes,
            index,
            time_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(key.job_id).expect("an attempt is of a job");
        let EndedAttempt {
            cause,
            exit_code,
            signal,
            session,
            ..
        } = fact;
        match end {
            End::Publishing => {
                fact.place = TaskPhase::Succeeded;
                let assigned = sessions.contains_key(&session).then_some((session, *index));
                let publication = Publication {
                    assigned,
                    fact,
                    manifest: manifest.unwrap_or_default(),
                };
                let record = job
                    .records
                    .get_mut(&key.ordinal)
                    .expect("an attempt has a record");
                record.phase = Phase::Publishing(Arc::new(publication));
                job.counts.publishing += 1;
                if let Some(session) = sessions.get_mut(&session) {
                    session.holds.publications.insert((key.job_id, key.ordinal));
                } else {
                    indexes.orphans.insert((key.job_id, key.ordinal));
                }
            }
            End::Succeeded => close(job, &key, TaskPhase::Succeeded, fact),
            End::Cancelled => {
                if killed.is_some() {
                    fact.cause = Cause::Cancelled;
                }
                close(job, &key, TaskPhase::Cancelled, fact);
            }
            End::Failed => {
                if let Some(cause) = killed {
                    fact.cause = cause;
                }
                job.extra_mut().failures.add(key.ordinal, &fact);
                close(job, &key, TaskPhase::Failed, fact);
            }
            End::Retried { not_before_ms } => {
                fact.place = TaskPhase::Failed;
                job.record_fact(key.ordinal, fact);
                let record = job
                    .records
                    .get_mut(&key.ordinal)
                    .expect("an attempt has a record");
                if not_before_ms > *time_ms {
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
        let broken = end == End::Failed
            && job.settings.max_failures > 0
            && job.counts.failed >= job.settings.max_failures;
        self.events.push(Event::AttemptEnded {
            session,
            key,
            cause,
            exit_code,
            signal,
            end,
        });
        if end == End::Publishing {
            self.events
                .push(Event::PublicationAssigned { session, key });
        }
        self.touch_tasks(key.job_id, key.ordinal, 1);
        if broken {
            self.break_off(key.job_id);
        }
    }

    /// Cancels the rest of an array that has reached its limit of failures.
    fn break_off(&mut self, id: u64) {
        let job = self.state.jobs.get(id).expect("it was found");
        let failed = job.counts.failed;
        let count = job.tasks.count();
        if job.counts.unended() == 0 {
            return;
        }
        if self.stop(id, &[Span::run(0, count)]).count > 0 {
            let reason =
                format!("{failed} of its tasks failed, as many as its limit of failures allows");
            self.state
                .jobs
                .get_mut(id)
                .expect("it was found")
                .extra_mut()
                .reason = Some(reason.into());
        }
    }
}

/// Queues a task again: with the other tasks of its job, or separately if its memory request has grown.
pub(super) fn requeue(job: &mut Job, indexes: &mut Indexes, id: u64, ordinal: u32) {
    match job
        .records
        .get(&ordinal)
        .map_or(0, |record| record.memory_mib)
    {
        0 => {
            job.tasks.set(ordinal, TaskPhase::Pending);
            job.counts.pending += 1;
        }
        memory_mib => {
            job.tasks.set(ordinal, TaskPhase::Active);
            job.counts.grown += 1;
            indexes.set_grown(id, job, ordinal, memory_mib, true);
        }
    }
}

/// Ends a task.
fn close(job: &mut Job, key: &AttemptKey, place: TaskPhase, mut fact: EndedAttempt) {
    fact.place = place;
    job.record_fact(key.ordinal, fact);
    job.records.remove(&key.ordinal);
    job.tasks.set(key.ordinal, place);
    *job.counts.ended_mut(place) += 1;
}
