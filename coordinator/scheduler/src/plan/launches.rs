//! The machines that waiting multi-node jobs need. A job gets all that it lacks in one zone, or none.
//!
//! The jobs take turns at the free workers and the booting machines, so no machine counts for two jobs that don't fit on it
//! together. A job that a pool has no room for yet keeps the room from others, and clears machines that it can't use.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use crate::{
    State,
    job::Job,
    pools::{Group, Pool, ZONE_LABEL},
    session::WorkerDescriptor,
    shape::Shape,
};

/// Waiting jobs that one survey considers.
const JOBS: usize = 256;
/// A survey turns to no further job after this many looks at workers.
const BUDGET: usize = 100_000;
/// For so many boot times after its back-off, a zone that has failed is tried after the others.
const DOUBTED_BOOTS: u64 = 8;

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
    /// Machines that must go so that a pool has room for a job, each with that job.
    pub displaced: Vec<(String, u64)>,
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
}

/// A group in one of its zones.
struct Source<'s> {
    offer: &'s Offer,
    pool: &'s Pool,
    group: &'s Group,
    zone: &'s str,
    next: WorkerDescriptor,
    /// The group's size is unknown, and a machine that will reveal it boots.
    is_probing: bool,
}

/// A worker or a booting machine.
struct Host<'s> {
    about: &'s WorkerDescriptor,
    /// Absent for a machine that boots.
    session: Option<u64>,
    /// Absent if the fleet has chosen the zone of a booting machine: it may turn out to be any.
    zone: Option<&'s str>,
    free: Shape,
}

/// The hosts of one zone that suit a job.
#[derive(Default, Clone)]
struct Candidates {
    /// Positions of the hosts with room for a node.
    free: Vec<usize>,
    /// The number of hosts, busy ones included.
    all: u32,
}

type Zones<'s> = BTreeMap<(&'s str, Option<&'s str>), Candidates>;

struct Survey<'s> {
    planner: Planner<'s>,
    sources: &'s [Source<'s>],
    hosts: Vec<Host<'s>>,
    now_ms: u64,
    /// Pools that already make room for a job.
    clearing: BTreeSet<&'s str>,
    demand: GangDemand,
}

impl State {
    /// The needs of the waiting multi-node jobs, given the workers that are `heard`. `offers` are in the order of preference.
    pub fn gang_demand(&self, heard: &BTreeSet<u64>, offers: &[Offer], now_ms: u64) -> GangDemand {
        let jobs = self.gangs_in_turn();
        if jobs.is_empty() {
            return GangDemand::default();
        }
        let sources: Vec<Source> = offers.iter().flat_map(|offer| self.sources(offer)).collect();
        let mut planner = Planner::new(self, heard, 0);
        planner.take_up_reservations();
        let workers = planner.workers.iter().map(|worker| Host {
            about: worker.about,
            session: Some(worker.session),
            zone: Some(worker.about.zone()),
            free: worker.free,
        });
        let hosts: Vec<Host> = workers.chain(booting(&sources)).collect();
        let most = (BUDGET / hosts.len().max(1)).max(1);
        let (clearing, demand) = Default::default();
        let mut survey = Survey { planner, sources: &sources, hosts, now_ms, clearing, demand };
        jobs.into_iter().take(most).for_each(|(id, job)| survey.serve(id, job));
        survey.demand
    }

    /// The waiting multi-node jobs: those with a reservation, those with new machines, and then the others.
    fn gangs_in_turn(&self) -> Vec<(u64, &Job)> {
        let reserved: BTreeSet<u64> =
            self.pools.keys().filter_map(|pool| Some(self.gang_reservation(pool)?.job)).collect();
        let machines = self.pools.values().flat_map(|pool| pool.machines.values()).filter(|machine| !machine.retired);
        let launched: BTreeSet<u64> = machines.filter_map(|machine| Some(machine.launch.as_ref()?.job_id)).collect();
        let lines = self.indexes.ready.iter().filter(|(bucket, _)| bucket.ask.nodes > 0);
        let mut turns: Vec<_> = lines.flat_map(|(_, line)| line.iter().take(JOBS)).collect();
        turns.sort_by_key(|&(priority, id)| (!reserved.contains(&id), !launched.contains(&id), priority, id));
        turns.into_iter().take(JOBS).filter_map(|(_, id)| Some((id, self.jobs.get(id)?))).collect()
    }

