//! The check of the claims that the planner proposes. Each claim is checked as if those before it were applied already.

use std::collections::{BTreeMap, BTreeSet};

use proto::{internal::preempt, v1::AttemptKey};

use crate::{
    Feature, State,
    apply::grants::grown_memory_mib,
    job::Job,
    limits,
    resources::{licenses::Licenses, session::Session, shape::Shape},
    sharing::{
        preemption::{EvictionRight, RemainingLoad, Victim},
        queue::{Load, Queue},
    },
};

/// The claims that exist and the load that stays, while the claims of one command are checked one after the other.
pub(super) struct Review<'s> {
    state: &'s State,
    /// The claims of each queue, as a load.
    claimed_loads: BTreeMap<&'s str, Load>,
    /// The loads of the owners who have claims, including these. Empty under rules that don't count claims for quotas.
    owner_loads: BTreeMap<OwnerInQueue<'s>, Load>,
    /// The licenses, of which claims have taken their part. Under older rules they take none.
    licenses: Licenses,
    claim_counts: BTreeMap<Claimant, u32>,
    /// The effects of the claims that were approved so far.
    approved: ClaimEffects<'s>,
}

/// A claim that was found valid.
pub(super) struct ValidClaim {
    /// The resources of each task that claims.
    pub shape: Shape,
    /// The number of tasks or nodes that get room.
    pub tasks: u32,
    pub victims: Vec<VictimTasks>,
}

/// The leased tasks that one eviction stops: a single task, or the nodes of a multi-node job.
pub(super) struct VictimTasks {
    pub job_id: u64,
    pub ordinals: Vec<u32>,
}

/// The queued tasks of a job, or one of them whose memory request has grown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Claimant {
    job_id: u64,
    grown: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OwnerInQueue<'s> {
    queue: &'s str,
    owner: &'s str,
}

