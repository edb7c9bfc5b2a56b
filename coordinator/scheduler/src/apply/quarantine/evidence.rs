//! The evidence that a quarantine needs, its cap and its expiry, from [`crate::Feature::QuarantineEvidence`] on.
//!
//! A task can find out where it runs and fail on purpose, so no failure of one owner proves anything to the others.
//! One owner's evidence is therefore a *suspicion*: it keeps the worker only from tasks of that owner, by a quarantine
//! that ends when the worker's next task would be another owner's. Failures of other owners confirm it.

use std::{collections::BTreeMap, sync::Arc};

use proto::v1::AttemptKey;

use super::wants_another_worker;
use crate::{
    State,
    apply::Transition,
    job::EndedAttempt,
    limits,
    resources::session::{Evidence, Health, Session, Suspicion},
    state::indexes::{Bucket, Indexes, QueuePosition},
};

/// The most doublings of a quarantine's length, which keeps the shift within 64 bits.
const MAX_DOUBLINGS: u32 = 16;

impl Evidence {
    /// The owner on whose tasks alone the evidence rests.
    fn sole_witness(&self) -> Option<&str> {
        let suspicion = self.suspicion.as_ref()?;
        let is_confirmed = suspicion.confirmations >= limits::QUARANTINE_CONFIRMATIONS;

        if is_confirmed {
            None
        } else {
            Some(&suspicion.owner)
        }
    }

    /// Counts a failure as a confirmation, if the suspicion comes from another owner's tasks.
    fn confirm_suspicion(&mut self, owner: &str) {
        if let Some(suspicion) = &mut self.suspicion
            && *suspicion.owner != *owner
        {
            suspicion.confirmations = suspicion.confirmations.saturating_add(1);
        }
    }

    fn note_failed_owner(&mut self, owner: &Arc<str>) {
        let owners = &mut self.failed_owners;
        if !owners.contains(owner) && owners.len() < limits::QUARANTINE_OWNERS {
            owners.push(owner.clone());
        }
    }

    /// The reason for a suspicion, if this attempt failed to stage, like many before it that then succeeded elsewhere.
    fn fails_to_stage(&self, fact: &EndedAttempt) -> Option<String> {
        let count = self.staged_elsewhere;
        if !fact.failed_to_stage() || count < limits::QUARANTINE_STAGINGS {
            return None;
        }

        Some(format!(
            "{count} tasks failed to stage there and then succeeded elsewhere"
        ))
    }
}

impl Health {
    /// Ends a quarantine whose time is over. Only the number of quarantines is kept, which lengthens the next one.
    fn expire_quarantine(&mut self) {
        let quarantines = self.evidence.quarantines.saturating_add(1);
        *self = Self::default();
        self.evidence.quarantines = quarantines;
    }

    /// Ends a quarantine early. The suspicion stays, for another owner's tasks to confirm or clear.
    fn suspend_quarantine(&mut self) {
        self.quarantined = None;
        self.evidence.until_ms = 0;
    }
}

