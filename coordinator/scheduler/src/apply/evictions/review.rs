//! The check of the claims that the planner proposes. Each claim is checked as if those before it were applied already.

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::preempt;

use crate::{
    State,
    job::{Job, Phase},
    limits,
    resources::shape::Shape,
    sharing::{
        preemption::{EvictionRight, RemainingLoad},
        queue::Load,
    },
};

/// A claim that was found valid.
pub(super) struct ValidClaim {
    pub shape: Shape,
    /// For each victim, its job and the ordinals of its leases.
    pub victims: Vec<(u64, Vec<u32>)>,
}

/// The claims that exist and the load that stays, while the claims of one command are checked one after the other.
pub(super) struct Review<'s> {
    state: &'s State,
    staying: RemainingLoad<'s>,
    /// The claims of each queue, as a load.
    claimed: BTreeMap<&'s str, Load>,
    /// The number of claims of each job, and of each of its tasks whose memory has grown.
    claims: BTreeMap<(u64, Option<u32>), u32>,
    /// By session: the room that is free or will be, and the part of it that is claimed.
    capacities: BTreeMap<u64, (Shape, Shape)>,
    taken: BTreeSet<(u64, u32)>,
}

impl<'s> Review<'s> {
    pub fn new(state: &'s State) -> Self {
        let mut claimed = BTreeMap::<&str, Load>::new();
        let mut claims = BTreeMap::new();
        for claim in state.sessions.values().flat_map(|session| &session.claims) {
            let Some(job) = state.jobs.get(claim.job) else {
                continue;
            };
            claimed
                .entry(&job.settings.queue)
                .or_default()
                .lease(&claim.shape, false);
            *claims.entry((claim.job, claim.grown)).or_default() += 1;
        }
        Self {
            state,
            staying: RemainingLoad::of(state),
            claimed,
            claims,
            capacities: BTreeMap::new(),
            taken: BTreeSet::new(),
        }
    }

    /// Checks a claim against the rules, and counts it if it is valid.
    pub fn approve(&mut self, asked: &preempt::Claim) -> Option<ValidClaim> {
        let state = self.state;
        let job = state.jobs.get(asked.job_id)?;
        let name = &*job.settings.queue;
        let count = asked.sessions.len() as u32;
        let shape = self.shape_of(job, asked)?;
        let queue = state
            .queues
            .get(name)
            .filter(|queue| queue.may_evict && !queue.paused)?;
        let claimed = self.claimed.get(name).copied().unwrap_or_default();
        let mut load = queue.load;
        load.running += claimed.running;
        load.used.add(&claimed.used);
        let allowed = queue
            .remaining_capacity(&load, &shape)
            .min(queue.quotas.remaining_capacity(
                &job.settings.owner,
                &queue.load_of(&job.settings.owner),
                &shape,
            ))
            .min(
                state
                    .licenses
                    .remaining_capacity(&job.settings.requirements.licenses),
            )
            .min((limits::CLAIMS_OF_A_QUEUE as u64).saturating_sub(claimed.running));
        if u64::from(count) > allowed {
            return None;
        }

        let grounds = EvictionRight::new(name, queue, &load.with(&shape, count), &shape);
        let ancestors = state.ancestors(job.text.spec());
        let mut staying = self.staying.clone();
        let mut taken = BTreeSet::new();
        let mut victims = Vec::new();
        let mut capacities = BTreeMap::new();
        for key in &asked.victims {
            // An attempt that has ended or is stopping needs no eviction. The check of the room decides.
            let victim = state
                .victim(key.job_id, key.ordinal)
                .filter(|victim| victim.key.attempt == key.attempt);
            let Some(victim) = victim else { continue };
            let task = (victim.key.job_id, victim.key.ordinal);
            if self.taken.contains(&task) || !taken.insert(task) {
                continue;
            }
            let allowed = grounds.hold_against(&victim.job.settings.queue, victim.queue)
                && victim.safe_until_ms <= state.time_ms
                && !victim.is_among(&ancestors);
            if !allowed || !staying.remove(&victim) {
                return None;
            }
            for (_, lease) in victim.leases() {
                self.session_capacity(&mut capacities, lease.session)?
                    .0
                    .add(&victim.shape());
            }
            victims.push((
                key.job_id,
                victim.leases().map(|(ordinal, _)| ordinal).collect(),
            ));
        }
        for id in &asked.sessions {
            state.sessions.get(id).filter(|session| {
                session.accepts()
                    && job
                        .settings
                        .requirements
                        .unmet(&session.descriptor)
                        .is_none()
            })?;
            let (capacity, claimed) = self.session_capacity(&mut capacities, *id)?;
            claimed.add(&shape);
            if !claimed.fits(capacity) {
                return None;
            }
        }

        self.staying = staying;
        self.taken.extend(taken);
        self.capacities.extend(capacities);
        self.claimed.insert(name, claimed.with(&shape, count));
        *self.claims.entry((asked.job_id, asked.grown)).or_default() += count;
        Some(ValidClaim { shape, victims })
    }

    /// The resources of each claimant, if the job has that many tasks that wait and have no claim yet.
    fn shape_of(&self, job: &Job, asked: &preempt::Claim) -> Option<Shape> {
        let (waiting, memory_mib) = match asked.grown {
            None => (job.counts.pending, 0),
            Some(ordinal) => {
                let record = job
                    .records
                    .get(&ordinal)
                    .filter(|record| matches!(record.phase, Phase::Pending))?;
                (u32::from(record.memory_mib > 0), record.memory_mib)
            }
        };
        let claims = self
            .claims
            .get(&(asked.job_id, asked.grown))
            .copied()
            .unwrap_or_default();
        let count = asked.sessions.len() as u32;
        let nodes = job.settings.nodes();
        let waits =
            job.startable() && count > 0 && claims + count <= waiting.min(job.remaining_capacity());
        let shape = job
            .settings
            .requirements
            .shapes
            .get(asked.alternative as usize)?;
        let shape = Shape {
            memory_mib: shape.memory_mib.max(memory_mib),
            ..*shape
        };
        (waits && (nodes <= 1 || count == nodes)).then_some(shape)
    }

    /// A session's entry in `capacities`, the copy that one claim changes.
    fn session_capacity<'r>(
        &self,
        capacities: &'r mut BTreeMap<u64, (Shape, Shape)>,
        id: u64,
    ) -> Option<&'r mut (Shape, Shape)> {
        let session = self.state.sessions.get(&id)?;
        let from_state = || {
            let mut capacity = session.free();
            capacity.add(&self.state.leaving(session).0);
            (capacity, session.claimed())
        };
        Some(
            capacities
                .entry(id)
                .or_insert_with(|| self.capacities.get(&id).copied().unwrap_or_else(from_state)),
        )
    }
}
