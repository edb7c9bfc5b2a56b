//! The claims that earlier plans made: each is used, kept or released.

use std::{collections::BTreeMap, sync::Arc};

use proto::internal::preempt::Release;

use crate::{
    indexes::turn_of,
    plan::{Planner, lanes::Head},
    preemption::Claim,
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
        for (session, claim) in
            self.state.sessions.iter().flat_map(|(id, one)| one.claims.iter().map(|claim| (*id, *claim)))
        {
            by_job.entry(claim.job).or_default().push((session, claim));
        }
        let mut waiting = Vec::new();
        for (id, claims) in &by_job {
            // The nodes of a multi-node job get their room together, or not at all.
            let nodes = self.state.jobs.get(*id).map_or(1, |job| job.terms.nodes().max(1)) as usize;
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
        let workers: Option<Vec<usize>> = claims.iter().map(|(session, _)| self.position_of(*session)).collect();
        let valid = self.head_of(&first).zip(workers).filter(|(head, workers)| {
            let ask = &head.bucket.ask;
            workers.len() == nodes
                && ask.shapes.get(first.alternative as usize) == Some(&first.shape)
                && workers.iter().all(|worker| self.workers[*worker].could_hold(ask, &first.shape))
                && self.open(head.bucket)
                && u64::from(self.pending(head)).min(self.room(head.bucket, &first.shape)) >= nodes as u64
        });
        let until_ms = claims.iter().map(|(_, claim)| claim.until_ms).max();
        let is_free = |workers: &[usize]| workers.iter().all(|worker| first.shape.fits(&self.workers[*worker].free));
        match valid {
            Some((head, workers)) if is_free(&workers) => {
                // A full entry leaves the claim to the next plan.
                let granted = self.tasks >= nodes;
                match granted {
                    true => self.grant_claim(&head, &workers, &first),
                    false => self.count_as_placed(&head, first.alternative as usize, nodes as u32),
                }
                return granted;
            }
            Some((head, _)) if until_ms > Some(self.state.time_ms) => {
                self.count_as_placed(&head, first.alternative as usize, nodes as u32);
                *self.preempting.claims.entry(&head.bucket.queue).or_default() += nodes;
                self.preempting.wake_at(until_ms);
            }
            Some(_) | None => {
                let release = |(session, claim): &Held| Release { job_id: claim.job, session: *session, count: 1 };
                self.preempting.command.releases.extend(claims.iter().map(release));
            }
        }
        false
    }

    fn grant_claim(&mut self, head: &Head<'s>, workers: &[usize], claim: &Claim) {
        self.preempting.placed.extend(claim.grown.map(|ordinal| (claim.job, ordinal)));
        if self.job(claim.job).terms.nodes() > 0 {
            return self.start_gang(head, workers);
        }
        let at = workers[0];
        let worker = &mut self.workers[at];
        worker.free.subtract(&claim.shape);
        worker.leases += 1;
        self.hand_out(head, &[(at, 1)], claim.alternative as usize, false);
    }

    /// Counts tasks that have a claim as if they were granted.
    pub(super) fn count_as_placed(&mut self, head: &Head<'s>, alternative: usize, count: u32) {
        self.preempting.placed.extend(head.grown.map(|ordinal| (head.turn.1, ordinal)));
        self.count_load(head, count, alternative, false);
    }

    /// The claimant's place in the queue, if it may start.
    fn head_of(&self, claim: &Claim) -> Option<Head<'s>> {
        let indexes = &self.state.indexes;
        let job = self.state.jobs.get(claim.job)?;
        let turn = turn_of(&job.terms, claim.job);
        let bucket = match claim.grown {
            None => indexes.ready.get_key_value(&indexes.bucket(&job.terms)).filter(|_| job.indexed.ready)?.0,
            Some(ordinal) => {
                let ask = Arc::new(job.terms.ask.grown(job.records.get(&ordinal)?.memory_mib));
                let line = indexes.grown.get_key_value(&indexes.bucket_for(&job.terms, ask));
                line.filter(|(_, line)| line.contains(&(turn, ordinal)))?.0
            }
        };
        Some(Head { turn, grown: claim.grown, bucket })
    }
}