impl<'s> OwnerInQueue<'s> {
    fn of(job: &'s Job) -> Self {
        Self {
            queue: &job.settings.queue,
            owner: &job.settings.owner,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TaskId {
    job_id: u64,
    ordinal: u32,
}

/// What claims would change. A claim collects its effects apart, so that an invalid one leaves no trace.
struct ClaimEffects<'s> {
    /// The load that the victims' queues keep.
    staying: RemainingLoad<'s>,
    victims: BTreeSet<TaskId>,
    /// The sessions on which capacity is freed or claimed.
    capacities: BTreeMap<u64, SessionCapacity>,
}

#[derive(Clone, Copy)]
struct SessionCapacity {
    /// The capacity that is free, or will be once the victims have stopped.
    available: Shape,
    /// The part of it that is claimed.
    claimed: Shape,
}

impl<'s> Review<'s> {
    /// Begins with the claims that the sessions have.
    pub fn new(state: &'s State) -> Self {
        let mut review = Self {
            state,
            claimed_loads: BTreeMap::new(),
            owner_loads: BTreeMap::new(),
            licenses: state.licenses.clone(),
            claim_counts: BTreeMap::new(),
            approved: ClaimEffects::new(RemainingLoad::of(state)),
        };

        for claim in state.sessions.values().flat_map(|session| &session.claims) {
            if let Some(job) = state.jobs.get(claim.job) {
                let claimant = Claimant {
                    job_id: claim.job,
                    grown: claim.grown,
                };
                review.count_claims(job, claimant, &claim.shape, 1);
            }
        }
        review
    }

    /// Checks a claim against the rules, and counts it if it is valid.
    pub fn approve(&mut self, claim: &preempt::Claim) -> Option<ValidClaim> {
        let job = self.state.jobs.get(claim.job_id)?;
        let shape = claimed_shape(job, claim)?;
        let claimant = Claimant {
            job_id: claim.job_id,
            grown: claim.grown,
        };
        let needs_machines = !claim.displaced.is_empty();
        let count = if needs_machines {
            job.settings.nodes().max(1)
        } else {
            claim.sessions.len() as u32
        };

        if !self.has_unclaimed_tasks(job, claimant, count) {
            return None;
        }
        let right = self.eviction_right(job, &shape, count)?;

        let mut effects = ClaimEffects::new(self.approved.staying.clone());
        let victims = self.take_victims(&mut effects, job, &right, &claim.victims)?;
        if !self.claim_capacity(&mut effects, job, &shape, &claim.sessions) {
            return None;
        }
        if !self.claim_machines(&mut effects, &claim.displaced) {
            return None;
        }

        self.approved.merge(effects);
        if !needs_machines {
            self.count_claims(job, claimant, &shape, count);
        }
        Some(ValidClaim {
            shape,
            tasks: count,
            victims,
        })
    }

    /// Whether `count` more tasks wait that have no claim yet. A multi-node job must claim for all its nodes at once.
    fn has_unclaimed_tasks(&self, job: &Job, claimant: Claimant, count: u32) -> bool {
        let nodes = job.settings.nodes();
        let splits_gang = nodes > 1 && count != nodes;
        if count == 0 || splits_gang || !job.startable() {
            return false;
        }

        let waiting = match claimant.grown {
            Some(_) => 1,
            None => job.counts.pending,
        };
        let claimed = self.claim_counts.get(&claimant).copied().unwrap_or(0);
        claimed + count <= waiting.min(job.remaining_capacity())
    }

    /// A job's right to evict for `count` tasks; `None` if its queue may not evict, or could not start them afterwards.
    fn eviction_right(&self, job: &'s Job, shape: &Shape, count: u32) -> Option<EvictionRight<'s>> {
        let name = &*job.settings.queue;
        let queue = self.state.queues.get(name)?;
        if !queue.may_evict || queue.paused {
            return None;
        }

        let claimed = self.claimed_loads.get(name).copied().unwrap_or_default();
        let mut load = queue.load;
        load.running += claimed.running;
        load.used.add(&claimed.used);

        let has_too_many_claims =
            claimed.running + u64::from(count) > limits::CLAIMS_OF_A_QUEUE as u64;
        if has_too_many_claims || u64::from(count) > self.startable_tasks(job, shape, queue, &load)
        {
            return None;
        }

        Some(EvictionRight::new(
            name,
            queue,
            &load.with(shape, count),
            shape,
        ))
    }

    /// The number of further tasks that the queue's limits at `load`, the owner's quota and the licenses allow.
    fn startable_tasks(&self, job: &'s Job, shape: &Shape, queue: &Queue, load: &Load) -> u64 {
        let owner = &job.settings.owner;
        let licenses = &job.settings.requirements.licenses;

        let by_limits = queue.remaining_capacity(load, shape);
        let by_quota = queue
            .quotas
            .remaining_capacity(owner, &self.owner_load(job), shape);
        let by_licenses = self.licenses.remaining_capacity(licenses);
        by_limits.min(by_quota).min(by_licenses)
    }

    /// The load of a job's owner in its queue, with their claims.
    fn owner_load(&self, job: &'s Job) -> Load {
        let key = OwnerInQueue::of(job);
        if let Some(load) = self.owner_loads.get(&key) {
            return *load;
        }

        let queue = self.state.queues.get(key.queue);
        queue.map_or_else(Load::default, |queue| queue.load_of(key.owner))
    }

    /// Adds the eviction of these attempts for `job` to `effects`; `None` if one of them may not be evicted.
    fn take_victims(
        &self,
        effects: &mut ClaimEffects<'s>,
        job: &Job,
        right: &EvictionRight<'_>,
        keys: &[AttemptKey],
    ) -> Option<Vec<VictimTasks>> {
        let ancestors = self.state.ancestors(job.text.spec());
        let mut victims = Vec::new();

        for key in keys {
            // An attempt that has ended or is stopping needs no eviction. The check of the capacity decides.
            let Some(victim) = self.current_victim(key) else {
                continue;
            };
            let task = TaskId {
                job_id: victim.key.job_id,
                ordinal: victim.key.ordinal,
            };
            if self.approved.victims.contains(&task) || effects.victims.contains(&task) {
                continue;
            }

            let has_right = right.hold_against(&victim.job.settings.queue, victim.queue);
            let is_protected = victim.safe_until_ms > self.state.time_ms;
            if !has_right || is_protected || victim.is_among(&ancestors) {
                return None;
            }
            let keeps_guarantee = effects.staying.remove(&victim);
            if !keeps_guarantee {
                return None;
            }

            effects.victims.insert(task);
            victims.push(self.free_capacity_of(effects, &victim)?);
        }
        Some(victims)
    }

    /// The victim that an attempt is or belongs to, if that attempt is still its task's current one.
    fn current_victim(&self, key: &AttemptKey) -> Option<Victim<'s>> {
        let victim = self.state.victim(key.job_id, key.ordinal)?;
        (victim.key.attempt == key.attempt).then_some(victim)
    }

    /// Adds the capacity of a victim's leases to `effects`, and lists its tasks. `None` if a lease has no session.
    fn free_capacity_of(
        &self,
        effects: &mut ClaimEffects<'s>,
        victim: &Victim<'_>,
    ) -> Option<VictimTasks> {
        let mut ordinals = Vec::new();
        for (ordinal, lease) in victim.leases() {
            let session = self.state.sessions.get(&lease.session)?;
            let capacity = self.capacity_in(effects, lease.session, session);
            capacity.available.add(&victim.shape());
            ordinals.push(ordinal);
        }

        Some(VictimTasks {
            job_id: victim.key.job_id,
            ordinals,
        })
    }

    /// Adds a claim of one `shape` on each session to `effects`. Returns false if a session can't take its task.
    fn claim_capacity(
        &self,
        effects: &mut ClaimEffects<'s>,
        job: &Job,
        shape: &Shape,
        session_ids: &[u64],
    ) -> bool {
        let requirements = &job.settings.requirements;
        for id in session_ids {
            let Some(session) = self.state.sessions.get(id) else {
                return false;
            };
            if !session.accepts() || requirements.unmet(&session.descriptor).is_some() {
                return false;
            }

            let capacity = self.capacity_in(effects, *id, session);
            capacity.claimed.add(shape);
            if !capacity.claimed.fits(&capacity.available) {
                return false;
            }
        }
        true
    }

    /// Adds a claim of each whole session to `effects`. Returns false if one would keep a task, or is under no shared limit.
    fn claim_machines(&self, effects: &mut ClaimEffects<'s>, session_ids: &[u64]) -> bool {
        for id in session_ids {
            let Some(session) = self.state.sessions.get(id) else {
                return false;
            };
            let pool = self.state.pools.get(&*session.descriptor.pool);
            if pool.is_none_or(|pool| pool.shared_limit.is_none()) {
                return false;
            }

            let capacity = self.capacity_in(effects, *id, session);
            capacity.claimed.add(&session.descriptor.capacity);
            if !capacity.claimed.fits(&capacity.available) {
                return false;
            }
        }
        true
    }

    /// A session's entry in one claim's `effects`. It begins as the approved claims have left the session.
    fn capacity_in<'e>(
        &self,
        effects: &'e mut ClaimEffects<'s>,
        id: u64,
        session: &Session,
    ) -> &'e mut SessionCapacity {
        let entry = effects.capacities.entry(id);
        entry.or_insert_with(|| match self.approved.capacities.get(&id) {
            Some(capacity) => *capacity,
            None => SessionCapacity::of(self.state, session),
        })
    }