    fn sources<'s>(&'s self, offer: &'s Offer) -> Vec<Source<'s>> {
        let found = self.pools.get(&*offer.pool).and_then(|pool| Some((pool, pool.group(&offer.group)?)));
        let Some((pool, group)) = found else { return Vec::new() };
        let machines = || pool.machines.iter().filter(|(_, machine)| machine.group == group.name && !machine.retired);
        let mut zones: BTreeSet<&str> = offer.zones.iter().map(String::as_str).collect();
        if zones.is_empty() {
            let sessions = machines().filter_map(|(name, machine)| self.sessions.get(&self.session_on(name, machine)?));
            zones.extend(sessions.filter_map(|session| session.about.labels.get(ZONE_LABEL)).map(String::as_str));
            zones.extend(machines().map(|(_, machine)| machine.zone()).filter(|zone| !zone.is_empty()));
        }
        // A scaling policy chooses the zones by itself.
        if pool.metrics && zones.len() > 1 {
            return Vec::new();
        }
        if zones.is_empty() {
            zones.insert("");
        }
        let is_probing = group.machine.is_none() && machines().any(|(_, machine)| machine.boots());
        let source =
            |zone| Source { offer, pool, group, zone, next: pool.next_worker_in(&offer.pool, group, zone), is_probing };
        zones.into_iter().map(source).collect()
    }
}

