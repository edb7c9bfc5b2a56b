//! Reserved room under a shared limit. A job whose machines the limit has no CPUs for reserves other machines whole, as it
//! would reserve workers. Their pools give them up once all are idle (module `launches`).

mod clearing;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

pub(in crate::plan) use self::clearing::{BlockedSite, Obstacle};
use super::{
    Clock, Contender, Start,
    candidate::{Candidate, MAX_SPARES_IF_NEAR, MAX_SPARES_IF_UNKNOWN},
    start::NO_TIME_LIMIT,
};
use crate::{
    Feature, State,
    job::Job,
    plan::{
        Planner, Worker,
        gangs::{Site, SiteName, suits_node},
    },
    resources::{
        pools::{Group, Machine, Pool, Size, shapes_on},
        session::Session,
    },
};

/// The machines that a pool under a shared limit is to start for a reservation.
#[derive(Debug, Clone)]
pub(in crate::plan) struct LimitRoom {
    pub pool: Arc<str>,
    pub group: Arc<str>,
    /// The number of machines that are not requested yet.
    pub machines: u32,
    /// The sessions whose machines must stop first.
    pub displaced: Vec<u64>,
    /// The pools under the limit, if the job counts on its free CPUs; otherwise none.
    pub kept_pools: Vec<Arc<str>>,
}

/// The pool of a site, and what its shared limit has left for one job.
pub(super) struct LimitedPool<'s> {
    name: &'s Arc<str>,
    pool: &'s Pool,
    zone: String,
    /// The smallest group that suits the job.
    group: &'s Group,
    /// The booting machines that the job can count on.
    booting: u32,
    /// The CPUs of all machines under the limit, without the retired ones.
    kept_cpu_milli: u64,
    /// The pool starts its machines itself, and hasn't lately failed to.
    is_trusted: bool,
}

/// A machine under the limit that a job can't use.
struct Occupant<'s> {
    pool: &'s Arc<str>,
    machine: &'s Machine,
    session: Option<(u64, &'s Session)>,
    cpu_milli: u64,
}

/// An occupant, and the moment at which it could be stopped.
struct Vacancy<'s> {
    pool: &'s Arc<str>,
    cpu_milli: u64,
    candidate: Candidate,
}

impl LimitedPool<'_> {
    /// The number of places that can be filled without stopping a machine.
    pub fn free_places(&self) -> usize {
        let limit_cpu_milli = self.pool.limit_cpu_milli();
        let free_cpu_milli = limit_cpu_milli.saturating_sub(self.kept_cpu_milli);
        (free_cpu_milli / self.group.cpu_milli()) as usize + self.booting as usize
    }

    /// The CPUs by which this many further machines would exceed the limit.
    fn excess_cpu_milli(&self, machines: u32) -> u64 {
        if machines == 0 {
            return 0;
        }

        let added_cpu_milli = self.group.cpu_milli() * u64::from(machines);
        (self.kept_cpu_milli + added_cpu_milli).saturating_sub(self.pool.limit_cpu_milli())
    }
}

impl State {
    fn pools_beside<'s>(
        &'s self,
        pool: &'s Pool,
    ) -> impl Iterator<Item = (&'s Arc<str>, &'s Pool)> {
        let pools = self.pools.iter();
        pools.filter(|(_, other)| other.limit_name() == pool.limit_name())
    }
}

impl<'s> Planner<'s> {
    fn reserves_under_limits(&self) -> bool {
        let mut pools = self.state.pools.values();
        self.state.has(Feature::SharedLimitReservations)
            && pools.any(|pool| pool.shared_limit.is_some())
    }

    /// The pool of the smallest machines that suit a job, as a site without workers, if shared limits keep all pools from
    /// starting machines for the job.
    pub(super) fn site_behind_limit(&self, holder: &Contender) -> Option<Site<'s>> {
        if !self.reserves_under_limits() {
            return None;
        }