    fn count_claims(&mut self, job: &'s Job, claimant: Claimant, shape: &Shape, count: u32) {
        let load = self.claimed_loads.entry(&job.settings.queue).or_default();
        *load = load.with(shape, count);
        *self.claim_counts.entry(claimant).or_default() += count;

        if self.state.has(Feature::ExactLimits) {
            let owner_load = self.owner_load(job).with(shape, count);
            self.owner_loads.insert(OwnerInQueue::of(job), owner_load);

            for _ in 0..count {
                self.licenses.take(&job.settings.requirements.licenses);
            }
        }
    }
}

impl<'s> ClaimEffects<'s> {
    fn new(staying: RemainingLoad<'s>) -> Self {
        Self {
            staying,
            victims: BTreeSet::new(),
            capacities: BTreeMap::new(),
        }
    }

    /// Takes over the effects of a later claim, which were computed on top of these.
    fn merge(&mut self, later: Self) {
        self.staying = later.staying;
        self.victims.extend(later.victims);
        self.capacities.extend(later.capacities);
    }
}

impl SessionCapacity {
    fn of(state: &State, session: &Session) -> Self {
        let (leaving, _) = state.leaving(session);
        let mut available = session.free();
        available.add(&leaving);

        Self {
            available,
            claimed: session.claimed(),
        }
    }
}

/// The resources that a claim asks for each task; `None` if the job has no such alternative or no such grown task.
fn claimed_shape(job: &Job, claim: &preempt::Claim) -> Option<Shape> {
    let alternatives = &job.settings.requirements.shapes;
    let mut shape = *alternatives.get(claim.alternative as usize)?;

    if let Some(ordinal) = claim.grown {
        shape.memory_mib = shape.memory_mib.max(grown_memory_mib(job, ordinal)?);
    }
    Some(shape)
}
