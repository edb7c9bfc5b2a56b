//! The table of sessions, with its indexes by worker name and by the time of a quarantine's review.

use std::{
    collections::BTreeSet,
    ops::{Bound, Index},
    sync::Arc,
};

use imbl::{OrdMap, OrdSet, Vector, ordmap, shared_ptr::DefaultSharedPtr};

use super::Session;
use crate::{Violation, state::check::equal};

/// The live sessions, and the workers' names of all sessions that there ever were.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sessions {
    /// The live sessions, by id.
    live: OrdMap<u64, Session>,
    /// The worker of every session there ever was; that of session 1 comes first. A skipped id has an empty name.
    worker_names: Vector<Arc<str>>,
    /// Derived: the live session of each worker name.
    by_worker: OrdMap<Arc<str>, u64>,
    /// Log time at which a tick looks at a quarantine next, by session.
    review_times: OrdMap<u64, u64>,
    /// Derived: `review_times` in the order of time: time, session.
    review_order: OrdSet<(u64, u64)>,
}

impl Sessions {
    /// The number of live sessions.
    pub fn len(&self) -> usize {
        self.live.len()
    }

    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    pub fn is_live(&self, id: u64) -> bool {
        self.live.contains_key(&id)
    }

    pub fn get(&self, id: &u64) -> Option<&Session> {
        self.live.get(id)
    }

    /// A live session. Its worker's name is indexed, and must stay as it is.
    pub fn get_mut(&mut self, id: &u64) -> Option<&mut Session> {
        self.live.get_mut(id)
    }

    /// The live sessions with their ids, by id.
    pub fn iter(&self) -> ordmap::Iter<'_, u64, Session, DefaultSharedPtr> {
        self.live.iter()
    }

    /// The live sessions, by id.
    pub fn values(&self) -> ordmap::Values<'_, u64, Session, DefaultSharedPtr> {
        self.live.values()
    }

    /// Whether a session lives under a worker's name.
    pub fn has_worker(&self, worker: &str) -> bool {
        self.by_worker.contains_key(worker)
    }

    /// The id of the session that lives under a worker's name.
    pub fn id_of(&self, worker: &str) -> Option<u64> {
        self.by_worker.get(worker).copied()
    }

    /// The session that lives under a worker's name, with its id.
    pub fn of_worker(&self, worker: &str) -> Option<(u64, &Session)> {
        let id = self.id_of(worker)?;
        Some((id, self.live.get(&id)?))
    }

    /// The live sessions whose workers' names sort after `worker`, with their ids, by name.
    pub fn named_after(&self, worker: &str) -> impl Iterator<Item = (u64, &Session)> {
        let names = (Bound::Excluded(worker), Bound::Unbounded);
        let ids = self.by_worker.range::<_, str>(names);
        ids.filter_map(|(_, id)| Some((*id, self.live.get(id)?)))
    }

    /// The highest id that was assigned or skipped; 0 before the first.
    pub fn last_id(&self) -> u64 {
        self.worker_names.len() as u64
    }

    /// The worker's name for a live or ended session.
    pub fn worker_name(&self, id: u64) -> Option<&Arc<str>> {
        let position = usize::try_from(id).ok()?.checked_sub(1)?;
        self.worker_names.get(position)
    }

    /// Whether two sessions are the same, or those of one worker before and after a reboot.
    pub fn are_of_one_worker(&self, one: u64, other: u64) -> bool {
        self.worker_name(one) == self.worker_name(other)
    }

    /// The worker's name for each id from 1 on. A skipped id has an empty name.
    pub fn worker_names(&self) -> impl DoubleEndedIterator<Item = &Arc<str>> {
        self.worker_names.iter()
    }

    /// A table without live sessions that still knows the worker of every id.
    pub fn with_names_only(&self) -> Self {
        Self {
            worker_names: self.worker_names.clone(),
            ..Self::default()
        }
    }

    /// Adds a session under the next id. The caller has ended any session of the same worker.
    pub fn open(&mut self, session: Session) {
        self.worker_names
            .push_back(session.descriptor.worker.clone());
        self.insert(self.last_id(), session);
    }

    /// Removes a session, if it lives. Its id keeps the worker's name.
    pub fn end(&mut self, id: u64) -> Option<Session> {
        let session = self.live.remove(&id)?;
        self.by_worker.remove(&session.descriptor.worker);
        self.cancel_review(id);
        Some(session)
    }

    /// Makes sure that the next `count` ids are never assigned.
    pub fn skip_ids(&mut self, count: u64) {
        let nobody: Arc<str> = "".into();
        self.worker_names
            .extend(std::iter::repeat_n(nobody, count as usize));
    }

    /// Appends the worker's name for the next id, from a snapshot.
    pub fn restore_worker_name(&mut self, worker: Arc<str>) {
        self.worker_names.push_back(worker);
    }

    /// Adds a live session from a snapshot, after its worker's name.
    pub fn restore(&mut self, id: u64, session: Session, review_ms: Option<u64>) {
        self.insert(id, session);
        if let Some(review_ms) = review_ms {
            self.schedule_review(id, review_ms);
        }
    }

    fn insert(&mut self, id: u64, session: Session) {
        self.by_worker.insert(session.descriptor.worker.clone(), id);
        self.live.insert(id, session);
    }

    /// Log time of the next review of a session's quarantine.
    pub fn review_ms(&self, id: u64) -> Option<u64> {
        self.review_times.get(&id).copied()
    }

    /// Log time of the earliest review of any quarantine.
    pub fn next_review_ms(&self) -> Option<u64> {
        self.review_order.get_min().map(|(due_ms, _)| *due_ms)
    }

    /// The number of quarantines that have a review scheduled.
    pub fn review_count(&self) -> usize {
        self.review_times.len()
    }

    /// Sets the time of the next review of a live session's quarantine.
    pub fn schedule_review(&mut self, id: u64, due_ms: u64) {
        self.cancel_review(id);
        self.review_times.insert(id, due_ms);
        self.review_order.insert((due_ms, id));
    }

    pub fn cancel_review(&mut self, id: u64) {
        if let Some(due_ms) = self.review_times.remove(&id) {
            self.review_order.remove(&(due_ms, id));
        }
    }

    /// Removes the earliest review if it is due, and returns its session.
    pub fn take_due_review(&mut self, now_ms: u64) -> Option<u64> {
        let &(due_ms, id) = self.review_order.get_min()?;
        if due_ms > now_ms {
            return None;
        }

        self.cancel_review(id);
        Some(id)
    }

    /// Checks the indexes against the sessions.
    pub fn check(&self) -> Result<(), Violation> {
        for (id, session) in &self.live {
            let indexed = self.id_of(&session.descriptor.worker);
            equal("a worker's name leads to its session", &indexed, &Some(*id))?;
        }
        equal(
            "each live session has a worker",
            &self.by_worker.len(),
            &self.live.len(),
        )?;

        let mut reviews = BTreeSet::new();
        for (id, session) in &self.live {
            if session.health.quarantined.is_some()
                && let Some(due_ms) = self.review_ms(*id)
            {
                reviews.insert((due_ms, *id));
            }
        }
        let ordered: BTreeSet<(u64, u64)> = self.review_order.iter().copied().collect();
        equal("reviews agree with quarantines", &ordered, &reviews)
    }
}

impl Index<&u64> for Sessions {
    type Output = Session;

    /// A session that is known to live.
    fn index(&self, id: &u64) -> &Session {
        &self.live[id]
    }
}
