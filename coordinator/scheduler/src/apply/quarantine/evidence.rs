//! The evidence that a quarantine needs, its cap and its expiry, from [`crate::Feature::QuarantineEvidence`] on.
//!
//! A task can find out where it runs and fail on purpose, so no failure of one owner proves anything to the others.
//! One owner's evidence is therefore a *suspicion*: it keeps the worker only from tasks of that owner, by a quarantine
//! that ends when the worker's next task would be another owner's. Failures of other owners confirm it.

use std::{collections::BTreeMap, sync::Arc};

use proto::v1::AttemptKey;

use super::wants_another_worker;
use crate::{
    Event, State,
    apply::Transition,
    job::EndedAttempt,
    limits,
    resources::session::{Evidence, Health, Session, Suspicion},
    state::indexes::QueuePosition,
};

impl Evidence {
    /// The owner on whose tasks alone the evidence rests.
    fn sole_witness(&self) -> Option<&str> {
        let unconfirmed = self
            .suspicion
            .as_ref()
            .filter(|one| one.confirmations < limits::QUARANTINE_CONFIRMATIONS);
        unconfirmed.map(|one| &*one.owner)
    }
}

impl Transition<'_> {
    /// Adds a failure to the evidence against a worker, and quarantines the worker if that is enough.
    pub(super) fn weigh_failure(&mut self, id: u64, key: &AttemptKey, fact: &EndedAttempt) {
        let Some(owner) = self
            .state
            .jobs
            .get(key.job_id)
            .map(|job| job.settings.owner.clone())
        else {
            return;
        };
        let is_comparable = !wants_another_worker(fact);
        let by_row = is_comparable
            .then(|| self.state.fails_what_others_do(id, key))
            .flatten();
        let Some(session) = self.state.sessions.get_mut(&id) else {
            return;
        };
        let Health {
            evidence,
            quarantined,
            ..
        } = &mut session.health;
        if let Some(suspicion) = evidence
            .suspicion
            .as_mut()
            .filter(|suspicion| is_comparable && suspicion.owner != owner)
        {
            suspicion.confirmations = suspicion.confirmations.saturating_add(1);
        }
        if quarantined.is_some() {
            return;
        }
        if !evidence.failed_owners.contains(&owner)
            && evidence.failed_owners.len() < limits::QUARANTINE_OWNERS
        {
            evidence.failed_owners.push(owner.clone());
        }
        let staged = evidence.staged_elsewhere;
        let by_staging = (fact.failed_to_stage() && staged >= limits::QUARANTINE_STAGINGS)
            .then(|| format!("{staged} tasks failed to stage there and then succeeded elsewhere"));
        if let Some(reason) = by_row.or(by_staging) {
            evidence.suspicion.get_or_insert_with(|| Suspicion {
                owner,
                reason: reason.into(),
                confirmations: 0,
            });
        }
        let suspected = evidence
            .suspicion
            .as_ref()
            .map(|suspicion| suspicion.reason.clone());
        let many_owners = evidence.failed_owners.len() >= limits::QUARANTINE_OWNERS;
        let by_jobs = many_owners
            .then(|| self.state.fails_whatever_it_gets(id))
            .flatten();
        let needs_no_witness = by_jobs.is_some();
        let Some(reason) = by_jobs.map(Arc::from).or(suspected) else {
            return;
        };
        if !self.state.may_quarantine(id) || (!needs_no_witness && self.state.holds_up_others(id)) {
            return;
        }
        let now_ms = self.state.time_ms;
        let health = &mut self
            .state
            .sessions
            .get_mut(&id)
            .expect("it was found")
            .health;
        if needs_no_witness {
            health.evidence.suspicion = None;
        }
        let length_ms = limits::FIRST_QUARANTINE_MS << health.evidence.quarantines.min(16);
        health.evidence.until_ms = now_ms + length_ms.min(limits::LONGEST_QUARANTINE_MS);
        health.quarantined = Some(reason);
        self.state.schedule_review(id);
        self.announce_health(id);
    }

    /// Ends the quarantines that have expired or hold up another owner. Looks at no more than `most`, and returns
    /// how many that were.
    pub(crate) fn review_quarantines(&mut self, most: u32) -> u32 {
        let now_ms = self.state.time_ms;
        let mut count = 0;
        while count < most
            && let Some(&(due_ms, id)) = self.state.indexes.quarantines.get_min()
            && due_ms <= now_ms
        {
            count += 1;
            self.state.indexes.quarantines.remove(&(due_ms, id));
            let holds_up_others = self.state.holds_up_others(id);
            let health = &mut self
                .state
                .sessions
                .get_mut(&id)
                .expect("a quarantine is of a session")
                .health;
            if health.evidence.until_ms <= now_ms {
                let quarantines = health.evidence.quarantines.saturating_add(1);
                *health = Health {
                    evidence: Evidence {
                        quarantines,
                        ..Evidence::default()
                    },
                    ..Health::default()
                };
            } else if holds_up_others {
                // The suspicion stays, for the other owner's tasks to confirm or clear.
                (
                    health.quarantined,
                    health.evidence.until_ms,
                    health.evidence.review_ms,
                ) = (None, 0, 0);
            } else {
                self.state.schedule_review(id);
                continue;
            }
            self.announce_health(id);
        }
        count
    }

    fn announce_health(&mut self, id: u64) {
        let Some(session) = self.state.sessions.get(&id) else {
            return;
        };
        let silent = session.silent_since_ms.is_some();
        let draining = !session.accepts();
        self.events.push(Event::SessionChanged {
            session: id,
            silent,
            draining,
        });
    }
}

