//! Evictions and requeues. Both ask attempts to stop with the cause `preempted`, which costs their tasks nothing.

mod review;

use std::{collections::BTreeSet, sync::Arc};

use proto::{
    ErrorReason,
    internal::{
        CancelTasks, JobSubmission, OrdinalRange, Preempt, Request, RequeueTasks, command::Command,
        preempt,
    },
    v1::{AttemptKey, Cause},
};

use self::review::{Review, ValidClaim, VictimTasks};
use super::{
    Transition,
    cancel::{admit_selection, cut, selected},
    ends::{Ending, is_machine_loss, is_success},
};
use crate::{
    Event, Feature, Outcome, Rejection, State,
    job::{EndedAttempt, Job, Kill, Record},
    limits,
    sharing::{
        preemption::{Claim, Eviction},
        queue::DEFAULT,
    },
};

/// Whether a command has a field that came with [`Feature::SharedLimitPreemption`].
pub(super) fn clears_shared_limit(command: &Command) -> bool {
    match command {
        Command::Preempt(preempt) => preempt
            .claims
            .iter()
            .any(|claim| !claim.displaced.is_empty()),
        Command::ChangeReservations(change) => {
            let mut reservations = change.moved.iter().chain(&change.added);
            reservations.any(|reservation| reservation.is_clearing)
        }
        _ => false,
    }
}

impl State {
    pub(crate) fn admit_preempt(&self, preempt: &Preempt) -> Result<(), Rejection> {
        let claims = &preempt.claims;
        let victims: usize = claims.iter().map(|claim| claim.victims.len()).sum();
        let tasks: usize = claims
            .iter()
            .map(|claim| claim.sessions.len() + claim.displaced.len())
            .sum();

        let most = limits::VICTIMS_IN_AN_ENTRY;
        Rejection::at_most("claims", victims, most, "the entry evicts {} attempts")?;
        Rejection::at_most("claims", tasks, most, "the entry claims room for {} tasks")
    }