impl Transition<'_> {
    /// Adds a failure to the evidence against a worker, and quarantines the worker if that is enough.
    pub(super) fn weigh_failure(&mut self, id: u64, key: &AttemptKey, fact: &EndedAttempt) {
        let Some(job) = self.state.jobs.get(key.job_id) else {
            return;
        };
        let owner = job.settings.owner.clone();

        // The streak and the confirmations grow during a quarantine too.
        let is_comparable = !wants_another_worker(fact);
        let streak_reason = if is_comparable {
            self.state.fails_what_others_do(id, key)
        } else {
            None
        };

        let Some(Session { health, .. }) = self.state.sessions.get_mut(&id) else {
            return;
        };
        let evidence = &mut health.evidence;
        if is_comparable {
            evidence.confirm_suspicion(&owner);
        }
        if health.quarantined.is_some() {
            return;
        }

        evidence.note_failed_owner(&owner);
        if evidence.suspicion.is_none()
            && let Some(reason) = streak_reason.or_else(|| evidence.fails_to_stage(fact))
        {
            evidence.suspicion = Some(Suspicion {
                owner,
                reason: reason.into(),
                confirmations: 0,
            });
        }

        self.quarantine_by_evidence(id);
    }

    /// Quarantines a worker on which the jobs of many owners fail, or one that is suspected and that no other owner
    /// waits for. Both are subject to the cap on quarantines.
    fn quarantine_by_evidence(&mut self, id: u64) {
        if let Some(reason) = self.state.fails_for_many_owners(id) {
            if self.state.may_quarantine(id) {
                // The quarantine no longer rests on one owner, so it must not end early for the others.
                self.state.evidence_mut(id).suspicion = None;
                self.begin_quarantine(id, reason.into());
            }
            return;
        }

        let Some(session) = self.state.sessions.get(&id) else {
            return;
        };
        let Some(suspicion) = &session.health.evidence.suspicion else {
            return;
        };
        if self.state.may_quarantine(id) && !self.state.holds_up_others(id) {
            let reason = suspicion.reason.clone();
            self.begin_quarantine(id, reason);
        }
    }

    /// Quarantines a worker. Each of its quarantines that has expired doubles the length, up to a bound.
    fn begin_quarantine(&mut self, id: u64, reason: Arc<str>) {
        let now_ms = self.state.time_ms;
        let health = &mut self.state.live_session_mut(id).health;

        let doublings = health.evidence.quarantines.min(MAX_DOUBLINGS);
        let doubled_ms = limits::FIRST_QUARANTINE_MS << doublings;
        health.evidence.until_ms = now_ms + doubled_ms.min(limits::LONGEST_QUARANTINE_MS);
        health.quarantined = Some(reason);

        self.state.schedule_review(id);
        self.announce_session_change(id);
    }

    /// Reviews the quarantines that are due, but no more than `most`. Returns how many that were.
    pub(crate) fn review_quarantines(&mut self, most: u32) -> u32 {
        let mut count = 0;
        while count < most
            && let Some(id) = self.state.sessions.take_due_review(self.state.time_ms)
        {
            self.review_quarantine(id);
            count += 1;
        }
        count
    }

    /// Ends a worker's quarantine if it has expired or holds up another owner, and otherwise schedules its next review.
    fn review_quarantine(&mut self, id: u64) {
        let now_ms = self.state.time_ms;
        let holds_up_others = self.state.holds_up_others(id);
        let health = &mut self.state.live_session_mut(id).health;

        if health.evidence.until_ms <= now_ms {
            health.expire_quarantine();
            self.announce_session_change(id);
        } else if holds_up_others {
            health.suspend_quarantine();
            self.announce_session_change(id);
        } else {
            self.state.schedule_review(id);
        }
    }
}

impl State {
    /// Draws two conclusions from an attempt's success: its own worker is healthy, and a worker that failed to stage
    /// the same task just before is to blame for that.
    pub(super) fn weigh_success(&mut self, session_id: u64, key: &AttemptKey) {
        self.clear_evidence(session_id);

        if let Some(failed_session_id) = self.session_that_failed_to_stage(key)
            && failed_session_id != session_id
        {
            self.note_staged_elsewhere(failed_session_id);
        }
    }

    fn clear_evidence(&mut self, session_id: u64) {
        // A quarantine keeps its evidence: tasks that were staged before the fault may still succeed.
        if let Some(session) = self.sessions.get_mut(&session_id)
            && session.health.quarantined.is_none()
        {
            session.health.evidence = Evidence::default();
        }
    }

