//! The claims that earlier plans made: each is used, kept or released.

use std::collections::BTreeMap;

use proto::internal::{Reservation, preempt::Release};

use crate::{
    plan::{Planner, Worker, lanes::Head},
    resources::shape::Shape,
    sharing::preemption::Claim,
    state::indexes::Bucket,
};

/// A claim, and the session that it is on.
type Held = (u64, Claim);

impl<'s> Planner<'s> {
    /// Grants the claimants whose room is free, counts the others as placed, and releases claims that are of no use.
    pub(in crate::plan) fn take_up_claims(&mut self) {
        if !self.state.preempts() {
            return;
        }
        let mut by_job: BTreeMap<u64, Vec<Held>> = BTreeMap::new();
        for (session, claim) in self
            .state
            .sessions
            .iter()
            .flat_map(|(id, one)| one.claims.iter().map(|claim| (*id, *claim)))
        {
            by_job.entry(claim.job).or_default().push((session, claim));
        }
        let mut by_job = Vec::from_iter(by_job);
        by_job.sort_by_cached_key(|(id, _)| self.state.by_standing(*id));
        let mut waiting = Vec::new();
        for (id, claims) in &by_job {
            // The nodes of a multi-node job get their room together, or not at all.
            let nodes = self
                .state
                .jobs
                .get(*id)
                .map_or(1, |job| job.settings.nodes().max(1)) as usize;
            for claims in claims.chunks(nodes) {
                if !self.take_up(claims, nodes) {
                    waiting.extend_from_slice(claims);
                }
            }
        }
        // Released room stays withheld in this plan, because its grants are applied before the release.
        for (session, claim) in waiting {
            if let Some(worker) = self.position_of(session) {
                self.withhold(worker, &claim.shape);
            }
        }
    }

    /// Handles the claim of one task, or those of all nodes of a job. Returns whether they were used.
    fn take_up(&mut self, claims: &[Held], nodes: usize) -> bool {
        let first = claims[0].1;
        // A claim outlasts its worker's silence: the victims stop anyway, and a release would evict others.
        let valid = self.head_of(first.job, first.grown).filter(|head| {
            let requirements = &head.bucket.requirements;
            let mut sessions = claims.iter().map(|(id, _)| &self.state.sessions[id]);
            claims.len() == nodes
                && requirements.shapes.get(first.alternative as usize) == Some(&first.shape)
                && sessions.all(|session| {
                    session.accepts() && requirements.shape_on(&session.descriptor).is_some()
                })
                && self.is_open(head.bucket)
                && u64::from(self.pending(head))
                    .min(self.remaining_capacity(head.bucket, &first.shape))
                    >= nodes as u64
                && !self.must_yield(head, claims)
        });
        let until_ms = claims.iter().map(|(_, claim)| claim.until_ms).max();
        let free = |(id, _): &Held| {
            self.position_of(*id)
                .filter(|at| first.shape.fits(&self.workers[*at].free))
        };
        match (
            valid,
            claims.iter().map(free).collect::<Option<Vec<usize>>>(),
        ) {
            (Some(head), Some(workers)) if self.tasks_left >= nodes => {
                self.grant_claim(&head, &workers, &first);
                return true;
            }
            // A full entry leaves the claim to the next plan.
            (Some(head), workers) if workers.is_some() || until_ms > Some(self.state.time_ms) => {
                self.count_load(&head, nodes as u32, first.alternative as usize, false);
                *self
                    .preempting
                    .claims
                    .entry(&head.bucket.queue)
                    .or_default() += nodes;
                self.wake_at(until_ms);
            }
            _ => {
                let release = |(session, claim): &Held| Release {
                    job_id: claim.job,
                    session: *session,
                    count: 1,
                };
                self.preempting
                    .command
                    .releases
                    .extend(claims.iter().map(release));
            }
        }
        false
    }

    /// Whether a job of a greater standing could start now in the room of these claims, and nowhere else.
    fn must_yield(&self, claimant: &Head<'s>, claims: &[Held]) -> bool {
        let state = self.state;
        let holder = self.contender(claimant.job_id(), &claimant.bucket.requirements);
        let claimed = || {
            claims
                .iter()
                .filter_map(|(id, _)| Some(&self.workers[self.position_of(*id)?]))
        };
        state.indexes.ready.iter().any(|(bucket, line)| {
            let requirements = &*bucket.requirements;
            let fits = |worker: &Worker, capacity: Shape| {
                let is_allowed = |shape: &Shape| {
                    self.remaining_capacity(bucket, shape) >= requirements.nodes.max(1).into()
                };
                requirements
                    .shapes
                    .iter()
                    .any(|shape| shape.fits(&capacity) && is_allowed(shape))
                    && requirements.unmet(worker.descriptor).is_none()
            };
            let can_start = |stays: &dyn Fn(&Claim) -> bool| {
                let mut sites: BTreeMap<_, u32> = BTreeMap::new();
                for worker in &self.workers[..self.expected().start] {
                    let staying = state.sessions[&worker.session]
                        .claims
                        .iter()
                        .filter(|claim| stays(claim));
                    if fits(
                        worker,
                        staying.fold(worker.free, |capacity, claim| capacity.less(&claim.shape)),
                    ) {
                        *sites
                            .entry((&worker.descriptor.pool, worker.descriptor.zone()))
                            .or_default() += 1;
                    }
                }
                sites.values().any(|count| *count >= requirements.nodes)
            };
            let standing = || self.contender(0, requirements).standing;
            // A job without that standing, such as a victim, would take the released room first, and be evicted again.
            let intercepts = |other: &Bucket, first| {
                let is_earlier = if other.queue == bucket.queue {
                    first < line.get_min()
                } else {
                    !self.is_served_before(bucket, other)
                };
                is_earlier
                    && self.is_open(other)
                    && self.contender(0, &other.requirements).standing <= holder.standing
                    && claimed()
                        .any(|worker| other.requirements.shape_on(worker.descriptor).is_some())
            };
            // Another job's reservation might keep it out, and the claim would be made and released again and again.
            let may_bar = |other: &Reservation| {
                let is_shared = requirements.nodes > 0
                    || self.remaining_capacity(bucket, requirements.shape()) < u64::MAX
                    || claims.iter().any(|(id, _)| other.sessions.contains(id));
                is_shared
                    && line.get_min().is_some_and(|(_, id)| id != other.job_id)
                    && state.by_standing(other.job_id).0 >= Some(standing())
            };
            claimed().any(|worker| fits(worker, worker.free))
                && standing() > holder.standing
                && self.is_served_before(bucket, claimant.bucket)
                && self.is_open(bucket)
                && line.iter().any(|turn| {
                    self.pending(&Head {
                        turn,
                        grown: None,
                        bucket,
                    }) > 0
                })
                && !state
                    .indexes
                    .ready
                    .iter()
                    .any(|(other, jobs)| intercepts(other, jobs.get_min()))
                && !state.reservations().iter().any(may_bar)
                && !can_start(&|_| true)
                && can_start(&|claim| {
                    claim.job != holder.job && state.by_standing(claim.job).0 >= Some(standing())
                })
        })
    }

    fn grant_claim(&mut self, head: &Head<'s>, workers: &[usize], claim: &Claim) {
        if self.job(claim.job).settings.nodes() > 0 {
            return self.start_gang(head, workers);
        }
        let at = workers[0];
        let worker = &mut self.workers[at];
        worker.free.subtract(&claim.shape);
        worker.leases += 1;
        self.hand_out(head, &[(at, 1)], claim.alternative as usize, false);
    }
}
