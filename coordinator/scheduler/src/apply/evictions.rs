//! Evictions and requeues. Both ask attempts to stop with the cause `preempted`, which costs their tasks nothing.

mod review;

use std::collections::BTreeSet;

use proto::{
    ErrorReason,
    internal::{CancelTasks, JobSubmission, OrdinalRange, Preempt, RequeueTasks, preempt},
    v1::{AttemptKey, Cause},
};

use self::review::{Review, ValidClaim};
use super::{
    Transition,
    cancel::{admit_selection, cut, selected},
    ends::Ending,
};
use crate::{
    Event, Feature, Outcome, Rejection, State,
    job::{EndedAttempt, Job, Kill},
    limits,
    sharing::{
        preemption::{Claim, Eviction},
        queue::DEFAULT,
    },
};

impl State {
    pub(crate) fn admit_preempt(&self, preempt: &Preempt) -> Result<(), Rejection> {
        let count = |of: fn(&preempt::Claim) -> usize| preempt.claims.iter().map(of).sum::<usize>();
        let most = limits::VICTIMS_IN_AN_ENTRY;
        Rejection::at_most(
            "claims",
            count(|claim| claim.victims.len()),
            most,
            "the entry evicts {} attempts",
        )?;
        Rejection::at_most(
            "claims",
            count(|claim| claim.sessions.len()),
            most,
            "the entry claims room for {} tasks",
        )
    }

    /// Whether a requeue takes the place of a stop: that of a node whose peer has failed, for example at the time limit.
    fn requeue_replaces(&self, job: &Job, cause: Cause) -> bool {
        cause == Cause::Gang
            && self.has(Feature::TighterStops)
            && job.gang().is_some_and(|gang| gang.stopped.is_none())
    }

    /// Whether a requeue holds although its attempt failed before the signal. Jobs ask for one as their time runs out.
    fn outlasts(&self, key: &AttemptKey, fact: &EndedAttempt) -> bool {
        let has_failed = fact.cause != Cause::ExitCode || fact.exit_code != 0;
        self.has(Feature::TighterStops)
            && has_failed
            && (fact.cause == Cause::TimeLimit || self.max_grace_ms(key).is_none())
    }

    /// Refuses a job that may run only once, if its queue's tasks may be evicted.
    pub(super) fn admit_preemptible(&self, job: &JobSubmission) -> Result<(), Rejection> {
        let name = if job.queue.is_empty() {
            DEFAULT
        } else {
            &job.queue
        };
        if !job.at_most_once
            || !self
                .queues
                .get(name)
                .is_some_and(|queue| queue.policy.preemptible)
        {
            return Ok(());
        }
        let message =
            format!("queue `{name}` is preemptible, so it takes no job that may run at most once");
        Err(Rejection::conflict(ErrorReason::PreemptibleQueue, message)
            .field("at_most_once")
            .hint("submit it to another queue, or allow it to be restarted"))
    }

    pub(crate) fn admit_requeue(&self, requeue: &RequeueTasks) -> Result<(), Rejection> {
        let id = requeue.job_id;
        let not_running = |message: String| {
            Rejection::conflict(ErrorReason::NotRunning, message)
                .hint(format!("queued tasks start by themselves, and `millgrid retry {id}` runs finished ones again"))
        };
        let Some(job) = self.jobs.get(id) else {
            return Err(match self.jobs.gone(id) {
                Some(_) => not_running(format!("job {id} has finished")),
                None => Rejection::job_not_found("job_id", id),
            });
        };
        admit_selection(job, &requeue.tasks)?;
        if job.settings.at_most_once {
            let message = format!("job {id} may run at most once, so it can't be requeued");
            return Err(Rejection::conflict(ErrorReason::AtMostOnce, message)
                .hint("cancel it, and submit it again"));
        }
        job.admit_all_nodes(&requeue.tasks, "requeue")?;
        // Tasks that are being evicted or requeued already make no difference: they end as the caller wants.
        let stays = |ordinal: &u32| job.records[ordinal].lease().and_then(|lease| lease.kill);
        if leased(job, &requeue.tasks).iter().any(|ordinal| {
            stays(ordinal).is_none_or(|kill| {
                kill.cause == Cause::Preempted || self.requeue_replaces(job, kill.cause)
            })
        }) {
            return Ok(());
        }
        let tasks = if requeue.tasks.is_empty() {
            "tasks"
        } else {
            "selected tasks"
        };
        Err(not_running(format!(
            "none of the {tasks} of job {id} is running"
        )))
    }
}

