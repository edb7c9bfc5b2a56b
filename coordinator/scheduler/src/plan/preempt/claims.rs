//! The claims that earlier plans made: each is used, kept or released.

use std::{cmp::Reverse, collections::BTreeMap};

use proto::internal::preempt::Release;

use crate::{
    plan::{
        Planner, Worker,
        gangs::SiteName,
        lanes::Head,
        reservations::{Contender, UNLIMITED},
    },
    resources::shape::Shape,
    sharing::{preemption::Claim, reservations::Precedence},
    state::indexes::{Bucket, ReadyQueue},
};

/// A claim, and the session that it is on.
#[derive(Debug, Clone, Copy)]
struct SessionClaim {
    session: u64,
    claim: Claim,
}

/// What a plan does with a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClaimOutcome {
    Granted,
    Kept,
    Released,
}

/// A bucket of jobs to which a claim may have to yield.
struct Rival<'s> {
    bucket: &'s Bucket,
    line: &'s ReadyQueue,
    standing: Precedence,
}

impl<'s> Planner<'s> {
    /// Grants the claimants whose capacity is free, counts the others as placed, and releases claims that are of no use.
    pub(in crate::plan) fn take_up_claims(&mut self) {
        if !self.state.preempts() {
            return;
        }

        let mut by_job = Vec::from_iter(self.claims_by_job());
        by_job.sort_by_cached_key(|(job_id, _)| self.state.by_standing(*job_id));

        let mut unused = Vec::new();
        for (job_id, claims_of_job) in &by_job {
            // The nodes of a multi-node job get their capacity together, or not at all.
            let job = self.state.jobs.get(*job_id);
            let nodes = job.map_or(1, |job| job.settings.nodes().max(1)) as usize;
            for claims in claims_of_job.chunks(nodes) {
                if self.take_up(claims, nodes) != ClaimOutcome::Granted {
                    unused.extend_from_slice(claims);
                }
            }
        }

        // Released capacity stays withheld in this plan, because its grants are applied before the release.
        for SessionClaim { session, claim } in unused {
            if let Some(position) = self.position_of(session) {
                self.withhold(position, &claim.shape);
            }
        }
    }

    fn claims_by_job(&self) -> BTreeMap<u64, Vec<SessionClaim>> {
        let mut by_job: BTreeMap<u64, Vec<SessionClaim>> = BTreeMap::new();
        for (&id, session) in self.state.sessions.iter() {
            for &claim in &session.claims {
                by_job
                    .entry(claim.job)
                    .or_default()
                    .push(SessionClaim { session: id, claim });
            }
        }
        by_job
    }

    /// Handles the claim of one task, or those of all nodes of a job.
    fn take_up(&mut self, claims: &[SessionClaim], nodes: usize) -> ClaimOutcome {
        let first = claims[0].claim;
        let alternative = first.alternative as usize;

        let Some(head) = self.head_of(first.job, first.grown) else {
            return self.release_claims(claims);
        };
        if !self.can_use_claims(&head, claims, nodes) || self.must_yield(&head, claims) {
            return self.release_claims(claims);
        }

        let until_ms = claims.iter().map(|one| one.claim.until_ms).max();
        let are_victims_overdue = until_ms <= Some(self.state.time_ms);
        match self.freed_workers(claims) {
            Some(workers) if self.tasks_left >= nodes => {
                self.grant_claims(&head, &workers, alternative);
                ClaimOutcome::Granted
            }
            None if are_victims_overdue => self.release_claims(claims),
            // The victims are still stopping, or a full entry leaves the grant to the next plan.
            Some(_) | None => {
                self.count_claims(&head, nodes, alternative);
                self.wake_at(until_ms);
                ClaimOutcome::Kept
            }
        }
    }

    /// Whether a head could start in the claimed capacity once that is free.
    fn can_use_claims(&self, head: &Head<'s>, claims: &[SessionClaim], nodes: usize) -> bool {
        let first = claims[0].claim;
        let requirements = head.requirements();

        let has_same_shape =
            requirements.shapes.get(first.alternative as usize) == Some(&first.shape);
        if claims.len() != nodes || !has_same_shape {
            return false;
        }

        // A claim outlasts its worker's silence: the victims stop anyway, and a release would evict others.
        let all_workers_suit = claims.iter().all(|one| {
            let session = &self.state.sessions[&one.session];
            session.accepts() && requirements.shape_on(&session.descriptor).is_some()
        });
        if !all_workers_suit || !self.is_open(head.bucket) {
            return false;
        }

        let pending = u64::from(self.pending(head));
        let allowed = self.remaining_capacity(head.bucket, &first.shape);
        pending.min(allowed) >= nodes as u64
    }

    /// The positions of the claimed workers, if all are in the plan and have the claimed capacity free.
    fn freed_workers(&self, claims: &[SessionClaim]) -> Option<Vec<usize>> {
        let shape = claims[0].claim.shape;

        let mut positions = Vec::new();
        for one in claims {
            let position = self.position_of(one.session)?;
            if !shape.fits(&self.workers[position].free) {
                return None;
            }
            positions.push(position);
        }
        Some(positions)
    }

    fn grant_claims(&mut self, head: &Head<'s>, workers: &[usize], alternative: usize) {
        if head.is_multi_node() {
            self.start_gang(head, workers);
        } else {
            self.grant_one(head, workers[0], alternative);
        }
    }