/// The booting machines whose zone is known, or doesn't matter.
fn booting<'s>(sources: &'s [Source<'s>]) -> Vec<Host<'s>> {
    let mut hosts = Vec::new();
    for of_group in sources.chunk_by(|one, other| one.offer == other.offer).filter(|of_group| !of_group[0].is_probing) {
        let first = &of_group[0];
        for machine in first.pool.machines.values().filter(|one| one.boots() && one.group == first.group.name) {
            let source = match machine.zone() {
                "" => (machine.launch.is_some() || of_group.len() == 1).then_some(first),
                zone => of_group.iter().find(|source| source.zone == zone),
            };
            hosts.extend(source.map(|Source { next, .. }| Host {
                about: next,
                session: None,
                zone: (!machine.zone().is_empty()).then(|| next.zone()),
                free: next.capacity,
            }));
        }
    }
    hosts
}

/// The candidates of a zone, with the pool's booting machines whose zone is open.
fn within(zones: &Zones, pool: &str, zone: Option<&str>) -> Candidates {
    let keys = BTreeSet::from([zone, None]);
    let parts =
        || zones.iter().filter(|((of, zone), _)| *of == pool && keys.contains(zone)).rev().map(|(_, part)| part);
    Candidates { free: parts().flat_map(|part| &part.free).copied().collect(), all: parts().map(|part| part.all).sum() }
}

impl<'s> Survey<'s> {
    fn serve(&mut self, id: u64, job: &'s Job) {
        let state = self.planner.state;
        let (ask, bucket) = (&*job.terms.ask, state.indexes.bucket(&job.terms));
        let nodes = ask.nodes;
        if !self.planner.open(&bucket) || self.planner.room(&bucket, ask.shape()) < u64::from(nodes) {
            return;
        }
        let mut zones = Zones::new();
        for (position, host) in self.hosts.iter().enumerate().filter(|(_, host)| ask.shape_on(host.about).is_some()) {
            let candidates = zones.entry((&host.about.pool, host.zone)).or_default();
            candidates.all += 1;
            candidates.free.extend(ask.shape().fits(&host.free).then_some(position));
        }
        let reserved = state.pools.keys().find_map(|pool| {
            let reservation = state.gang_reservation(pool).filter(|reservation| reservation.job == id)?;
            Some((&**pool, &*reservation.zone))
        });
        let home = state.launch_for(id).or(reserved);
        let mut places: Vec<_> = zones
            .keys()
            .map(|(pool, zone)| (home != zone.map(|zone| (*pool, zone)), within(&zones, pool, *zone)))
            .collect();
        places.sort_by_key(|(is_away, _)| *is_away);
        if let Some((_, place)) = places.iter().find(|(_, place)| place.free.len() >= nodes as usize) {
            return self.take(job, &place.free[..nodes as usize], true);
        }
        let sources = self.sources.iter().enumerate().filter(|(_, source)| ask.shape_on(&source.next).is_some());
        let mut options: Vec<(usize, &Source, Candidates)> = sources
            .map(|(at, source)| (at, source, within(&zones, &source.offer.pool, Some(source.next.zone()))))
            .collect();
        if options.iter().any(|(_, source, _)| source.is_probing) {
            return;
        }
        options.sort_by_cached_key(|(_, source, place)| {
            let is_away = home.is_none_or(|(pool, _)| pool != source.offer.pool);
            let offer = self.sources.iter().position(|other| other.offer == source.offer);
            (
                self.doubted_until_ms(source),
                is_away,
                offer,
                nodes - place.free.len() as u32,
                nodes.saturating_sub(place.all),
            )
        });
        for (_, source, place) in &options {
            let missing = nodes - place.free.len() as u32;
            let count = if source.group.machine.is_none() { 1 } else { missing };
            if missing <= self.room(source) && count <= self.largest_launch(source) {
                let Offer { pool, group, .. } = source.offer.clone();
                *self.demand.held.entry(pool.clone()).or_default() += missing;
                self.demand.launches.push(WantedLaunch { job: id, pool, group, zone: source.zone.to_owned(), count });
                return self.take(job, &place.free, true);
            }
        }
        if let Some((pool, zone)) = reserved {
            self.take(job, &within(&zones, pool, Some(zone)).free, false);
        }
        // Where a zone has enough machines, the job only waits for their tasks to end.
        if places.iter().all(|(_, place)| place.all < nodes) {
            let can_have = |(_, source, place): &&(usize, &Source, Candidates)| {
                nodes <= source.pool.max && nodes - place.all <= self.largest_launch(source)
            };
            let best = options.iter().filter(can_have).min_by_key(|(_, source, place)| {
                (reserved != Some((&source.offer.pool, source.next.zone())), nodes - place.all)
            });
            if let Some((_, source, place)) = best {
                self.make_room(id, job, source, nodes - place.all);
            }
        }
    }

    /// Gives hosts to a job. `starts`: it gets all its nodes, which count against the limits of its queue.
    fn take(&mut self, job: &'s Job, hosts: &[usize], starts: bool) {
        for position in hosts {
            let host = &mut self.hosts[*position];
            host.free = host.free.less(job.terms.ask.shape());
            self.demand.spared.extend(host.session.filter(|_| starts));
        }
        if starts {
            self.planner.count_nodes(job);
        }
    }

    /// Keeps room in a pool for the machines that a zone lacks, and frees it where other machines have taken it.
    fn make_room(&mut self, id: u64, job: &Job, source: &Source<'s>, lacking: u32) {
        if !self.clearing.insert(&source.offer.pool) {
            return;
        }
        let state = self.planner.state;
        let mut coming = self.room(source);
        let mut others = Vec::new();
        for (name, machine) in &source.pool.machines {
            let session = state.session_on(name, machine).and_then(|id| Some((id, state.sessions.get(&id)?)));
            match session {
                _ if machine.retired => coming += 1,
                // A machine whose worker is lost goes first.
                None => others.extend(machine.joined.then_some((None, name))),
                Some((_, session)) if session.draining.is_some() => coming += 1,
                Some((id, session)) => {
                    let suits =
                        session.about.zone() == source.next.zone() && job.terms.ask.shape_on(&session.about).is_some();
                    if !suits && session.cordoned.is_none() && !self.demand.spared.contains(&id) {
                        others.push((Some(session.holds.leases.len()), name));
                    }
                }
            }
        }
        others.sort_unstable();
        let displaced = others.into_iter().take(lacking.saturating_sub(coming) as usize);
        self.demand.displaced.extend(displaced.map(|(_, name)| (name.to_string(), id)));
        *self.demand.held.entry(source.offer.pool.clone()).or_default() += lacking;
    }

    /// The room below a pool's maximum that no earlier job needs. Retired machines count until they are stopped.
    fn room(&self, source: &Source) -> u32 {
        let held = self.demand.held.get(&source.offer.pool).copied().unwrap_or_default();
        source.pool.max.saturating_sub(source.pool.machines.len() as u32 + held)
    }

    fn largest_launch(&self, source: &Source) -> u32 {
        source.pool.largest_launch(&source.offer.group, source.zone, self.now_ms)
    }

    /// The end of a source's last back-off, if that is recent; else 0. Failures may take longer than a back-off, and the first
    /// zone would otherwise be tried again before the last one has had its turn.
    fn doubted_until_ms(&self, source: &Source) -> u64 {
        let ends = source.pool.shortages_in(&source.offer.group, source.zone).map(|shortage| shortage.until_ms);
        ends.filter(|until_ms| self.now_ms < until_ms + DOUBTED_BOOTS * source.pool.boot_ms).max().unwrap_or_default()
    }
}

impl<'s> Planner<'s> {
    /// Counts all nodes of a job against the limits of its queue, its owner's quota and the licenses.
    fn count_nodes(&mut self, job: &'s Job) {
        let (terms, ask) = (&*job.terms, &*job.terms.ask);
        let queue = self.state.queues.get(&terms.queue).expect("a job's queue exists");
        let (load, _) = self.loads.get_mut(&*terms.queue).expect("every queue has a load");
        let own = self.owners.entry((&terms.queue, &terms.owner)).or_insert_with(|| queue.load_of(&terms.owner));
        for _ in 0..ask.nodes {
            load.lease(ask.shape(), false);
            own.lease(ask.shape(), false);
        }
        for (name, each) in &ask.licenses {
            *self.licenses.entry(name).or_default() += u64::from(*each) * u64::from(ask.nodes);
        }
    }
}