impl State {
    /// Clears the evidence against a worker on which a task succeeded, and adds to that against the worker on which
    /// the task's previous attempt failed to stage.
    pub(super) fn weigh_success(&mut self, id: u64, key: &AttemptKey) {
        // A quarantine keeps its evidence: tasks that were staged before the fault may still succeed.
        if let Some(session) = self
            .sessions
            .get_mut(&id)
            .filter(|session| session.health.quarantined.is_none())
        {
            session.health.evidence = Evidence::default();
        }
        if key.attempt > 1
            && let Some(previous) = self
                .jobs
                .get(key.job_id)
                .and_then(|job| job.newest_fact(key.ordinal))
            && previous.session != id
            && previous.failed_to_stage()
            && let Some(other) = self.sessions.get_mut(&previous.session)
            && !other.health.failed_jobs.is_empty()
        {
            other.health.evidence.staged_elsewhere =
                other.health.evidence.staged_elsewhere.saturating_add(1);
        }
    }

    /// Gives an expiry to the quarantines that began under older rules.
    pub(crate) fn limit_open_quarantines(&mut self) {
        let open = self
            .sessions
            .iter()
            .filter(|(_, session)| session.health.quarantined.is_some());
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            let session = self.sessions.get_mut(&id).expect("it was found");
            session.health.evidence.until_ms = self.time_ms + limits::FIRST_QUARANTINE_MS;
            self.schedule_review(id);
        }
    }

    fn schedule_review(&mut self, id: u64) {
        let evidence = &mut self
            .sessions
            .get_mut(&id)
            .expect("a quarantine is of a session")
            .health
            .evidence;
        evidence.review_ms = match evidence.sole_witness() {
            Some(_) => evidence
                .until_ms
                .min(self.time_ms + limits::QUARANTINE_REVIEW_MS),
            None => evidence.until_ms,
        };
        self.indexes.quarantines.insert((evidence.review_ms, id));
    }

    /// Whether the cap leaves room for this worker, and another worker still takes tasks.
    fn may_quarantine(&self, id: u64) -> bool {
        let most = (self.sessions.len() / limits::QUARANTINE_ONE_IN).max(1);
        self.indexes.quarantines.len() < most
            && self
                .sessions
                .iter()
                .any(|(other, session)| *other != id && session.accepts())
    }

    /// Whether the evidence against a worker is one owner's, and the worker's next task may be another owner's.
    fn holds_up_others(&self, id: u64) -> bool {
        let Some(session) = self.sessions.get(&id) else {
            return false;
        };
        session
            .health
            .evidence
            .sole_witness()
            .is_some_and(|witness| self.is_next_for_another(session, witness))
    }

    /// Whether some queue's first job for this worker isn't `owner`'s. Takes time for each bucket, not for each job.
    fn is_next_for_another(&self, session: &Session, owner: &str) -> bool {
        let is_own = |(_, job): QueuePosition| {
            self.jobs
                .get(job)
                .is_some_and(|job| &*job.settings.owner == owner)
        };
        let ready = self
            .indexes
            .ready
            .iter()
            .filter_map(|(bucket, line)| Some((bucket, line.get_min()?)));
        let grown = self
            .indexes
            .grown
            .iter()
            .filter_map(|(bucket, line)| Some((bucket, line.get_min()?.0)));
        let mut firsts = BTreeMap::new();
        for (bucket, turn) in ready.chain(grown) {
            let is_paused = self
                .queues
                .get(&bucket.queue)
                .is_none_or(|queue| queue.paused);
            if is_paused || bucket.requirements.shape_on(&session.descriptor).is_none() {
                continue;
            }
            // The planner passes over a job that waits for a license or its owner's quota, so such a job hides no other.
            let may_be_passed = !bucket.requirements.licenses.is_empty()
                || self.indexes.by_owner.contains(&bucket.queue);
            if !(may_be_passed && is_own(turn)) {
                let first = firsts.entry(&bucket.queue).or_insert(turn);
                *first = turn.min(*first);
            }
        }
        firsts.into_values().any(|turn| !is_own(turn))
    }
}