    /// Refuses a job that may run only once, if its queue's tasks may be evicted.
    pub(super) fn admit_preemptible(&self, job: &JobSubmission) -> Result<(), Rejection> {
        if !job.at_most_once {
            return Ok(());
        }

        let name = if job.queue.is_empty() {
            DEFAULT
        } else {
            &job.queue
        };
        let queue = self.queues.get(name);
        let is_preemptible = queue.is_some_and(|queue| queue.policy.preemptible);
        if !is_preemptible {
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
        let Some(job) = self.jobs.get(id) else {
            return Err(match self.jobs.gone(id) {
                Some(_) => not_running(id, format!("job {id} has finished"))
                    .hint("it has moved to the history; submit it again"),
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

        let mut ordinals = leased(job, &requeue.tasks).into_iter();
        if ordinals.any(|ordinal| self.can_requeue_task(job, ordinal)) {
            return Ok(());
        }

        let tasks = if requeue.tasks.is_empty() {
            "tasks"
        } else {
            "selected tasks"
        };
        let message = format!("none of the {tasks} of job {id} is running");
        Err(not_running(id, message))
    }

    /// Whether a leased task would be queued again after a requeue, and isn't being stopped for something else.
    fn can_requeue_task(&self, job: &Job, ordinal: u32) -> bool {
        let Some(kill) = job.records[&ordinal].lease().and_then(|lease| lease.kill) else {
            return true;
        };

        // A task that is being evicted or requeued already ends as the caller wants.
        kill.cause == Cause::Preempted
            || (kill.cause == Cause::Gang && self.requeue_replaces_gang_stop(job))
    }

    /// Whether a requeue takes the place of the stop of nodes whose peer has failed, for example at the time limit.
    fn requeue_replaces_gang_stop(&self, job: &Job) -> bool {
        self.has(Feature::TighterStops) && job.gang().is_some_and(|gang| gang.stopped.is_none())
    }

    /// Whether a stop with the cause `preempted` holds although its attempt failed before the signal. A requeue outlasts
    /// any failure, since jobs ask for one as their time runs out. An eviction outlasts only the time limit.
    fn stop_outlasts_failure(&self, key: &AttemptKey, fact: &EndedAttempt) -> bool {
        if !self.has(Feature::TighterStops) || is_success(fact) {
            return false;
        }

        let is_requeue = self.max_grace_ms(key).is_none();
        is_requeue || fact.cause == Cause::TimeLimit
    }

    /// Gives an attempt's end the cause `preempted`, and a detail that says who asked for the stop.
    fn attribute_to_eviction(&mut self, key: &AttemptKey, fact: &mut EndedAttempt) {
        let Some(eviction) = &self.attempt_record_mut(key).eviction else {
            return;
        };

        let detail = if fact.detail.is_empty() {
            eviction.describe()
        } else {
            format!("{}; {}", eviction.describe(), fact.detail)
        };
        fact.cause = Cause::Preempted;
        fact.detail = cut(&detail, limits::DETAIL_BYTES).into();
    }

    /// Gives up some of a job's claims on a session, newest first.
    fn release_session_claims(&mut self, release: &preempt::Release) {
        let Some(session) = self.sessions.get_mut(&release.session) else {
            return;
        };

        let claims = &mut session.claims;
        for _ in 0..release.count {
            let Some(newest) = claims.iter().rposition(|claim| claim.job == release.job_id) else {
                return;
            };
            claims.remove(newest);
        }
    }
}

impl Transition<'_> {
    /// Gives up the released claims, and applies the new ones that are valid. Returns the number of tasks that got a claim.
    pub fn preempt(&mut self, preempt: &Preempt) -> Outcome {
        for release in &preempt.releases {
            self.state.release_session_claims(release);
        }
        if preempt.claims.is_empty() {
            return Outcome::Count(0);
        }

        let mut review = Review::new(self.state);
        let mut approved = Vec::new();
        for asked in &preempt.claims {
            if let Some(valid) = review.approve(asked) {
                approved.push((asked, valid));
            }
        }

        let mut count = 0;
        for (asked, valid) in approved {
            self.apply_claim(asked, &valid);
            count += valid.tasks;
        }
        Outcome::Count(count)
    }

    /// Evicts a claim's victims, and keeps capacity for the claimant on each of the claim's sessions.
    fn apply_claim(&mut self, asked: &preempt::Claim, valid: &ValidClaim) {
        for victim in &valid.victims {
            self.evict(victim, asked.job_id);
        }

        // Room under a shared limit is kept by the claimant's reservation.
        if !asked.displaced.is_empty() {
            return;
        }

        for id in &asked.sessions {
            let (_, until_ms) = self.state.leaving(&self.state.sessions[id]);
            self.state.live_session_mut(*id).claims.push(Claim {
                job: asked.job_id,
                shape: valid.shape,
                alternative: asked.alternative,
                grown: asked.grown,
                until_ms,
            });
        }
    }

    /// Asks a victim to stop for the job `claimant`, and counts the eviction.
    fn evict(&mut self, victim: &VictimTasks, claimant: u64) {
        let now_ms = self.state.time_ms;
        let State { jobs, queues, .. } = &mut *self.state;
        let claiming_job = jobs.get(claimant).expect("it was looked up");
        let claiming_queue = claiming_job.settings.queue.clone();
        let job = jobs.get_mut(victim.job_id).expect("it was looked up");
        let queue = &mut queues[&job.settings.queue];

        // An attempt that is stopping anyway only loses some of its grace.
        let would_run_on = victim.ordinals.iter().any(|ordinal| {
            let lease = job.records[ordinal].lease();
            lease.is_some_and(|lease| lease.kill.is_none())
        });
        if would_run_on {
            queue.losses.evictions += 1;
            let extra = job.extra_mut();
            extra.losses.evictions += 1;
            extra.evicted_for = claimant;
        }

        let eviction = Eviction {
            claimant,
            by: claiming_queue,
            is_by_budget: false,
            since_ms: now_ms,
            max_grace_ms: queue.policy.max_grace_ms,
        };
        self.ask_to_yield(victim.job_id, victim.ordinals.iter().copied(), &eviction);
    }

    pub fn requeue_tasks(&mut self, requeue: &RequeueTasks) -> Outcome {
        let id = requeue.job_id;
        let job = self.state.jobs.get(id).expect("it was looked up");
        let ordinals = leased(job, &requeue.tasks);

        let eviction = Eviction {
            claimant: 0,
            by: requester(requeue.request.as_ref()),
            is_by_budget: false,
            since_ms: self.state.time_ms,
            max_grace_ms: 0,
        };
        self.ask_to_yield(id, ordinals, &eviction);
        Outcome::Job(id)
    }

    /// Bounds the grace of the tasks that a cancel has stopped.
    pub(super) fn limit_grace(&mut self, id: u64, cancel: &CancelTasks) {
        let Some(max_grace_ms) = cancel.max_grace_ms else {
            return;
        };
        let job = self.state.jobs.get(id).expect("it was looked up");
        let ordinals = leased(job, &cancel.tasks);

        let bound = Eviction {
            claimant: 0,
            by: requester(cancel.request.as_ref()),
            is_by_budget: false,
            since_ms: self.state.time_ms,
            // A grace of 0 would mark a requeue.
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
        let job = self.state.jobs.get(id).expect("it was looked up");
        let replaces_gang_stop =
            eviction.is_requeue() && self.state.requeue_replaces_gang_stop(job);

        let job = self.state.jobs.get_mut(id).expect("it was looked up");
        for ordinal in ordinals {
            let record = job.records.get_mut(&ordinal).expect("it was listed");
            if replaces_gang_stop {
                withdraw_gang_stop(record);
            }

            let key = AttemptKey {
                job_id: id,
                ordinal,
                attempt: record.attempt,
            };
            if let Some(event) = request_stop(record, key, eviction, self.state.index) {
                self.events.push(event);
            }
        }

        self.touch(id);
    }

    /// Decides whether an eviction or a requeue ended an attempt, and takes it off the task's record. If it did, `killed`
    /// stays `Preempted`. If the attempt ended before the signal, `killed` is cleared, and the end counts as any other.
    pub(super) fn settle_eviction(&mut self, ending: &mut Ending) {
        let key = &ending.key;
        let fact = &mut ending.fact;

        if ending.killed == Some(Cause::Preempted) {
            if was_stopped_by_worker(fact.cause) {
                self.count_lost_cpu(key, fact.cpu_ms);
                self.state.attribute_to_eviction(key, fact);
            } else if is_machine_loss(fact.cause) {
                self.count_lost_cpu(key, fact.cpu_ms);
            } else if self.state.stop_outlasts_failure(key, fact) {
                self.state.attribute_to_eviction(key, fact);
            } else {
                ending.killed = None;
            }
        }

        self.state.attempt_record_mut(key).eviction = None;
    }

    /// Counts CPU time as lost if the attempt is being evicted and has no checkpoint to resume from.
    pub(super) fn count_lost_cpu(&mut self, key: &AttemptKey, cpu_ms: u64) {
        let is_being_evicted = self.state.max_grace_ms(key).is_some();
        if !is_being_evicted || self.state.stopping_budget(key).is_some() {
            return;
        }

        let State { jobs, queues, .. } = &mut *self.state;
        let job = jobs.get_mut(key.job_id).expect("an attempt is of a job");
        if job.settings.has_checkpoint {
            return;
        }

        let queue = &mut queues[&job.settings.queue];
        for losses in [&mut queue.losses, &mut job.extra_mut().losses] {
            losses.cpu_ms = losses.cpu_ms.saturating_add(cpu_ms);
        }
    }
}

fn not_running(job_id: u64, message: String) -> Rejection {
    let hint = format!(
        "queued tasks start by themselves, and `millgrid retry {job_id}` runs finished ones again"
    );
    Rejection::conflict(ErrorReason::NotRunning, message).hint(hint)
}

/// The ordinals of the selected tasks that have a lease.
fn leased(job: &Job, selection: &[OrdinalRange]) -> BTreeSet<u32> {
    let mut ordinals = BTreeSet::new();
    for span in selected(job, selection) {
        for (&ordinal, record) in job.records.range(span.first..span.end) {
            if span.has(ordinal) && record.lease().is_some() {
                ordinals.insert(ordinal);
            }
        }
    }
    ordinals
}

/// The name of the user who sent a request; empty if it isn't known.
fn requester(request: Option<&Request>) -> Arc<str> {
    let owner = request.map_or("", |request| &request.owner);
    cut(owner, limits::NAME_BYTES).into()
}

/// Forgets that a node was asked to stop because its peer failed, unless an eviction has tightened that stop.
fn withdraw_gang_stop(record: &mut Record) {
    if record.eviction.is_none()
        && let Some(lease) = record.lease_mut()
    {
        lease.kill.take_if(|kill| kill.cause == Cause::Gang);
    }
}

/// Notes in a task's record that the entry at `index` asks it to stop, and returns the event that tells its worker.
/// `None` if the task has no lease, or is stopping already and the request doesn't tighten that stop.
fn request_stop(
    record: &mut Record,
    key: AttemptKey,
    eviction: &Eviction,
    index: u64,
) -> Option<Event> {
    let tighter = eviction.after(record.eviction.as_deref());
    let lease = record.lease_mut()?;
    let is_stopping = lease.kill.is_some();
    if is_stopping && tighter.is_none() {
        return None;
    }

    // A stop that has begun keeps its cause.
    let cause = lease.kill.map_or(Cause::Preempted, |kill| kill.cause);
    lease.kill = Some(Kill { index, cause });
    let session = lease.session;

    if !is_stopping && !eviction.is_requeue() && !eviction.is_by_budget {
        record.evictions += 1;
    }
    record.eviction = Some(Box::new(tighter.unwrap_or_else(|| eviction.clone())));

    Some(Event::KillAsked {
        session,
        key,
        cause,
    })
}

/// Whether a cause says that the worker stopped the attempt on request.
fn was_stopped_by_worker(cause: Cause) -> bool {
    // A worker of an older release reports any stop that it doesn't know as a cancel.
    matches!(cause, Cause::Preempted | Cause::Cancelled | Cause::Gang)
}
