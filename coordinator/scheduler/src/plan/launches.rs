//! The machines that waiting multi-node jobs need. A job gets all that it lacks in one zone, or none.
//!
//! The jobs take turns at the free workers and the booting machines, so no machine counts for two jobs that don't fit on it
//! together. Places in a full pool are reserved like any other room, and idle machines give them up once all are ready.

mod sources;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use self::{
    sources::{Host, Source, booting},
    survey::Survey,
};
use super::Planner;
use crate::{State, job::Job, resources::pools::Clearing};

/// Waiting jobs that one survey considers.
const JOBS: usize = 256;
/// A survey turns to no further job after this many looks at workers.
const BUDGET: usize = 100_000;

/// A group that may grow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Name of the pool.
    pub pool: String,
    /// Name of the group.
    pub group: String,
    /// The zones that the fleet has named. If there are none, those of the pool's workers are tried.
    pub zones: Vec<String>,
}

/// What the waiting multi-node jobs need of the pools.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GangDemand {
    /// The machines to start, the most urgent first.
    pub launches: Vec<WantedLaunch>,
    /// Sessions that a job counts on. Their machines must stay although they are idle.
    pub spared: BTreeSet<u64>,
    /// By pool: the room below its maximum that is kept for these jobs.
    pub held: BTreeMap<String, u32>,
    /// Idle machines that must go so that a pool has room for a job, each with that job.
    pub displaced: Vec<(String, u64)>,
    /// The drains that make room under a shared limit, for the first job that lacks only that.
    pub drains: Option<Clearing>,
}

/// Machines that are to be started together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedLaunch {
    /// The job that needs them.
    pub job: u64,
    /// Name of the pool.
    pub pool: String,
    /// Name of the group.
    pub group: String,
    /// The zone; empty if none is known.
    pub zone: String,
    /// The number of machines.
    pub count: u32,
    /// Tasks that come before the job wait too, and get their machines first.
    pub yields: bool,
}

impl State {
    /// The needs of the waiting multi-node jobs, given the workers that are `heard`. `offers` are in the order of preference.
    pub fn gang_demand(&self, heard: &BTreeSet<u64>, offers: &[Offer], now_ms: u64) -> GangDemand {
        let jobs = self.gangs_in_turn();
        if jobs.is_empty() {
            return GangDemand::default();
        }
        let sources: Vec<Source> = offers
            .iter()
            .enumerate()
            .flat_map(|(rank, offer)| self.sources(offer, rank))
            .collect();
        let mut planner = Planner::new(self, heard, 0);
        planner.take_up_reservations();
        let workers = planner.workers.iter().map(|worker| Host {
            descriptor: worker.descriptor,
            session: Some(worker.session),
            zone: Some(worker.descriptor.zone()),
            free: worker.free,
        });
        let hosts: Vec<Host> = workers.chain(booting(&sources)).collect();
        let most = (BUDGET / hosts.len().max(1)).max(1);
        let claimants = self
            .sessions
            .values()
            .flat_map(|session| &session.claims)
            .map(|claim| claim.job)
            .collect();
        let sizes = self.sizes();
        let capacity = self.pool_capacity();
        let (clearing, demand) = Default::default();
        let mut survey = Survey {
            planner,
            sources: &sources,
            hosts,
            now_ms,
            claimants,
            sizes,
            capacity,
            clearing,
            demand,
        };
        jobs.into_iter()
            .take(most)
            .for_each(|(id, job)| survey.serve(id, job));
        survey.demand
    }

    /// The waiting multi-node jobs by standing: those with a reservation, those with new machines, and then the others.
    fn gangs_in_turn(&self) -> Vec<(u64, &Job)> {
        let reserved: Vec<u64> = self.reservations().iter().map(|one| one.job_id).collect();
        let machines = self
            .pools
            .values()
            .flat_map(|pool| pool.machines.values())
            .filter(|machine| !machine.retired);
        let launched: BTreeSet<u64> = machines
            .filter_map(|machine| Some(machine.launch.as_ref()?.job_id))
            .collect();
        let lines = self
            .indexes
            .ready
            .iter()
            .filter(|(bucket, _)| bucket.requirements.nodes > 0);
        let mut turns: Vec<_> = lines.flat_map(|(_, line)| line.iter().take(JOBS)).collect();
        turns.retain(|(_, id)| !reserved.contains(id));
        turns.sort_by_key(|&(priority, id)| (!launched.contains(&id), priority, id));
        let ids = reserved
            .iter()
            .copied()
            .chain(turns.into_iter().map(|(_, id)| id));
        let mut jobs: Vec<_> = ids
            .filter_map(|id| Some((id, self.jobs.get(id).filter(|job| job.awaits_nodes())?)))
            .collect();
        jobs.sort_by_cached_key(|(id, _)| self.by_standing(*id));
        jobs.truncate(JOBS);
        jobs
    }
}
