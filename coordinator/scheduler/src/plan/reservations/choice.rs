//! The choice of the workers, and of the places in a pool, on which a job can start first.

use std::cmp::Reverse;

use proto::internal::Reservation;

use super::{
    Clock, Contender, PlannedReservation, Start,
    candidate::{
        Candidate, MAX_SPARES_IF_FAR, MAX_SPARES_IF_NEAR, MAX_SPARES_IF_UNKNOWN, SessionCapacity,
        StartRank,
    },
    shared_limit::{LimitRoom, LimitedPool},
};
use crate::{
    plan::{
        Planner, Worker,
        gangs::{Site, SiteName, suits_node},
    },
    resources::{
        pools::{Machine, Pool},
        requirements::Requirements,
        session::WorkerDescriptor,
        shape::Shape,
    },
};

/// The room of a reservation.
#[derive(Debug, Clone)]
pub(in crate::plan) struct Choice {
    pub start: Start,
    /// A single task has a site only if it needs a machine under a shared limit.
    site: Option<ChosenSite>,
    /// Sorted. Some may be missing from the plan.
    pub sessions: Vec<u64>,
    /// The workers of those sessions that are in the plan.
    pub workers: Vec<ChosenWorker>,
    /// Some nodes need machines that have yet to be started.
    needs_places: bool,
    /// Some of the room is still in use.
    pub awaits_tasks: bool,
    /// Present if the site's pool has a shared limit.
    pub limit_room: Option<LimitRoom>,
    /// A shared limit has room for the job only once other machines have stopped.
    pub is_behind_limit: bool,
    /// The tasks in the way are evicted.
    pub is_clearing: bool,
}

#[derive(Debug, Clone)]
struct ChosenSite {
    pool: String,
    zone: String,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::plan) struct ChosenWorker {
    pub position: usize,
    /// The capacity that is reserved there.
    pub shape: Shape,
}

impl Choice {
    pub fn without_workers(start: Start) -> Self {
        Self {
            start,
            site: None,
            sessions: Vec::new(),
            workers: Vec::new(),
            needs_places: false,
            awaits_tasks: true,
            limit_room: None,
            is_behind_limit: false,
            is_clearing: false,
        }
    }

    pub fn site_name(&self) -> Option<SiteName<'_>> {
        let ChosenSite { pool, zone } = self.site.as_ref()?;
        Some(SiteName { pool, zone })
    }

    fn has_known_start(&self) -> bool {
        self.start.is_known()
    }

    /// The same room, for a job that the limits allow only from a `start`.
    pub fn after(self, start: Start) -> Self {
        Self {
            start: self.start.and(start),
            awaits_tasks: true,
            ..self
        }
    }

    /// The positions of the chosen workers.
    pub fn positions(&self) -> impl Iterator<Item = usize> {
        self.workers.iter().map(|chosen| chosen.position)
    }

    /// Whether the choice is in the pool of a site, or includes one of its workers.
    pub fn overlaps(&self, site: &Site) -> bool {
        self.is_in_pool(site.name.pool)
            || self
                .positions()
                .any(|position| site.workers.binary_search(&position).is_ok())
    }

    /// Whether the job counts on a pool's free places, but can't have its machines started yet.
    pub fn keeps_places_of(&self, pool: &str) -> bool {
        self.needs_places
            && self.awaits_tasks
            && (self.is_in_pool(pool) || self.counts_on_limit_of(pool))
    }

    /// Whether the job's part of a shared limit is kept even from tasks without a time limit.
    pub fn holds_limit(&self) -> bool {
        !self.awaits_tasks || self.is_clearing
    }

    /// Whether the job counts on the free CPUs of a pool's shared limit.
    pub fn counts_on_limit_of(&self, pool: &str) -> bool {
        let mut kept_pools = self.limit_room.iter().flat_map(|room| &room.kept_pools);
        kept_pools.any(|name| **name == *pool)
    }

    fn is_in_pool(&self, pool: &str) -> bool {
        self.site.as_ref().is_some_and(|site| site.pool == pool)
    }
}

