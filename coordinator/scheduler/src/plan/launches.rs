//! The machines that waiting multi-node jobs need. A job gets all that it lacks in one zone, or none.
//!
//! The jobs take turns at the free workers and the booting machines, so no machine counts for two jobs that don't fit on it
//! together. Places in a full pool are reserved like any other room, and idle machines give them up once all are ready.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{Planner, lanes::Head, reservations::Contender};
use crate::{
    State,
    job::Job,
    resources::{
        pools::{Clearing, Group, Pool, PoolCapacity, Size, ZONE_LABEL, avoided_pools},
        requirements::Requirements,
        session::WorkerDescriptor,
        shape::Shape,
    },
    state::indexes::turn_of,
};

/// Waiting jobs that one survey considers.
const JOBS: usize = 256;
/// A survey turns to no further job after this many looks at workers.
const BUDGET: usize = 100_000;
/// A zone that has failed is tried last for this number of boot times after its back-off.
const ZONE_PENALTY_BOOTS: u64 = 8;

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

/// A group in one of its zones.
struct Source<'s> {
    offer: &'s Offer,
    /// The offer's position in the order of preference.
    rank: usize,
    pool: &'s Pool,
    group: &'s Group,
    zone: &'s str,
    next: WorkerDescriptor,
    /// The group's size is unknown, and a machine that will reveal it boots.
    is_probing: bool,
}

/// A worker or a booting machine.
struct Host<'s> {
    descriptor: &'s WorkerDescriptor,
    /// Absent for a machine that boots.
    session: Option<u64>,
    /// Absent if the fleet has chosen the zone of a booting machine: it may turn out to be any.
    zone: Option<&'s str>,
    free: Shape,
}

/// The hosts of one zone that suit a job.
#[derive(Default)]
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
    /// Jobs for which tasks are being evicted. They count as placed.
    claimants: BTreeSet<u64>,
    sizes: Vec<Size<'s>>,
    /// The room that no earlier job needs.
    capacity: PoolCapacity<'s>,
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

    fn sources<'s>(&'s self, offer: &'s Offer, rank: usize) -> Vec<Source<'s>> {
        let found = self
            .pools
            .get(&*offer.pool)
            .and_then(|pool| Some((pool, pool.group(&offer.group)?)));
        let Some((pool, group)) = found else {
            return Vec::new();
        };
        let machines = || {
            pool.machines
                .iter()
                .filter(|(_, machine)| machine.group == group.name && !machine.retired)
        };
        let mut zones: BTreeSet<&str> = offer.zones.iter().map(String::as_str).collect();
        if zones.is_empty() {
            let sessions = machines()
                .filter_map(|(name, machine)| self.sessions.get(&self.session_on(name, machine)?));
            zones.extend(
                sessions
                    .filter_map(|session| session.descriptor.labels.get(ZONE_LABEL))
                    .map(String::as_str),
            );
            zones.extend(
                machines()
                    .map(|(_, machine)| machine.zone())
                    .filter(|zone| !zone.is_empty()),
            );
        }
        // A scaling policy chooses the zones by itself.
        if pool.metrics && zones.len() > 1 {
            return Vec::new();
        }
        if zones.is_empty() {
            zones.insert("");
        }
        let is_probing = group.machine.is_none() && machines().any(|(_, machine)| machine.boots());
        let source = |zone| Source {
            offer,
            rank,
            pool,
            group,
            zone,
            next: pool.next_worker_in(&offer.pool, group, zone),
            is_probing,
        };
        zones.into_iter().map(source).collect()
    }
}

