//! The attempts that may be evicted, and what they leave behind.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::AttemptKey;

use crate::{
    Feature, State,
    job::{Job, Lease, Record},
    limits,
    resources::{session::Session, shape::Shape},
    sharing::queue::{Load, Queue},
};

/// The longest chain of submitting tasks that is followed.
const ANCESTORS: usize = 64;

/// An attempt of a preemptible queue, or all nodes of a multi-node job there.
#[derive(Debug, Clone)]
pub(crate) struct Victim<'s> {
    /// The attempt; of a multi-node job, that of its first node with a lease.
    pub key: AttemptKey,
    pub job: &'s Job,
    pub queue: &'s Queue,
    /// The lease of `key`.
    pub lease: &'s Lease,
    /// The log time at which its protection ends.
    pub safe_until_ms: u64,
}

impl<'s> Victim<'s> {
    /// The ordinal and the lease of each attempt that the eviction stops.
    pub fn leases(&self) -> impl Iterator<Item = (u32, &'s Lease)> + use<'s> {
        let last = if self.job.settings.nodes() > 1 {
            u32::MAX
        } else {
            self.key.ordinal
        };
        let records = self.job.records.range(self.key.ordinal..=last);
        records.filter_map(|(ordinal, record)| Some((*ordinal, record.lease()?)))
    }

    /// The resources of each of its leases.
    pub fn shape(&self) -> Shape {
        self.lease.shape(self.job.settings.shape())
    }

    /// Whether the victim is, or includes, one of these tasks.
    pub fn is_among(&self, tasks: &BTreeSet<(u64, u32)>) -> bool {
        !tasks.is_empty()
            && self
                .leases()
                .any(|(ordinal, _)| tasks.contains(&(self.key.job_id, ordinal)))
    }
}

/// The load that preemptible queues keep once the attempts that are being evicted have stopped.
#[derive(Debug, Clone, Default)]
pub(crate) struct RemainingLoad<'s>(BTreeMap<&'s str, Load>);

impl<'s> RemainingLoad<'s> {
    /// Looks at every lease if a preemptible queue has a guarantee, and otherwise at none.
    pub fn of(state: &'s State) -> Self {
        let guarded = state
            .queues
            .iter()
            .filter(|(_, one)| one.policy.preemptible && one.guarantee != Default::default());
        let mut loads: BTreeMap<&str, Load> =
            guarded.map(|(name, queue)| (&**name, queue.load)).collect();
        if loads.is_empty() {
            return Self(loads);
        }
        for (job, _, lease) in state
            .sessions
            .values()
            .flat_map(|session| state.leases_on(session))
        {
            if let Some(load) = loads
                .get_mut(&*job.settings.queue)
                .filter(|_| lease.kill.is_some() || !lease.holds_slot())
            {
                load.end(&lease.shape(job.settings.shape()), lease.ahead);
            }
        }
        Self(loads)
    }

    /// Takes a victim off its queue's load, unless that would take the queue below its guarantee.
    pub fn remove(&mut self, victim: &Victim) -> bool {
        let Some(load) = self
            .0
            .get_mut(&*victim.job.settings.queue)
            .filter(|_| victim.lease.kill.is_none())
        else {
            return true;
        };
        let mut left = *load;
        let shape = victim.shape();
        victim.leases().for_each(|_| left.end(&shape, false));
        let allowed = victim.queue.keeps_guarantee(&left, &shape);
        if allowed {
            *load = left;
        }
        allowed
    }

    /// Undoes [`Self::remove`].
    pub fn put_back(&mut self, victim: &Victim) {
        if let Some(load) = self
            .0
            .get_mut(&*victim.job.settings.queue)
            .filter(|_| victim.lease.kill.is_none())
        {
            *load = load.with(&victim.shape(), victim.leases().count() as u32);
        }
    }
}

impl State {
    /// The victim that a task's current attempt would be, or be a part of; `None` if it must be spared at any time.
    pub(crate) fn victim(&self, id: u64, ordinal: u32) -> Option<Victim<'_>> {
        let job = self.jobs.get(id).filter(|job| !job.settings.at_most_once)?;
        let queue = self
            .queues
            .get(&job.settings.queue)
            .filter(|queue| queue.policy.preemptible)?;
        let (ordinal, record) = match job.settings.nodes() {
            0 | 1 => (ordinal, job.records.get(&ordinal)?),
            _ if job.counts.publishing > 0 => return None,
            _ => job
                .records
                .iter()
                .find(|(_, record)| record.lease().is_some())
                .map(|(at, record)| (*at, record))?,
        };
        let lease = record
            .lease()
            .filter(|_| record.evictions < limits::EVICTIONS)?;
        let key = AttemptKey {
            job_id: id,
            ordinal,
            attempt: record.attempt,
        };
        let safe_until_ms = lease
            .granted_ms
            .saturating_add(queue.policy.protection_ms(record.evictions));
        let victim = Victim {
            key,
            job,
            queue,
            lease,
            safe_until_ms,
        };
        // An attempt that is stopping with its own grace may take days.
        let may_hurry = self.has(Feature::TighterStops)
            && record
                .eviction
                .as_deref()
                .is_none_or(|stop| stop.claimant == 0);
        // A lease that was granted ahead, or whose process has exited, has no room to give.
        victim
            .leases()
            .all(|(_, lease)| (lease.kill.is_none() || may_hurry) && lease.holds_slot())
            .then_some(victim)
    }

    /// The tasks that submitted a job, directly or not. They may be waiting for it, so it never evicts them.
    pub(crate) fn ancestors(&self, spec: &[u8]) -> BTreeSet<(u64, u32)> {
        let parent = |spec: &[u8]| {
            let task = proto::parent::of(spec)?;
            let job = self.jobs.get(task.job_id)?;
            Some((
                job,
                (
                    task.job_id,
                    proto::ranges::ordinal_of(job.ranges(), task.index)?,
                ),
            ))
        };
        let chain = std::iter::successors(parent(spec), |(job, _)| parent(job.text.spec()));
        chain.take(ANCESTORS).map(|(_, task)| task).collect()
    }

    /// The room on a worker that attempts being evicted will free in time, and the log time at which the last is overdue.
    pub(crate) fn leaving(&self, session: &Session) -> (Shape, u64) {
        let mut capacity = Shape::default();
        let mut overdue_ms = 0;
        for (job, record, lease) in self.leases_on(session) {
            let eviction = record
                .eviction
                .as_deref()
                .filter(|one| one.claimant != 0 && one.overdue_ms() > self.time_ms);
            if let Some(eviction) = eviction.filter(|_| !lease.ahead) {
                capacity.add(&lease.shape(job.settings.shape()));
                overdue_ms = overdue_ms.max(eviction.overdue_ms());
            }
        }
        (capacity, overdue_ms)
    }

    pub(crate) fn leases_on<'s>(
        &'s self,
        session: &'s Session,
    ) -> impl Iterator<Item = (&'s Job, &'s Record, &'s Lease)> {
        session.holds.leases().iter().filter_map(|(id, ordinal)| {
            let job = self.jobs.get(*id)?;
            let record = job.records.get(ordinal)?;
            Some((job, record, record.lease()?))
        })
    }
}