/// The places in a pool in which machines could be started for a job.
#[derive(Default)]
struct Places {
    free: Vec<Candidate>,
    /// The places of machines that the job can't use.
    occupied: Vec<Candidate>,
    /// The number of the occupied places that the pool could refill.
    refillable: usize,
}

/// The order in which sites are preferred. The best is the least.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SiteRank {
    /// Machines were started for the job in this site, and it waits for no task there.
    is_launched: Reverse<bool>,
    is_far: bool,
    is_unknown: bool,
    /// No machine is stopped for a job that can start about as soon without that.
    is_behind_limit: bool,
    start: StartRank,
    workers: Reverse<usize>,
}

impl<'s> Planner<'s> {
    /// The sites that have, or can get, a worker for each node. All workers that suit a single task form one site.
    pub(super) fn sites_for(
        &mut self,
        holder: &Contender<'s>,
        stored: Option<&Reservation>,
    ) -> Vec<Site<'s>> {
        let requirements = holder.requirements;
        if !holder.is_multi_node() {
            let mut sites = Vec::from_iter(self.site_for_task(requirements));

            // The room that machines have given up stays the job's until its own has joined.
            if let Some(name) = self.stored_site(holder.job)
                && !name.pool.is_empty()
            {
                add_site(&mut sites, name);
            }
            return sites;
        }

        let mut sites = self.sites(requirements).to_vec();

        // The sites that the job already counts on may have no worker yet.
        if let Some(name) = self.launch_site(holder.job) {
            add_site(&mut sites, name);
        }
        if stored.is_some()
            && let Some(name) = self.stored_site(holder.job)
        {
            add_site(&mut sites, name);
        }