        let state = self.state;
        let sizes = self.reserving.sizes.get_or_init(|| state.sizes());
        let capacity = self
            .reserving
            .capacity
            .get_or_init(|| state.pool_capacity());
        let needed = holder.tasks_at_once();

        let mut behind_limit: Vec<&Size<'s>> = Vec::new();
        for (size, shape) in sizes.iter().zip(shapes_on(sizes, holder.requirements)) {
            let Size {
                name, pool, group, ..
            } = *size;
            if shape.is_none() {
                continue;
            }

            let booting = pool.machines.values().filter(|machine| machine.boots());
            let booting = booting
                .filter(|machine| machine.group == group.name)
                .count() as u32;
            let missing = needed.saturating_sub(booting);
            if missing > 0 && pool.has_failed_lately(group, needed, state.time_ms) {
                continue;
            }

            if capacity.machines(name, pool, group) >= missing {
                return None;
            }
            if !pool.metrics && capacity.places(name, pool) >= missing {
                behind_limit.push(size);
            }
        }

        let smallest = behind_limit
            .into_iter()
            .min_by_key(|size| (size.group.cpu_milli(), size.price))?;
        Some(Site {
            name: SiteName {
                pool: smallest.name,
                zone: "",
            },
            workers: Vec::new(),
        })
    }

    /// The pool of a site, if it has a shared limit and a group that suits a job.
    pub(super) fn limited_pool(
        &self,
        holder: &Contender,
        site: SiteName,
    ) -> Option<LimitedPool<'s>> {
        let state = self.state;
        let (name, pool) = state.pools.get_key_value(site.pool)?;
        if pool.shared_limit.is_none() || !state.has(Feature::SharedLimitReservations) {
            return None;
        }

        let needed = holder.tasks_at_once();
        let has_failed = |group: &Group| pool.has_failed_lately(group, needed, state.time_ms);
        let suited_groups: Vec<&Group> = pool
            .groups
            .iter()
            .filter(|group| {
                let worker = pool.next_worker_in(name, group, site.zone);
                holder.requirements.shape_on(&worker).is_some()
            })
            .collect();
        let group = *suited_groups
            .iter()
            .min_by_key(|group| (has_failed(group), group.cpu_milli()))?;

        let booting = pool.machines.values().filter(|machine| {
            let is_suited = suited_groups.iter().any(|one| one.name == machine.group);
            is_suited && boots_for(holder, pool, machine, site.zone)
        });

        let pools = state.pools_beside(pool);
        Some(LimitedPool {
            name,
            pool,
            zone: site.zone.to_owned(),
            group,
            booting: booting.count() as u32,
            kept_cpu_milli: pools.map(|(_, other)| other.kept_cpu_milli()).sum(),
            is_trusted: !pool.metrics && !has_failed(group),
        })
    }

    /// Adds the machines that must stop so that the limit allows those of the `chosen` places. `None` if it never will.
    pub(super) fn make_room(
        &self,
        holder: &Contender,
        clock: &Clock,
        limited: &LimitedPool<'s>,
        chosen: &mut Vec<Candidate>,
        current: &[u64],
    ) -> Option<LimitRoom> {
        let places = chosen.iter().filter(|candidate| candidate.is_place).count() as u32;
        let machines = places.saturating_sub(limited.booting);

        let taken: Vec<u64> = chosen.iter().filter_map(Candidate::session).collect();
        let replaced = chosen.iter().filter_map(Candidate::displaced_session);
        let replaced_cpu_milli: u64 = replaced.map(|id| self.cpu_milli_of_session(id)).sum();
        let excess_cpu_milli = limited
            .excess_cpu_milli(machines)
            .saturating_sub(replaced_cpu_milli);

        // A multi-node job has back-offs of its own for a pool that fails to start its machines.
        let needs_trust = excess_cpu_milli > 0 || (machines > 0 && !holder.is_multi_node());
        if needs_trust && !limited.is_trusted {
            return None;
        }

        if excess_cpu_milli > 0 {
            let occupants = self.occupants(holder, limited, &taken, current);
            let mut vacancies = self.vacancies(holder, clock, occupants, excess_cpu_milli);
            vacancies.sort_by_key(|vacancy| vacancy.candidate.rank(clock, current));
            chosen.extend(self.take_vacancies(vacancies, excess_cpu_milli)?);
        }

        Some(self.limit_room(limited, machines, chosen))
    }

    /// The room for this many `machines`, once those of the `chosen` candidates have stopped.
    fn limit_room(
        &self,
        limited: &LimitedPool<'s>,
        machines: u32,
        chosen: &[Candidate],
    ) -> LimitRoom {
        let mut kept_pools = Vec::new();
        if machines > 0 && limited.excess_cpu_milli(machines + 1) > 0 {
            let pools = self.state.pools_beside(limited.pool);
            kept_pools.extend(pools.map(|(name, _)| name.clone()));
        }

        LimitRoom {
            pool: limited.name.clone(),
            group: limited.group.name.clone(),
            machines,
            displaced: chosen
                .iter()
                .filter_map(Candidate::displaced_session)
                .collect(),
            kept_pools,
        }
    }

    fn cpu_milli_of_session(&self, id: u64) -> u64 {
        let descriptor = &self.state.sessions[&id].descriptor;
        let pool = self.state.pools.get(&*descriptor.pool);

        match pool.zip(self.machine_of(descriptor)) {
            Some((pool, machine)) => pool.cpu_milli_of(machine),
            None => 0,
        }
    }

    /// The machines under a limit that could make way for a job, without the `taken` sessions. Those that the job has reserved
    /// so far come first, and then the least busy.
    fn occupants(
        &self,
        holder: &Contender,
        limited: &LimitedPool<'s>,
        taken: &[u64],
        current: &[u64],
    ) -> Vec<Occupant<'s>> {
        let state = self.state;
        let mut occupants = Vec::new();

        for (pool_name, pool) in state.pools_beside(limited.pool) {
            let is_in_site = pool_name == limited.name;

            for (name, machine) in pool.machines.iter().filter(|(_, one)| !one.retired) {
                let session_id = state.session_on(name, machine);
                let session = session_id.map(|id| (id, &state.sessions[&id]));

                let must_stay = match session {
                    Some((id, session)) => {
                        let is_usable = is_usable(holder, session, is_in_site, &limited.zone);
                        is_usable || session.cordoned.is_some() || taken.contains(&id)
                    }
                    None => {
                        is_in_site
                            && machine.group == limited.group.name
                            && boots_for(holder, pool, machine, &limited.zone)
                    }
                };
                if !must_stay {
                    occupants.push(Occupant {
                        pool: pool_name,
                        machine,
                        session,
                        cpu_milli: pool.cpu_milli_of(machine),
                    });
                }
            }
        }

        occupants.sort_by_key(|occupant| match occupant.session {
            Some((id, session)) => (
                Reverse(current.binary_search(&id).is_ok()),
                session.holds.leases().len(),
            ),
            None => (Reverse(false), 0),
        });
        occupants
    }

    /// The vacancies of the first occupants. Each costs a look at its tasks, so few are compared beyond those that soon free
    /// the CPUs that are `needed`.
    fn vacancies(
        &self,
        holder: &Contender,
        clock: &Clock,
        occupants: Vec<Occupant<'s>>,
        needed_cpu_milli: u64,
    ) -> Vec<Vacancy<'s>> {
        let mut vacancies = Vec::new();
        let mut near_cpu_milli = 0;
        let mut spares = 0;

        for occupant in occupants.into_iter().take(MAX_SPARES_IF_UNKNOWN) {
            if near_cpu_milli >= needed_cpu_milli {
                spares += 1;
            }
            if spares > MAX_SPARES_IF_NEAR {
                break;
            }

            let candidate = self.candidate_of_occupant(holder, clock, &occupant);
            if clock.is_near(&candidate.start) {
                near_cpu_milli += occupant.cpu_milli;
            }
            vacancies.push(Vacancy {
                pool: occupant.pool,
                cpu_milli: occupant.cpu_milli,
                candidate,
            });
        }
        vacancies
    }

    fn candidate_of_occupant(
        &self,
        holder: &Contender,
        clock: &Clock,
        occupant: &Occupant,
    ) -> Candidate {
        let boot_ms = self.state.pools[occupant.pool].boot_ms;

        // The turn of the tasks for which the machine was requested has come before the reservation.
        if self.is_spoken_for(occupant, clock) {
            let joined_ms = occupant.machine.since_ms.saturating_add(boot_ms);
            return Candidate::spoken_for(clock.end(joined_ms, NO_TIME_LIMIT));
        }

        match occupant.session {
            Some((id, _)) => self.whole_worker(holder, clock, id),
            // The machine can be reserved once its worker has joined. One whose worker is lost goes by itself.
            None => Candidate::place(Start::after_boot(clock.now_ms, boot_ms)),
        }
    }

    /// Whether a machine was requested before a reservation, and has yet to get the tasks for which it was chosen.
    fn is_spoken_for(&self, occupant: &Occupant, clock: &Clock) -> bool {
        let machine = occupant.machine;
        let is_unused = match occupant.session {
            Some((id, session)) => self.is_unused(&Worker::of(id, session)),
            None => machine.boots(),
        };
        if !is_unused || machine.since_ms > clock.since_ms {
            return false;
        }

        let launched_for = machine.launch.as_ref().map(|launch| launch.job_id);
        let mut job_ids = machine.purpose.iter().copied().chain(launched_for);
        job_ids.any(|id| self.state.jobs.get(id).is_some_and(Job::ready))
    }

    /// The first vacancies that free the CPUs which are `needed`, without those that the others make unnecessary. No pool
    /// falls below its minimum. `None` if they are too few.
    fn take_vacancies(
        &self,
        vacancies: Vec<Vacancy>,
        needed_cpu_milli: u64,
    ) -> Option<Vec<Candidate>> {
        let mut spare_machines = BTreeMap::new();
        let mut taken = Vec::new();
        let mut freed_cpu_milli = 0;

        for vacancy in vacancies {
            if freed_cpu_milli >= needed_cpu_milli {
                break;
            }

            let pool = &self.state.pools[vacancy.pool];
            let spare = spare_machines
                .entry(vacancy.pool)
                .or_insert_with(|| pool.kept().saturating_sub(pool.min));
            if *spare > 0 {
                *spare -= 1;
                freed_cpu_milli += vacancy.cpu_milli;
                taken.push(vacancy);
            }
        }

        let mut surplus_cpu_milli = freed_cpu_milli.checked_sub(needed_cpu_milli)?;
        let mut candidates = Vec::new();
        for vacancy in taken.into_iter().rev() {
            if vacancy.cpu_milli <= surplus_cpu_milli {
                surplus_cpu_milli -= vacancy.cpu_milli;
            } else {
                candidates.push(vacancy.candidate);
            }
        }
        Some(candidates)
    }
}

/// Whether a job could run on a worker. Nodes can only on those of their site.
fn is_usable(holder: &Contender, session: &Session, is_in_sites_pool: bool, zone: &str) -> bool {
    if holder.is_multi_node() {
        return is_in_sites_pool && suits_node(session, zone, holder.requirements);
    }

    session.accepts() && holder.requirements.shape_on(&session.descriptor).is_some()
}

/// Whether a job can count on a machine of a suited group because it boots. Nodes can only on those asked for in their zone.
fn boots_for(holder: &Contender, pool: &Pool, machine: &Machine, zone: &str) -> bool {
    machine.boots() && (!holder.is_multi_node() || pool.has_asked_for(machine, zone))
}