    /// Counts it against a worker that another one staged a task which it couldn't. A worker that has no recent failures
    /// any more has recovered, and is spared.
    fn note_staged_elsewhere(&mut self, session_id: u64) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && !session.health.failed_jobs.is_empty()
        {
            let evidence = &mut session.health.evidence;
            evidence.staged_elsewhere = evidence.staged_elsewhere.saturating_add(1);
        }
    }

    /// The session of the attempt before this one, if that attempt failed to stage.
    fn session_that_failed_to_stage(&self, key: &AttemptKey) -> Option<u64> {
        if key.attempt <= 1 {
            return None;
        }

        let previous = self.jobs.get(key.job_id)?.newest_fact(key.ordinal)?;
        previous.failed_to_stage().then_some(previous.session)
    }

    /// Gives an expiry to the quarantines that began under older rules.
    pub(crate) fn limit_open_quarantines(&mut self) {
        let quarantined: Vec<u64> = self
            .sessions
            .iter()
            .filter(|(_, session)| session.health.quarantined.is_some())
            .map(|(id, _)| *id)
            .collect();

        for id in quarantined {
            self.evidence_mut(id).until_ms = self.time_ms + limits::FIRST_QUARANTINE_MS;
            self.schedule_review(id);
        }
    }

    /// Schedules a quarantine's next review: at its expiry, or sooner if it rests on one owner's tasks.
    fn schedule_review(&mut self, id: u64) {
        let now_ms = self.time_ms;
        let evidence = self.evidence_mut(id);
        let review_ms = match evidence.sole_witness() {
            Some(_) => evidence.until_ms.min(now_ms + limits::QUARANTINE_REVIEW_MS),
            None => evidence.until_ms,
        };

        self.sessions.schedule_review(id, review_ms);
    }

    fn evidence_mut(&mut self, id: u64) -> &mut Evidence {
        &mut self.live_session_mut(id).health.evidence
    }

    /// The reason for a quarantine, if many jobs of several owners failed on a worker while tasks succeeded elsewhere.
    fn fails_for_many_owners(&self, id: u64) -> Option<String> {
        let evidence = &self.sessions.get(&id)?.health.evidence;
        if evidence.failed_owners.len() < limits::QUARANTINE_OWNERS {
            return None;
        }

        self.fails_whatever_it_gets(id)
    }

    /// Whether the cap allows one more quarantine, and another worker still takes tasks.
    fn may_quarantine(&self, id: u64) -> bool {
        let most = (self.sessions.len() / limits::QUARANTINE_ONE_IN).max(1);
        if self.sessions.review_count() >= most {
            return false;
        }

        self.sessions
            .iter()
            .any(|(other_id, other)| *other_id != id && other.accepts())
    }

    /// Whether the evidence against a worker is one owner's, and the worker's next task may be another owner's.
    fn holds_up_others(&self, id: u64) -> bool {
        let Some(session) = self.sessions.get(&id) else {
            return false;
        };
        let Some(witness) = session.health.evidence.sole_witness() else {
            return false;
        };

        self.is_next_for_another(session, witness)
    }

    /// Whether some queue's first job for this worker isn't `owner`'s. Takes time for each bucket, not for each job.
    fn is_next_for_another(&self, session: &Session, owner: &str) -> bool {
        let mut first_by_queue = BTreeMap::new();
        for (bucket, position) in self.first_positions_of_buckets() {
            if !self.could_grant_bucket_to(bucket, session) {
                continue;
            }
            // A job that the planner may pass over doesn't hide another owner's job behind it.
            if self.planner_may_skip_bucket(bucket) && self.is_position_of(owner, position) {
                continue;
            }

            let first = first_by_queue.entry(&bucket.queue).or_insert(position);
            *first = position.min(*first);
        }

        first_by_queue
            .into_values()
            .any(|position| !self.is_position_of(owner, position))
    }

    /// The first job in each bucket of ready jobs, and in each bucket of tasks whose memory has grown.
    fn first_positions_of_buckets(&self) -> impl Iterator<Item = (&Bucket, QueuePosition)> {
        let Indexes { ready, grown, .. } = &self.indexes;
        let first_ready = ready
            .iter()
            .filter_map(|(bucket, jobs)| Some((bucket, jobs.get_min()?)));
        let first_grown = grown.iter().filter_map(|(bucket, tasks)| {
            let (position, _) = tasks.get_min()?;
            Some((bucket, *position))
        });

        first_ready.chain(first_grown)
    }

    /// Whether a bucket's queue isn't paused, and its tasks could run on a worker if that were empty.
    fn could_grant_bucket_to(&self, bucket: &Bucket, session: &Session) -> bool {
        let queue = self.queues.get(&bucket.queue);

        queue.is_some_and(|queue| !queue.paused)
            && bucket.requirements.shape_on(&session.descriptor).is_some()
    }

    /// Whether a bucket's jobs may have to wait for a license or for their owner's quota, while later jobs start.
    fn planner_may_skip_bucket(&self, bucket: &Bucket) -> bool {
        !bucket.requirements.licenses.is_empty() || self.indexes.by_owner.contains(&bucket.queue)
    }

    /// Whether the job at a position in a queue belongs to `owner`.
    fn is_position_of(&self, owner: &str, (_, job_id): QueuePosition) -> bool {
        let job = self.jobs.get(job_id);
        job.is_some_and(|job| &*job.settings.owner == owner)
    }
}