/// The ordinals of the selected tasks that have a lease.
fn leased(job: &Job, tasks: &[OrdinalRange]) -> BTreeSet<u32> {
    let spans = selected(job, tasks);
    let within = spans.iter().flat_map(|span| {
        job.records
            .range(span.first..span.end)
            .filter(|(at, _)| span.has(**at))
    });
    within
        .filter(|(_, record)| record.lease().is_some())
        .map(|(ordinal, _)| *ordinal)
        .collect()
}

impl Transition<'_> {
    /// Returns the number of tasks that got a claim.
    pub fn preempt(&mut self, preempt: &Preempt) -> Outcome {
        for release in &preempt.releases {
            let Some(session) = self.state.sessions.get_mut(&release.session) else {
                continue;
            };
            for _ in 0..release.count {
                let Some(newest) = session
                    .claims
                    .iter()
                    .rposition(|claim| claim.job == release.job_id)
                else {
                    break;
                };
                session.claims.remove(newest);
            }
        }
        if preempt.claims.is_empty() {
            return Outcome::Count(0);
        }
        let mut review = Review::new(self.state);
        let approved: Vec<_> = preempt
            .claims
            .iter()
            .filter_map(|asked| Some((asked, review.approve(asked)?)))
            .collect();
        let mut count = 0;
        for (asked, ValidClaim { shape, victims }) in approved {
            for (victim, ordinals) in victims {
                self.evict(victim, &ordinals, asked.job_id);
            }
            for id in &asked.sessions {
                let until_ms = self.state.leaving(&self.state.sessions[id]).1;
                let claim = Claim {
                    job: asked.job_id,
                    shape,
                    alternative: asked.alternative,
                    grown: asked.grown,
                    until_ms,
                };
                self.state
                    .sessions
                    .get_mut(id)
                    .expect("it was looked up")
                    .claims
                    .push(claim);
                count += 1;
            }
        }
        Outcome::Count(count)
    }

    fn evict(&mut self, id: u64, ordinals: &[u32], claimant: u64) {
        let State {
            jobs,
            queues,
            time_ms,
            ..
        } = &mut *self.state;
        let by = jobs
            .get(claimant)
            .expect("it was looked up")
            .settings
            .queue
            .clone();
        let job = jobs.get_mut(id).expect("it was looked up");
        let queue = queues
            .get_mut(&job.settings.queue)
            .expect("a job's queue exists");
        // An attempt that is stopping anyway only loses some of its grace.
        if ordinals.iter().any(|ordinal| {
            job.records[ordinal]
                .lease()
                .is_some_and(|lease| lease.kill.is_none())
        }) {
            queue.losses.evictions += 1;
            let extra = job.extra_mut();
            extra.losses.evictions += 1;
            extra.evicted_for = claimant;
        }
        let eviction = Eviction {
            claimant,
            by,
            since_ms: *time_ms,
            max_grace_ms: queue.policy.max_grace_ms,
        };
        self.ask_to_yield(id, ordinals.iter().copied(), &eviction);
    }

    pub fn requeue_tasks(&mut self, requeue: &RequeueTasks) -> Outcome {
        let ordinals = leased(
            self.state
                .jobs
                .get(requeue.job_id)
                .expect("it was looked up"),
            &requeue.tasks,
        );
        let by = requeue
            .request
            .as_ref()
            .map_or("", |request| cut(&request.owner, limits::NAME_BYTES))
            .into();
        let eviction = Eviction {
            claimant: 0,
            by,
            since_ms: self.state.time_ms,
            max_grace_ms: 0,
        };
        self.ask_to_yield(requeue.job_id, ordinals, &eviction);
        Outcome::Job(requeue.job_id)
    }

    /// Bounds the grace of the tasks that a cancel has stopped.
    pub(super) fn limit_grace(&mut self, id: u64, cancel: &CancelTasks) {
        let Some(max_grace_ms) = cancel.max_grace_ms else {
            return;
        };
        let ordinals = leased(
            self.state.jobs.get(id).expect("it was looked up"),
            &cancel.tasks,
        );
        let by = cancel
            .request
            .as_ref()
            .map_or("", |request| cut(&request.owner, limits::NAME_BYTES))
            .into();
        let bound = Eviction {
            claimant: 0,
            by,
            since_ms: self.state.time_ms,
            max_grace_ms: max_grace_ms.max(1),
        };
        self.ask_to_yield(id, ordinals, &bound);
    }

    /// Asks leased tasks of a job to stop with the cause `preempted`, or tightens a stop that has begun.
    pub(super) fn ask_to_yield(
        &mut self,
        id: u64,
        ordinals: impl IntoIterator<Item = u32>,
        eviction: &Eviction,
    ) {
        let replaces = eviction.is_requeue()
            && self.state.requeue_replaces(
                self.state.jobs.get(id).expect("it was looked up"),
                Cause::Gang,
            );
        let State { jobs, index, .. } = &mut *self.state;
        let job = jobs.get_mut(id).expect("it was looked up");
        for ordinal in ordinals {
            let record = job.records.get_mut(&ordinal).expect("it was listed");
            let key = AttemptKey {
                job_id: id,
                ordinal,
                attempt: record.attempt,
            };
            let replaces = replaces && record.eviction.is_none();
            record.lease_mut().and_then(|lease| {
                lease
                    .kill
                    .take_if(|kill| replaces && kill.cause == Cause::Gang)
            });
            let tighter = eviction.after(record.eviction.as_deref());
            let Some(lease) = record
                .lease_mut()
                .filter(|lease| lease.kill.is_none() || tighter.is_some())
            else {
                continue;
            };
            let cause = lease.kill.map_or(Cause::Preempted, |kill| kill.cause);
            let is_first = lease
                .kill
                .replace(Kill {
                    index: *index,
                    cause,
                })
                .is_none();
            self.events.push(Event::KillAsked {
                session: lease.session,
                key,
                cause,
            });
            record.evictions += u16::from(is_first && !eviction.is_requeue());
            record.eviction = Some(Box::new(tighter.unwrap_or_else(|| eviction.clone())));
        }
        self.touch(id);
    }

    /// Decides whether an eviction or a requeue ended an attempt. If so, `killed` stays `Preempted`. If the attempt
    /// ended before the signal, `killed` is cleared, and the end counts as any other.
    pub(super) fn settle_eviction(&mut self, ending: &mut Ending) {
        let Ending {
            key, fact, killed, ..
        } = ending;
        // A worker of an older release reports any stop that it doesn't know as a cancel.
        let mut was_stopped = matches!(
            fact.cause,
            Cause::Preempted | Cause::Cancelled | Cause::Gang
        );
        if *killed == Some(Cause::Preempted) {
            if was_stopped || matches!(fact.cause, Cause::WorkerLost | Cause::SpotReclaimed) {
                self.count_lost_cpu(key, fact.cpu_ms);
            } else if self.state.outlasts(key, fact) {
                was_stopped = true;
            } else {
                *killed = None;
            }
        }
        let job = self
            .state
            .jobs
            .get_mut(key.job_id)
            .expect("an attempt is of a job");
        let eviction = job
            .records
            .get_mut(&key.ordinal)
            .expect("an attempt has a record")
            .eviction
            .take();
        if let Some(eviction) =
            eviction.filter(|_| was_stopped && *killed == Some(Cause::Preempted))
        {
            let detail = match &*fact.detail {
                "" => eviction.describe(),
                detail => format!("{}; {detail}", eviction.describe()),
            };
            (fact.cause, fact.detail) =
                (Cause::Preempted, cut(&detail, limits::DETAIL_BYTES).into());
        }
    }

    /// Counts CPU time as lost if the attempt is being evicted and has no checkpoint to resume from.
    pub(super) fn count_lost_cpu(&mut self, key: &AttemptKey, cpu_ms: u64) {
        if self.state.max_grace_ms(key).is_none() {
            return;
        }
        let job = self
            .state
            .jobs
            .get_mut(key.job_id)
            .expect("an attempt is of a job");
        if !job.settings.has_checkpoint {
            let queue = self
                .state
                .queues
                .get_mut(&job.settings.queue)
                .expect("a job's queue exists");
            for losses in [&mut queue.losses, &mut job.extra_mut().losses] {
                losses.cpu_ms = losses.cpu_ms.saturating_add(cpu_ms);
            }
        }
    }
}
