//! The machines that waiting multi-node jobs need. A job gets all that it lacks in one zone, or none.
//!
//! The jobs take turns at the free workers and the booting machines, so no machine counts for two jobs that don't fit on it
//! together. Places in a full pool are reserved like any other room, and idle machines give them up once all are ready. The
//! same goes for the CPUs of a shared limit, so a single task that has reserved some takes a turn here too.

mod sources;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::Reservation;

use self::{sources::sources_of, survey::Survey};
use crate::{State, job::Job};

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

/// What the waiting multi-node jobs and the reservations need of the pools.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct GangDemand {
    /// The machines to start, the most urgent first.
    pub launches: Vec<WantedLaunch>,
    /// Sessions that a job counts on. Their machines must stay although they are idle.
    pub spared: BTreeSet<u64>,
    /// By pool: the room below its maximum that is kept for these jobs.
    pub held: BTreeMap<String, u32>,
    /// Idle machines that must go so that a pool has room for a job, each with that job.
    pub displaced: Vec<(String, u64)>,
    /// A reservation to store. Plans can't find it, because only the fleet has named its zone.
    pub new_reservation: Option<Reservation>,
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
        let spared = self.sessions_on_credit(heard);
        let jobs = gangs_in_turn(self);
        if jobs.is_empty() {
            return GangDemand {
                spared,
                ..GangDemand::default()
            };
        }

        let mut sources = Vec::new();
        for (rank, offer) in offers.iter().enumerate() {
            sources.extend(sources_of(self, offer, rank));
        }

        let mut survey = Survey::new(self, heard, &sources, now_ms);
        let jobs_in_budget = (BUDGET / survey.host_count().max(1)).max(1);
        for gang in jobs.into_iter().take(jobs_in_budget) {
            survey.serve(gang.id, gang.job);
        }

        let mut demand = survey.into_demand();
        demand.spared.extend(spared);
        demand
    }
}

/// A multi-node job that waits for its nodes, or a job that waits for a machine under a shared limit.
struct WaitingGang<'s> {
    id: u64,
    job: &'s Job,
}

/// The waiting multi-node jobs by standing. Among equals, those with a reservation come first, then those with new machines, and
/// then the others.
fn gangs_in_turn(state: &State) -> Vec<WaitingGang<'_>> {
    let reserved: Vec<u64> = state
        .reservations()
        .iter()
        .map(|reservation| reservation.job_id)
        .collect();
    let reserved_in_pool: Vec<u64> = state
        .reservations()
        .iter()
        .filter(|reservation| !reservation.pool.is_empty())
        .map(|reservation| reservation.job_id)
        .collect();
    let launched = jobs_with_machines(state);

    let mut unreserved = Vec::new();
    for (bucket, line) in &state.indexes.ready {
        if bucket.requirements.nodes > 0 {
            let turns = line.iter().take(JOBS);
            unreserved.extend(turns.filter(|(_, id)| !reserved.contains(id)));
        }
    }
    unreserved.sort_by_key(|&(priority, id)| (!launched.contains(&id), priority, id));
    let unreserved_ids = unreserved.into_iter().map(|(_, id)| id);

    let mut gangs = Vec::new();
    for id in reserved.into_iter().chain(unreserved_ids) {
        if let Some(job) = state.jobs.get(id)
            && (job.awaits_nodes() || (job.settings.nodes() == 0 && reserved_in_pool.contains(&id)))
        {
            gangs.push(WaitingGang { id, job });
        }
    }

    gangs.sort_by_cached_key(|gang| state.by_standing(gang.id));
    gangs.truncate(JOBS);
    gangs
}

/// The jobs for which machines were started that aren't retired.
fn jobs_with_machines(state: &State) -> BTreeSet<u64> {
    state
        .pools
        .values()
        .flat_map(|pool| pool.machines.values())
        .filter(|machine| !machine.retired)
        .filter_map(|machine| Some(machine.launch.as_ref()?.job_id))
        .collect()
}