/// The booting machines whose zone is known, or doesn't matter.
fn booting<'s>(sources: &'s [Source<'s>]) -> Vec<Host<'s>> {
    let mut hosts = Vec::new();
    for of_group in sources
        .chunk_by(|one, other| one.rank == other.rank)
        .filter(|of_group| !of_group[0].is_probing)
    {
        let first = &of_group[0];
        for machine in first
            .pool
            .machines
            .values()
            .filter(|one| one.boots() && one.group == first.group.name)
        {
            let source = match machine.zone() {
                "" => (machine.launch.is_some() || of_group.len() == 1).then_some(first),
                zone => of_group.iter().find(|source| source.zone == zone),
            };
            hosts.extend(source.map(|Source { next, .. }| Host {
                descriptor: next,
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
    let parts = || {
        zones
            .iter()
            .filter(|((of, zone), _)| *of == pool && keys.contains(zone))
            .rev()
            .map(|(_, part)| part)
    };
    Candidates {
        free: parts().flat_map(|part| &part.free).copied().collect(),
        all: parts().map(|part| part.all).sum(),
    }
}

impl<'s> Survey<'s> {
    fn serve(&mut self, id: u64, job: &'s Job) {
        let state = self.planner.state;
        let requirements = &*job.settings.requirements;
        let bucket = state.indexes.bucket(&job.settings);
        let nodes = requirements.nodes;
        let contender = self.planner.contender(id, requirements);
        // The nodes of an attempt that is being stopped still count against the limits.
        let is_allowed = job.gang().is_some()
            || self
                .planner
                .allowance_of(&contender, requirements.shape())
                .0
                >= u64::from(nodes);
        if !is_allowed || !self.planner.is_open(&bucket) || self.claimants.contains(&id) {
            return;
        }
        let held = self.planner.reservation_of(id).cloned();
        let choice = held.as_ref().map(|held| &held.choice);
        let survivors = choice
            .filter(|_| job.gang().is_some())
            .map_or(&[][..], |choice| &choice.sessions);
        let zones = self.candidates(&contender, survivors);
        let reserved = choice
            .and_then(|choice| choice.site.as_ref())
            .map(|(pool, zone)| (&**pool, &**zone));
        // An idle machine isn't paid for until a start that is far off or unknown.
        let awaited = held
            .iter()
            .filter(|held| held.is_near())
            .flat_map(|held| &held.choice.sessions);
        let own: Vec<u64> = awaited
            .copied()
            .filter(|id| self.demand.spared.insert(*id))
            .collect();
        let home = state.launch_for(id).or(reserved);
        let place = |&(pool, zone): &(&str, Option<&str>)| {
            (
                home != zone.map(|zone| (pool, zone)),
                within(&zones, pool, zone),
            )
        };
        let mut places: Vec<(bool, Candidates)> = zones.keys().map(place).collect();
        places.sort_by_key(|(is_away, _)| *is_away);
        if let Some((_, place)) = places
            .iter()
            .find(|(_, place)| place.free.len() >= nodes as usize)
        {
            return self.take(id, job, &place.free[..nodes as usize]);
        }
        let mut options = self.options(requirements, &zones, home);
        options.retain(|(source, _)| {
            self.planner
                .keeper_of_places(&contender, &source.offer.pool)
                .is_none()
        });
        if options.iter().any(|(source, _)| source.is_probing) {
            return;
        }
        for (source, place) in &options {
            let missing = nodes - place.free.len() as u32;
            let count = if source.group.machine.is_none() {
                1
            } else {
                missing
            };
            let capacity = self
                .capacity
                .machines(&source.offer.pool, source.pool, source.group);
            if missing <= capacity && count <= self.largest_launch(source) {
                let yields = self.is_overtaken(&contender, source);
                self.hold(source, missing, !yields);
                let Offer { pool, group, .. } = source.offer.clone();
                let zone = source.zone.to_owned();
                self.demand.launches.push(WantedLaunch {
                    job: id,
                    pool,
                    group,
                    zone,
                    count,
                    yields,
                });
                return self.take(id, job, &place.free);
            }
        }
        let is_short = places.iter().all(|(_, place)| place.all < nodes);
        if is_short && self.demand.drains.is_none() && self.clear_limit(&contender, &options) {
            return;
        }
        // Without a reservation, a job waits for the machines that a zone has, if they are enough.
        let may_move = reserved.is_none() && is_short;
        let can_gather = |(source, place): &&(&Source, Candidates)| {
            let is_ready = reserved == Some((&source.offer.pool, source.next.zone()))
                && choice.is_some_and(|choice| !choice.awaits_tasks);
            (is_ready || may_move)
                && (source.pool.shared_limit.is_none()
                    || nodes - place.free.len() as u32 > self.places(source))
                && nodes - place.free.len() as u32 <= self.largest_launch(source)
                && !self.is_overtaken(&contender, source)
        };
        if let Some((source, place)) = options.iter().find(can_gather) {
            self.make_capacity((id, job), source, nodes - place.free.len() as u32, &own);
        }
    }

    /// The hosts that suit a job. The `survivors` of its last attempt count as free.
    fn candidates(&self, job: &Contender, survivors: &[u64]) -> Zones<'s> {
        let mut zones = Zones::new();
        let requirements = job.requirements;
        for (position, host) in self
            .hosts
            .iter()
            .enumerate()
            .filter(|(_, host)| requirements.shape_on(host.descriptor).is_some())
        {
            let is_open =
                self.planner.workers.get(position).is_none_or(|worker| {
                    self.planner.has_capacity(job, worker, requirements.shape())
                });
            let is_free = (is_open && requirements.shape().fits(&host.free))
                || host.session.is_some_and(|id| survivors.contains(&id));
            let candidates = zones
                .entry((host.descriptor.pool.as_str(), host.zone))
                .or_default();
            candidates.all += 1;
            candidates.free.extend(is_free.then_some(position));
        }
        zones
    }

    /// The sources that suit a job, each with the hosts of its zone, in the order in which they are tried.
    fn options(
        &self,
        requirements: &Requirements,
        zones: &Zones,
        home: Option<(&str, &str)>,
    ) -> Vec<(&'s Source<'s>, Candidates)> {
        let avoided = avoided_pools(&self.sizes, requirements);
        let sources = self.sources.iter().filter(|source| {
            requirements.shape_on(&source.next).is_some() && !avoided.contains(&&*source.offer.pool)
        });
        let mut options: Vec<_> = sources
            .map(|source| {
                (
                    source,
                    within(zones, &source.offer.pool, Some(source.next.zone())),
                )
            })
            .collect();
        options.sort_by_cached_key(|(source, place)| {
            let is_away = home.is_none_or(|(pool, _)| pool != source.offer.pool);
            (
                self.doubted_until_ms(source),
                is_away,
                source.rank,
                Reverse((place.free.len(), place.all)),
            )
        });
        options
    }

    /// Whether an ordinary task that comes before a job could use a machine of a source.
    fn is_overtaken(&self, job: &Contender, source: &Source) -> bool {
        let state = self.planner.state;
        let lines = state.indexes.ready.iter().take(JOBS);
        let lines = lines.filter(|(bucket, _)| {
            bucket.requirements.nodes == 0 && bucket.requirements.shape_on(&source.next).is_some()
        });
        let mut heads = lines.filter_map(|(bucket, line)| Some((bucket, line.get_min()?.1)));
        let planner = &self.planner;
        heads.any(|(bucket, id)| {
            planner.is_open(bucket)
                && planner.remaining_capacity(bucket, bucket.requirements.shape()) > 0
                && planner.outranks(&planner.contender(id, &bucket.requirements), job)
        })
    }

    /// Gives hosts to a job that gets all its nodes, and counts these against the limits.
    fn take(&mut self, id: u64, job: &'s Job, hosts: &[usize]) {
        for position in hosts {
            let host = &mut self.hosts[*position];
            host.free = host.free.less(job.settings.requirements.shape());
            self.demand.spared.extend(host.session);
        }
        let indexes = &self.planner.state.indexes;
        if let Some((bucket, _)) = indexes
            .ready
            .get_key_value(&indexes.bucket(&job.settings))
            .filter(|_| job.ready())
        {
            let head = Head {
                turn: turn_of(&job.settings, id),
                grown: None,
                bucket,
            };
            self.planner
                .count_grants(&head, job.settings.nodes(), 0, false);
        }
    }

    /// Takes room in a pool from later multi-node jobs, and perhaps from ordinary tasks too.
    fn hold(&mut self, source: &Source<'s>, machines: u32, from_tasks: bool) {
        self.capacity
            .take(&source.offer.pool, source.pool, source.group, machines);
        *self
            .demand
            .held
            .entry(source.offer.pool.clone())
            .or_default() += if from_tasks { machines } else { 0 };
    }

    /// Has machines drained for a job that only a shared limit keeps from its launch. Returns whether that makes enough room.
    fn clear_limit(&mut self, job: &Contender, options: &[(&Source<'s>, Candidates)]) -> bool {
        let missing = |place: &Candidates| job.requirements.nodes - place.free.len() as u32;
        let open = options.iter().filter(|(source, place)| {
            let largest = source.pool.largest_launch(
                &source.offer.group,
                source.zone,
                self.now_ms.saturating_sub(Clearing::DISTRUST_MS),
            );
            source.pool.shared_limit.is_some() && missing(place) <= self.places(source).min(largest)
        });
        let smallest = open.min_by_key(|(source, _)| source.group.cpu_milli());
        let Some((source, place)) = smallest.filter(|(source, _)| !self.is_overtaken(job, source))
        else {
            return false;
        };
        let spared: Vec<u64> = place
            .free
            .iter()
            .filter_map(|at| self.hosts[*at].session)
            .collect();
        let need = (
            source.pool,
            source.group.cpu_milli() * u64::from(missing(place)),
        );
        self.demand.drains =
            self.planner
                .state
                .clearing(job.job, need, &self.capacity, &spared, self.now_ms);
        if self.demand.drains.is_some() {
            self.hold(source, missing(place), true);
        }
        self.demand.drains.is_some()
    }

    /// Frees the places of idle machines that a job can't use, if that makes enough. It has reserved the sessions in `own`.
    fn make_capacity(
        &mut self,
        (id, job): (u64, &Job),
        source: &Source<'s>,
        lacking: u32,
        own: &[u64],
    ) {
        let state = self.planner.state;
        let mut coming = self.places(source);
        let mut others = Vec::new();
        for (name, machine) in &source.pool.machines {
            match state
                .session_on(name, machine)
                .map(|id| (id, &state.sessions[&id]))
            {
                _ if machine.retired => coming += 1,
                // A machine whose worker is lost goes first.
                None => others.extend(machine.joined.then_some((None, name))),
                Some((id, session)) => {
                    let suits = session.accepts()
                        && session.descriptor.zone() == source.next.zone()
                        && job
                            .settings
                            .requirements
                            .shape_on(&session.descriptor)
                            .is_some();
                    let is_spare = session.holds.leases.is_empty()
                        && (own.contains(&id) || !self.demand.spared.contains(&id));
                    others.extend(
                        (is_spare && !suits && session.cordoned.is_none())
                            .then_some((Some(id), name)),
                    );
                }
            }
        }
        if coming + others.len() as u32 >= lacking && self.clearing.insert(&source.offer.pool) {
            others.sort_unstable();
            let displaced = others
                .into_iter()
                .take(lacking.saturating_sub(coming) as usize);
            self.demand
                .displaced
                .extend(displaced.map(|(_, name)| (name.to_string(), id)));
            self.hold(source, lacking, true);
        }
    }

    /// The room below a pool's maximum that no earlier job needs. Retired machines count until they are stopped.
    fn places(&self, source: &Source) -> u32 {
        self.capacity.places(&source.offer.pool, source.pool)
    }

    fn largest_launch(&self, source: &Source) -> u32 {
        source
            .pool
            .largest_launch(&source.offer.group, source.zone, self.now_ms)
    }

    /// The end of a source's last back-off, if that is recent; else 0. Failures may take longer than a back-off, and the first
    /// zone would otherwise be tried again before the last one has had its turn.
    fn doubted_until_ms(&self, source: &Source) -> u64 {
        let ends = source
            .pool
            .shortages_in(&source.offer.group, source.zone)
            .map(|shortage| shortage.until_ms);
        ends.filter(|until_ms| self.now_ms < until_ms + ZONE_PENALTY_BOOTS * source.pool.boot_ms)
            .max()
            .unwrap_or_default()
    }
}