        sites.retain(|site| self.can_get_all_nodes(site, requirements));
        sites
    }

    /// A nameless site with all workers that suit a single task, if there are any.
    fn site_for_task(&mut self, requirements: &Requirements) -> Option<Site<'s>> {
        self.spend_steps(self.workers.len());

        let workers: Vec<usize> = (0..self.workers.len())
            .filter(|position| self.workers[*position].is_reservable_for(requirements))
            .collect();
        if workers.is_empty() {
            return None;
        }
        Some(Site {
            name: SiteName::default(),
            workers,
        })
    }

    /// The site of a job's stored reservation. Those from before rules 9 are stored elsewhere, and don't count here.
    fn stored_site(&self, job_id: u64) -> Option<SiteName<'s>> {
        let mut reservations = self.state.reservations.iter();
        reservations
            .find(|stored| stored.job_id == job_id)
            .map(site_of)
    }

    fn can_get_all_nodes(&self, site: &Site, requirements: &Requirements) -> bool {
        let SiteName { pool, zone } = site.name;
        let missing = requirements.nodes.saturating_sub(site.workers.len() as u32);
        missing == 0 || missing <= self.state.machines_to_come(pool, zone, requirements)
    }

    /// The best choice in any of the sites. Machines that were started for the job decide.
    pub(super) fn choose(
        &self,
        holder: &Contender,
        clock: &Clock,
        sites: &[Site],
        stored: Option<&Reservation>,
    ) -> Option<Choice> {
        let current_site = stored.map(site_of);
        let current_sessions = stored.map_or(&[][..], |stored| &stored.sessions);
        let ranked_choice_in = |site: &Site| {
            let choice = self.choose_in(holder, clock, site, current_sessions)?;
            let has_launch =
                holder.is_multi_node() && self.launch_site(holder.job) == Some(site.name);
            let rank = SiteRank {
                is_launched: Reverse(has_launch && !choice.awaits_tasks),
                is_far: !clock.is_near(&choice.start),
                is_unknown: !choice.start.is_known(),
                is_behind_limit: choice.is_behind_limit,
                start: StartRank::new(clock, &choice.start, current_site == Some(site.name)),
                workers: Reverse(site.workers.len()),
            };
            Some((rank, choice))
        };

        let mut choices: Vec<(SiteRank, Choice)> =
            sites.iter().filter_map(ranked_choice_in).collect();

        let has_near_start = choices.iter().any(|(rank, _)| !rank.is_far);
        if !has_near_start
            && let Some(site) = self.site_behind_limit(holder)
            && sites.iter().all(|other| other.name.pool != site.name.pool)
        {
            choices.extend(ranked_choice_in(&site));
        }

        let (_, best) = choices
            .into_iter()
            .min_by(|(one, _), (other, _)| one.cmp(other))?;
        Some(best)
    }

    /// The stored choice, as far as its workers still exist.
    pub(super) fn stay(&self, holder: &Contender, clock: &Clock, stored: &Reservation) -> Choice {
        let mut candidates = Vec::new();
        for &id in &stored.sessions {
            let Some(session) = self.state.sessions.get(&id) else {
                continue;
            };

            // A worker that doesn't suit the job was reserved whole, for its place in the pool.
            let descriptor = &session.descriptor;
            let shape = holder
                .requirements
                .shape_on(descriptor)
                .unwrap_or(&descriptor.capacity);
            let start = self.start_on(holder, clock, &Worker::of(id, session), shape);
            candidates.push(Candidate::on_worker(id, *shape, start));
        }

        self.choice_of(holder, clock, site_of(stored), &candidates)
    }

    /// The best workers and places of one site; `None` if they are too few. The job has reserved the `current` sessions so far.
    fn choose_in(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: &Site,
        current: &[u64],
    ) -> Option<Choice> {
        let wanted = holder.tasks_at_once() as usize;

        let mut candidates = self.worker_candidates(holder, clock, site, current);
        let mut places = self.places(holder, clock, site.name);
        let limited = self.limited_pool(holder, site.name);
        if limited.is_none() && !holder.is_multi_node() {
            places.free.clear();
        }

        let within_limit = limited
            .as_ref()
            .map_or(usize::MAX, LimitedPool::free_places);
        let beyond_limit = places.free.split_off(within_limit.min(places.free.len()));
        candidates.extend(places.free);

        // Other machines are replaced only for nodes that have no other prospect.
        let prospects = candidates
            .iter()
            .filter(|candidate| candidate.start.is_known())
            .count();
        let replaced = wanted.saturating_sub(prospects).min(places.refillable);
        places
            .occupied
            .sort_by_key(|candidate| candidate.rank(clock, current));
        candidates.extend(places.occupied.into_iter().take(replaced));

        candidates.sort_by_key(|candidate| candidate.rank(clock, current));
        let Some(limited) = limited else {
            return Some(self.choice_of(holder, clock, site.name, candidates.get(..wanted)?));
        };

        let choose_among = |candidates: &[Candidate]| {
            let mut chosen = candidates.get(..wanted)?.to_vec();
            let room = self.make_room(holder, clock, &limited, &mut chosen, current)?;
            Some(Choice {
                limit_room: Some(room),
                is_behind_limit: chosen.len() > wanted,
                ..self.choice_of(holder, clock, site.name, &chosen)
            })
        };
        let within_limit = choose_among(&candidates);
        let has_prospect = within_limit.as_ref().is_some_and(Choice::has_known_start);
        if has_prospect || beyond_limit.is_empty() {
            return within_limit;
        }

        // Machines of the limit's other pools, too, make way only for nodes that have no other prospect.
        let prospects = candidates.partition_point(|candidate| candidate.start.is_known());
        candidates.splice(prospects..prospects, beyond_limit);
        match choose_among(&candidates) {
            Some(choice) if choice.has_known_start() => Some(choice),
            without_prospect => within_limit.or(without_prospect),
        }
    }

    /// Combines the `chosen` candidates, which start when the last of them is free.
    pub(super) fn choice_of(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: SiteName,
        chosen: &[Candidate],
    ) -> Choice {
        let now = Start::at(clock.now_ms);
        let mut choice = Choice::without_workers(now);
        for candidate in chosen {
            choice.start = choice.start.and(candidate.start);
        }
        choice.needs_places = chosen.iter().any(|candidate| candidate.is_place);
        choice.awaits_tasks = chosen.iter().any(|candidate| candidate.awaits_tasks(now));

        let is_nowhere = site.pool.is_empty() && chosen.is_empty();
        let has_site = holder.is_multi_node() || !site.pool.is_empty();
        if has_site && !is_nowhere {
            choice.site = Some(ChosenSite {
                pool: site.pool.to_owned(),
                zone: site.zone.to_owned(),
            });
        }

        let mut capacities: Vec<SessionCapacity> =
            chosen.iter().filter_map(|candidate| candidate.on).collect();
        capacities.sort_unstable();
        choice.sessions = capacities.iter().map(|capacity| capacity.session).collect();
        for SessionCapacity { session, shape } in capacities {
            if let Some(position) = self.position_of(session) {
                choice.workers.push(ChosenWorker { position, shape });
            }
        }
        choice
    }

    /// The site's workers that are reserved already or lack the least, since each costs a look at its tasks.
    fn worker_candidates(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: &Site,
        current: &[u64],
    ) -> Vec<Candidate> {
        let mut workers: Vec<&Worker> = site
            .workers
            .iter()
            .map(|position| &self.workers[*position])
            .collect();
        workers.sort_by_cached_key(|worker| {
            let is_current = current.binary_search(&worker.session).is_ok();
            let lacking = holder.requirements.shape().less(&worker.free);
            (
                Reverse(is_current),
                lacking.millionths_of(&worker.descriptor.capacity),
            )
        });

        let wanted = holder.tasks_at_once() as usize;
        let mut candidates = Vec::new();
        let mut near_starts = 0;
        let mut known_starts = 0;
        for worker in workers {
            let max_spares = if near_starts < wanted && known_starts < wanted {
                MAX_SPARES_IF_UNKNOWN
            } else if near_starts < wanted || known_starts < wanted {
                MAX_SPARES_IF_FAR
            } else {
                MAX_SPARES_IF_NEAR
            };
            if candidates.len() >= wanted + max_spares {
                break;
            }

            let Some(candidate) = self.candidate_on(holder, clock, worker) else {
                continue;
            };
            near_starts += usize::from(clock.is_near(&candidate.start));
            known_starts += usize::from(candidate.start.is_known());
            candidates.push(candidate);
        }
        candidates
    }

    /// The alternative that starts first on a worker, among those that the worker and the limits could allow.
    fn candidate_on(
        &self,
        holder: &Contender,
        clock: &Clock,
        worker: &Worker,
    ) -> Option<Candidate> {
        let shapes = &holder.requirements.shapes;
        // The limits allow none while later jobs have the job's part of them.
        let is_lent = || !shapes.iter().any(|shape| self.is_allowed(holder, shape));
        shapes
            .iter()
            .filter(|shape| shape.fits(&worker.descriptor.capacity))
            .filter(|shape| self.is_allowed(holder, shape) || is_lent())
            .map(|shape| {
                let start = self.start_on(holder, clock, worker, shape);
                Candidate::on_worker(worker.session, *shape, start)
            })
            .min_by_key(|candidate| candidate.start.due_ms)
    }

    /// The places in a site's pool. Occupied ones are looked at only if the free ones are too few.
    fn places(&self, holder: &Contender, clock: &Clock, site: SiteName) -> Places {
        let state = self.state;
        let Some(pool) = state.pools.get(site.pool) else {
            return Places::default();
        };

        let sessions: Vec<u64> = pool
            .machines
            .iter()
            .filter(|(_, machine)| !machine.retired)
            .filter_map(|(name, machine)| state.session_on(name, machine))
            .collect();
        let unoccupied = (pool.max as usize).saturating_sub(sessions.len());
        let useful_places = if holder.is_multi_node() {
            let to_come = state.machines_to_come(site.pool, site.zone, holder.requirements);
            to_come.min(holder.requirements.nodes) as usize
        } else {
            unoccupied.min(1)
        };
        let free_places = unoccupied.min(useful_places);

        let start = self.start_of_new_machine(holder, clock, site.pool, pool);
        let mut places = Places {
            free: vec![Candidate::place(start); free_places],
            occupied: Vec::new(),
            refillable: useful_places - free_places,
        };

        if places.refillable > 0 {
            places.occupied = sessions
                .iter()
                .filter_map(|id| self.occupied_place(holder, clock, site.zone, *id))
                .take(MAX_SPARES_IF_UNKNOWN)
                .collect();
        }
        places
    }

    /// The moment at which a machine in a free place of a pool has booted; unknown if another job keeps the places.
    fn start_of_new_machine(
        &self,
        holder: &Contender,
        clock: &Clock,
        name: &str,
        pool: &Pool,
    ) -> Start {
        if self.keeper_of_places(holder, name).is_some() {
            return Start::UNKNOWN;
        }

        Start::after_boot(clock.now_ms, pool.boot_ms)
    }

    /// The place of a session's machine, which is free once the worker is idle. `None` if the job can use the worker itself, or
    /// the worker is cordoned.
    fn occupied_place(
        &self,
        holder: &Contender,
        clock: &Clock,
        zone: &str,
        session_id: u64,
    ) -> Option<Candidate> {
        let session = &self.state.sessions[&session_id];
        if suits_node(session, zone, holder.requirements) || session.cordoned.is_some() {
            return None;
        }

        Some(self.whole_worker(holder, clock, session_id))
    }

    /// A worker that is reserved whole, so that its machine can be stopped.
    pub(super) fn whole_worker(
        &self,
        holder: &Contender,
        clock: &Clock,
        session_id: u64,
    ) -> Candidate {
        let session = &self.state.sessions[&session_id];
        let worker = match self.position_of(session_id) {
            Some(position) => &self.workers[position],
            None => &Worker::of(session_id, session),
        };

        let capacity = session.descriptor.capacity;
        let start = self.start_on(holder, clock, worker, &capacity);
        Candidate::occupied_place(session_id, capacity, start)
    }

    /// Whether a pool has started a machine for other work since a reservation that still waits for tasks, and the machine has
    /// run nothing yet.
    pub(super) fn is_new_machine(&self, worker: &Worker, reservation: &PlannedReservation) -> bool {
        if reservation.choice.holds_limit() || !self.is_unused(worker) {
            return false;
        }
        let Some(machine) = self.machine_of(worker.descriptor) else {
            return false;
        };

        let launched_for = machine.launch.as_ref().map(|launch| launch.job_id);
        machine.since_ms >= reservation.clock.since_ms
            && launched_for != Some(reservation.holder.job)
    }

    pub(super) fn machine_of(&self, descriptor: &WorkerDescriptor) -> Option<&'s Machine> {
        let pool = self.state.pools.get(&*descriptor.pool)?;
        pool.machines.get(&pool.machine_of(descriptor)?)
    }
}

fn site_of(stored: &Reservation) -> SiteName<'_> {
    SiteName {
        pool: &stored.pool,
        zone: &stored.zone,
    }
}

/// Adds a site without workers, unless the list has one of this name.
fn add_site<'s>(sites: &mut Vec<Site<'s>>, name: SiteName<'s>) {
    if sites.iter().all(|site| site.name != name) {
        sites.push(Site {
            name,
            workers: Vec::new(),
        });
    }
}
