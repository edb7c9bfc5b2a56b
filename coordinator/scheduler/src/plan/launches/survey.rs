//! The turn of one multi-node job: it takes hosts, has machines started, or has capacity freed for them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    GangDemand, JOBS, Offer, WantedLaunch,
    sources::{Host, Source},
};
use crate::{
    job::Job,
    plan::{Planner, lanes::Head, reservations::Contender},
    resources::{
        pools::{Clearing, PoolCapacity, Size, avoided_pools},
        requirements::Requirements,
    },
    state::indexes::turn_of,
};

/// A zone that has failed is tried last for this number of boot times after its back-off.
const ZONE_PENALTY_BOOTS: u64 = 8;

/// The hosts of one zone that suit a job.
#[derive(Default)]
struct Candidates {
    /// Positions of the hosts with room for a node.
    free: Vec<usize>,
    /// The number of hosts, busy ones included.
    all: u32,
}

type Zones<'s> = BTreeMap<(&'s str, Option<&'s str>), Candidates>;

pub(super) struct Survey<'s> {
    pub planner: Planner<'s>,
    pub sources: &'s [Source<'s>],
    pub hosts: Vec<Host<'s>>,
    pub now_ms: u64,
    /// Jobs for which tasks are being evicted. They count as placed.
    pub claimants: BTreeSet<u64>,
    pub sizes: Vec<Size<'s>>,
    /// The room that no earlier job needs.
    pub capacity: PoolCapacity<'s>,
    /// Pools that already make room for a job.
    pub clearing: BTreeSet<&'s str>,
    pub demand: GangDemand,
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
    pub(super) fn serve(&mut self, id: u64, job: &'s Job) {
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
