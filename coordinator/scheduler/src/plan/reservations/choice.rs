//! The choice of the workers, and of the places in a pool, on which a job can start first.

use proto::internal::Reservation;

use super::{Clock, Contender, PlannedReservation, Start};
use crate::{
    plan::{Planner, Worker, WorkerLifetime, gangs::Site},
    resources::shape::Shape,
};

/// The spare workers that a search compares once it has found a near start, a far one, or none.
const MAX_COMPARED_WORKERS: [usize; 3] = [32, 256, 2_048];

/// The room of a reservation.
#[derive(Debug, Clone)]
pub(in crate::plan) struct Choice {
    pub start: Start,
    /// The pool and zone of a multi-node job.
    pub site: Option<(String, String)>,
    /// Sorted. Some may be missing from the plan.
    pub sessions: Vec<u64>,
    /// Positions among the plan's workers, each with the room that is reserved there.
    pub workers: Vec<(usize, Shape)>,
    /// Some nodes need machines that have yet to be started.
    needs_places: bool,
    /// Some of the room is still in use.
    pub awaits_tasks: bool,
}

/// Room for one task or node.
struct Candidate {
    start: Start,
    /// The session and the room that is needed there; absent for a free place in a pool.
    on: Option<(u64, Shape)>,
    /// A machine must be started. Any worker only has to give up its place.
    is_place: bool,
}

impl Choice {
    /// A reservation without workers.
    pub fn at(start: Start) -> Self {
        Self {
            start,
            site: None,
            sessions: Vec::new(),
            workers: Vec::new(),
            needs_places: false,
            awaits_tasks: true,
        }
    }

    pub fn overlaps(&self, site: &Site) -> bool {
        self.site
            .as_ref()
            .is_some_and(|(pool, _)| pool == site.pool)
            || self
                .workers
                .iter()
                .any(|(at, _)| site.workers.binary_search(at).is_ok())
    }

    /// Whether the job counts on a pool's free places, but can't have its machines started yet.
    pub fn keeps_places_of(&self, pool: &str) -> bool {
        self.needs_places
            && self.awaits_tasks
            && self.site.as_ref().is_some_and(|(own, _)| own == pool)
    }
}

/// The order of preference, best first. A reservation with a near start moves only to a certain one: by guesses alone it
/// would follow the youngest tasks for ever.
fn preference(clock: &Clock, start: &Start, is_current: bool) -> (bool, bool, u64, bool) {
    let is_near = clock.is_near(start);
    (
        !is_near,
        is_near && !is_current && !start.is_certain,
        start.due_ms,
        !is_current,
    )
}