    fn release_claims(&mut self, claims: &[SessionClaim]) -> ClaimOutcome {
        for one in claims {
            self.preempting.command.releases.push(Release {
                job_id: one.claim.job,
                session: one.session,
                count: 1,
            });
        }
        ClaimOutcome::Released
    }

    /// Whether a job of a greater standing could start now in the capacity of these claims, and nowhere else.
    fn must_yield(&self, claimant: &Head<'s>, claims: &[SessionClaim]) -> bool {
        let holder = self.contender(claimant.job_id(), claimant.requirements());

        for (bucket, line) in &self.state.indexes.ready {
            let mut workers = self.claimed_workers(claims);
            if !workers.any(|worker| self.could_start_in(bucket, worker, &worker.free)) {
                continue;
            }

            let standing = self.standing_of(&bucket.requirements);
            let comes_first =
                standing > holder.standing && self.is_served_before(bucket, claimant.bucket);
            if !comes_first {
                continue;
            }

            let rival = Rival {
                bucket,
                line,
                standing,
            };
            if self.has_task_to_grant(&rival)
                && !self.would_be_intercepted(&rival, &holder, claims)
                && !self.might_be_barred(&rival, claims)
                && self.starts_only_after_release(&rival, &holder)
            {
                return true;
            }
        }
        false
    }

    /// The workers of these claims that are in the plan.
    fn claimed_workers(&self, claims: &[SessionClaim]) -> impl Iterator<Item = &Worker<'s>> {
        let positions = claims
            .iter()
            .filter_map(|one| self.position_of(one.session));
        positions.map(|position| &self.workers[position])
    }

    /// Whether a task of a bucket suits a worker, and has an alternative that fits into `capacity` and that the limits allow.
    fn could_start_in(&self, bucket: &Bucket, worker: &Worker, capacity: &Shape) -> bool {
        let requirements = &bucket.requirements;
        let needed = u64::from(requirements.nodes.max(1));

        let has_alternative = requirements
            .shapes
            .iter()
            .any(|shape| shape.fits(capacity) && self.remaining_capacity(bucket, shape) >= needed);
        has_alternative && requirements.unmet(worker.descriptor).is_none()
    }

    fn has_task_to_grant(&self, rival: &Rival) -> bool {
        let mut heads = rival
            .line
            .iter()
            .map(|turn| Head::of_job(rival.bucket, turn));
        self.is_open(rival.bucket) && heads.any(|head| self.pending(&head) > 0)
    }

    /// Whether a job that doesn't outrank the claims' holder, such as a victim, would take the released capacity before the
    /// rival. That job would only be evicted again.
    fn would_be_intercepted(
        &self,
        rival: &Rival,
        holder: &Contender,
        claims: &[SessionClaim],
    ) -> bool {
        for (bucket, line) in &self.state.indexes.ready {
            let is_served_first = if bucket.queue == rival.bucket.queue {
                line.get_min() < rival.line.get_min()
            } else {
                !self.is_served_before(rival.bucket, bucket)
            };
            if !is_served_first || !self.is_open(bucket) {
                continue;
            }

            let requirements = &bucket.requirements;
            if self.standing_of(requirements) > holder.standing {
                continue;
            }

            let mut workers = self.claimed_workers(claims);
            if workers.any(|worker| requirements.shape_on(worker.descriptor).is_some()) {
                return true;
            }
        }
        false
    }

    /// Whether another job's reservation might keep the rival out. The claim would then be made and released again and again.
    fn might_be_barred(&self, rival: &Rival, claims: &[SessionClaim]) -> bool {
        let Some((_, first_job)) = rival.line.get_min() else {
            return false;
        };
        let requirements = &rival.bucket.requirements;

        self.state.reservations().iter().any(|reservation| {
            let may_be_in_the_way = requirements.nodes > 0
                || self.remaining_capacity(rival.bucket, requirements.shape()) < UNLIMITED
                || claims
                    .iter()
                    .any(|one| reservation.sessions.contains(&one.session));
            may_be_in_the_way
                && reservation.job_id != first_job
                && self.holds_against(reservation.job_id, rival)
        })
    }

    /// Whether a job's claims and reservations hold against a rival, because its standing is at least as great.
    fn holds_against(&self, job_id: u64, rival: &Rival) -> bool {
        let Reverse(standing) = self.state.by_standing(job_id);
        standing >= Some(rival.standing)
    }

    /// Whether a rival can't start beside all claims, but can once the holder's and all others that yield to it are released.
    fn starts_only_after_release(&self, rival: &Rival, holder: &Contender) -> bool {
        if self.can_start_beside(rival.bucket, |_| true) {
            return false;
        }

        self.can_start_beside(rival.bucket, |claim| {
            claim.job != holder.job && self.holds_against(claim.job, rival)
        })
    }

    /// Whether a job of a bucket could start now in some site, beside the claims for which `stays` is true.
    fn can_start_beside(&self, bucket: &Bucket, stays: impl Fn(&Claim) -> bool) -> bool {
        let joined = &self.workers[..self.expected().start];

        let mut workers_by_site: BTreeMap<SiteName, u32> = BTreeMap::new();
        for worker in joined {
            let mut unclaimed = worker.free;
            for claim in &self.state.sessions[&worker.session].claims {
                if stays(claim) {
                    unclaimed = unclaimed.less(&claim.shape);
                }
            }

            if self.could_start_in(bucket, worker, &unclaimed) {
                *workers_by_site
                    .entry(SiteName::of_worker(worker.descriptor))
                    .or_default() += 1;
            }
        }

        workers_by_site
            .values()
            .any(|workers| *workers >= bucket.requirements.nodes)
    }
}