impl<'s> Planner<'s> {
    /// The sites that have, or can get, a worker for each node. All workers that suit a single task form one site.
    pub(super) fn sites_for(
        &mut self,
        holder: &Contender<'s>,
        stored: Option<&Reservation>,
    ) -> Vec<Site<'s>> {
        let state = self.state;
        let requirements = holder.requirements;
        if requirements.nodes == 0 {
            self.steps_left = self.steps_left.saturating_sub(self.workers.len());
            let suits = |worker: &Worker| {
                worker.lifetime != WorkerLifetime::Expected
                    && requirements.shape_on(worker.descriptor).is_some()
            };
            let workers: Vec<usize> = (0..self.workers.len())
                .filter(|at| suits(&self.workers[*at]))
                .collect();
            return Vec::from_iter((!workers.is_empty()).then_some(Site {
                pool: "",
                zone: "",
                workers,
            }));
        }
        let mut sites = self.sites(requirements).to_vec();
        let current = stored.and_then(|_| {
            state
                .reservations
                .iter()
                .find(|one| one.job_id == holder.job)
        });
        let current = current.map(|one| (&*one.pool, &*one.zone));
        for (pool, zone) in self
            .launches()
            .get(&holder.job)
            .copied()
            .into_iter()
            .chain(current)
        {
            if sites
                .iter()
                .all(|site| (site.pool, site.zone) != (pool, zone))
            {
                sites.push(Site {
                    pool,
                    zone,
                    workers: Vec::new(),
                });
            }
        }
        sites.retain(|site| {
            let missing = requirements.nodes.saturating_sub(site.workers.len() as u32);
            missing == 0 || missing <= state.machines_to_come(site.pool, site.zone, requirements)
        });
        sites
    }

    /// The best room in any of the sites. Machines that were started for the job decide.
    pub(super) fn choose(
        &self,
        holder: &Contender,
        clock: &Clock,
        sites: &[Site],
        stored: Option<&Reservation>,
    ) -> Option<Choice> {
        let current = stored.map_or(&[][..], |stored| &stored.sessions);
        let choices = sites
            .iter()
            .filter_map(|site| Some((site, self.choose_in(holder, clock, site, current)?)));
        let best = choices.min_by_key(|(site, choice)| {
            let name = (site.pool, site.zone);
            let is_launched =
                holder.requirements.nodes > 0 && self.launches().get(&holder.job) == Some(&name);
            let is_current = stored.is_some_and(|stored| (&*stored.pool, &*stored.zone) == name);
            let order = preference(clock, &choice.start, is_current);
            (
                !is_launched || choice.awaits_tasks,
                order,
                std::cmp::Reverse(site.workers.len()),
            )
        });
        best.map(|(_, choice)| choice)
    }

    /// The stored room, as far as its workers still exist.
    pub(super) fn stay(&self, holder: &Contender, clock: &Clock, stored: &Reservation) -> Choice {
        let candidates = stored.sessions.iter().filter_map(|id| {
            let session = self.state.sessions.get(id)?;
            let shape = *holder
                .requirements
                .shape_on(&session.descriptor)
                .unwrap_or(&session.descriptor.capacity);
            let start = self.start_on(holder, clock, &Worker::of(*id, session), &shape);
            Some(Candidate {
                start,
                on: Some((*id, shape)),
                is_place: false,
            })
        });
        self.choice_of(
            holder,
            clock,
            (&stored.pool, &stored.zone),
            &candidates.collect::<Vec<_>>(),
        )
    }

    fn choose_in(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: &Site,
        current: &[u64],
    ) -> Option<Choice> {
        let wanted = holder.requirements.nodes.max(1) as usize;
        let order = |one: &Candidate| {
            preference(
                clock,
                &one.start,
                one.on
                    .is_none_or(|(id, _)| current.binary_search(&id).is_ok()),
            )
        };
        let mut candidates = self.candidates(holder, clock, site, current);
        let (free, mut taken, most) = self.places(holder, clock, site);
        candidates.extend(free);
        // Other machines are replaced only for nodes that have no other prospect.
        let prospects = candidates.iter().filter(|one| one.start.is_known()).count();
        taken.sort_by_key(order);
        candidates.extend(
            taken
                .into_iter()
                .take(wanted.saturating_sub(prospects).min(most)),
        );
        candidates.sort_by_key(order);
        Some(self.choice_of(
            holder,
            clock,
            (site.pool, site.zone),
            candidates.get(..wanted)?,
        ))
    }

    fn choice_of(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: (&str, &str),
        chosen: &[Candidate],
    ) -> Choice {
        let mut capacities: Vec<(u64, Shape)> = chosen.iter().filter_map(|one| one.on).collect();
        capacities.sort_unstable();
        let now = Start::at(clock.now_ms);
        Choice {
            start: chosen.iter().fold(now, |start, one| start.and(one.start)),
            site: (holder.requirements.nodes > 0 && !(site.0.is_empty() && chosen.is_empty()))
                .then(|| (site.0.to_owned(), site.1.to_owned())),
            sessions: capacities.iter().map(|(id, _)| *id).collect(),
            workers: capacities
                .iter()
                .filter_map(|(id, shape)| Some((self.position_of(*id)?, *shape)))
                .collect(),
            needs_places: chosen.iter().any(|one| one.is_place),
            awaits_tasks: chosen
                .iter()
                .any(|one| (one.on.is_some() && one.start != now) || !one.start.is_known()),
        }
    }

    /// The site's workers that are reserved already or lack the least, since each costs a look at its tasks.
    fn candidates(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: &Site,
        current: &[u64],
    ) -> Vec<Candidate> {
        let wanted = holder.requirements.nodes.max(1) as usize;
        let mut workers: Vec<&Worker> = site.workers.iter().map(|at| &self.workers[*at]).collect();
        workers.sort_by_cached_key(|worker| {
            let lacking = holder
                .requirements
                .shape()
                .less(&worker.free)
                .millionths_of(&worker.descriptor.capacity);
            (current.binary_search(&worker.session).is_err(), lacking)
        });
        let mut candidates = Vec::new();
        let mut near = 0;
        let mut known = 0;
        for worker in workers {
            if candidates.len()
                >= wanted
                    + MAX_COMPARED_WORKERS[usize::from(near < wanted) + usize::from(known < wanted)]
            {
                break;
            }
            let shapes = holder
                .requirements
                .shapes
                .iter()
                .filter(|shape| shape.fits(&worker.descriptor.capacity));
            let shapes = shapes.filter(|shape| self.is_allowed(holder, shape));
            let starts = shapes.map(|shape| (self.start_on(holder, clock, worker, shape), *shape));
            let Some((start, shape)) = starts.min_by_key(|(start, _)| start.due_ms) else {
                continue;
            };
            near += usize::from(clock.is_near(&start));
            known += usize::from(start.is_known());
            candidates.push(Candidate {
                start,
                on: Some((worker.session, shape)),
                is_place: false,
            });
        }
        candidates
    }

    /// The free places of a site's pool, those of machines that the job can't use, and how many of these it could refill.
    fn places(
        &self,
        holder: &Contender,
        clock: &Clock,
        site: &Site,
    ) -> (Vec<Candidate>, Vec<Candidate>, usize) {
        let state = self.state;
        let Some(pool) = state.pools.get(site.pool) else {
            return Default::default();
        };
        let kept = pool.machines.iter().filter(|(_, machine)| !machine.retired);
        let sessions: Vec<u64> = kept
            .filter_map(|(name, machine)| state.session_on(name, machine))
            .collect();
        let most = state
            .machines_to_come(site.pool, site.zone, holder.requirements)
            .min(holder.requirements.nodes) as usize;
        let free = (pool.max as usize).saturating_sub(sessions.len()).min(most);
        let booted = Start {
            due_ms: clock.now_ms + pool.boot_ms.max(1),
            is_certain: false,
            ..Start::at(clock.now_ms)
        };
        let booted = if self.keeper_of_places(holder, site.pool).is_some() {
            Start::UNKNOWN
        } else {
            booted
        };
        let taken = sessions.iter().filter(|_| free < most).filter_map(|id| {
            let session = &state.sessions[id];
            let suits = session.accepts()
                && session.descriptor.zone() == site.zone
                && holder.requirements.shape_on(&session.descriptor).is_some();
            (!suits && session.cordoned.is_none()).then(|| {
                let unheard = Worker::of(*id, session);
                let whole = session.descriptor.capacity;
                let worker = self
                    .position_of(*id)
                    .map_or(&unheard, |at| &self.workers[at]);
                Candidate {
                    start: self.start_on(holder, clock, worker, &whole),
                    on: Some((*id, whole)),
                    is_place: true,
                }
            })
        });
        let places = (0..free).map(|_| Candidate {
            start: booted,
            on: None,
            is_place: true,
        });
        (
            places.collect(),
            taken.take(MAX_COMPARED_WORKERS[2]).collect(),
            most - free,
        )
    }

    /// Whether a pool has started a machine for other work since a multi-node job's reservation, and it has run nothing yet.
    pub(super) fn is_new_machine(&self, worker: &Worker, held: &PlannedReservation) -> bool {
        let Some(health) = self
            .state
            .sessions
            .get(&worker.session)
            .map(|session| &session.health)
        else {
            return false;
        };
        let is_unused =
            worker.leases == 0 && health.succeeded_ms.is_none() && health.failing_since_ms == 0;
        let pool = self
            .state
            .pools
            .get(&*worker.descriptor.pool)
            .filter(|_| is_unused && held.choice.awaits_tasks);
        pool.and_then(|pool| pool.machines.get(&pool.machine_of(worker.descriptor)?))
            .is_some_and(|machine| {
                machine.since_ms >= held.clock.since_ms
                    && machine
                        .launch
                        .as_ref()
                        .is_none_or(|launch| launch.job_id != held.holder.job)
            })
    }
}
