//! Who may use reserved room: jobs that come first, and jobs that the tasks in the way are waiting for.

use std::collections::{BTreeMap, BTreeSet};

use super::{PlannedReservation, Start, start::NO_TIME_LIMIT};
use crate::{
    State,
    plan::{Planner, Worker, lanes::Head},
    resources::{requirements::Requirements, shape::Shape},
    sharing::reservations::{CHILD_WAIT_MS, Precedence},
    state::indexes::{QueuePosition, turn_of},
};

/// The most jobs that a plan looks at, of those that the tasks of one job have submitted.
pub(super) const CHILDREN: usize = 64;
/// The most such jobs in all.
const ALL_CHILDREN: usize = 1_024;
/// The turn of a job that isn't submitted yet: behind all others of the default priority.
const UNSUBMITTED_TURN: QueuePosition = (0, u64::MAX);

/// A job that wants room.
#[derive(Debug, Clone, Copy)]
pub(in crate::plan) struct Contender<'a> {
    /// The job's id; 0 in a dry run.
    pub job: u64,
    pub owner: &'a str,
    pub requirements: &'a Requirements,
    pub standing: Precedence,
    pub turn: QueuePosition,
}

impl<'a> Contender<'a> {
    pub fn queue(&self) -> &'a str {
        &self.requirements.queue
    }

    pub fn is_multi_node(&self) -> bool {
        self.requirements.nodes > 0
    }

    /// Whether this job comes before another in one queue.
    pub fn stands_before(&self, other: &Contender) -> bool {
        self.turn < other.turn && self.queue() == other.queue()
    }

    /// The number of tasks that must start together: all nodes of a multi-node job, and otherwise one.
    pub fn tasks_at_once(&self) -> u32 {
        self.requirements.nodes.max(1)
    }
}

/// The reservations in which a job looks for capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::plan) enum ReservationScope {
    Own,
    /// All that the job passes, including its own.
    Yielding,
}

/// Reserved capacity in which a task may start.
#[derive(Debug, Clone, Copy)]
pub(in crate::plan) struct ReservedSlot {
    /// The worker's position.
    worker: usize,
    /// The job's alternative that fits there.
    alternative: usize,
}

/// A job that may use reserved capacity.
#[derive(Debug, Clone, Copy)]
struct EntitledJob {
    job_id: u64,
    grown: Option<u32>,
    /// The reservation is the job's own. Otherwise a task in the way of one has submitted the job.
    is_holder: bool,
}

/// A reservation that keeps a job out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Barrier {
    /// The job that has the reservation.
    pub job: u64,
    /// Its standing, if that is greater.
    pub outranks: Option<Precedence>,
    /// The longest time limit with which a task could use the room now.
    pub backfill_ms: u64,
    /// The time until the reservation is old enough to lend its part of the limits to the job, if it isn't yet.
    pub lends_in_ms: Option<u64>,
}

/// What a job has by its reservation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReservedRoom {
    pub start: Start,
    /// It lends its part of the limits only by its age.
    pub lends_by_age: bool,
}

/// The reservations that keep a job from room which is free.
#[derive(Debug, Clone, Default)]
pub(crate) struct Barriers {
    pub by_session: BTreeMap<u64, Barrier>,
    /// The reservation of a quota, a queue limit or licenses.
    pub of_limit: Option<Barrier>,
    /// The reservation of a pool's free places.
    pub of_places: Option<Barrier>,
    /// The reservation of a shared limit's free CPUs.
    pub of_shared_limit: Option<Barrier>,
}

impl State {
    /// `None` if a job has no reservation.
    pub(crate) fn reserved_room(&self, id: u64) -> Option<ReservedRoom> {
        if !self.reservations().iter().any(|stored| stored.job_id == id) {
            return None;
        }

        let planner = Planner::of_responsive(self);
        let reservation = planner.reservation_of(id)?;
        Some(ReservedRoom {
            start: reservation.choice.start,
            lends_by_age: planner.is_limited(&reservation.holder)
                && planner.parts_of(reservation).is_some(),
        })
    }

    /// Asks the planner which reservations keep a job out.
    pub(crate) fn barriers(
        &self,
        id: u64,
        turn: QueuePosition,
        requirements: &Requirements,
    ) -> Barriers {
        if self.reservations().is_empty() || !self.queues.contains_key(&*requirements.queue) {
            return Barriers::default();
        }

        let planner = Planner::of_responsive(self);
        let mut job = planner.contender(id, requirements);
        job.turn = turn;

        // A time limit that opens some room is of no use if the limits stay closed to it.
        let within_limits_ms = planner.backfill_within_limits_ms(&job);
        let within_limits = |barrier: Barrier| Barrier {
            backfill_ms: barrier.backfill_ms.min(within_limits_ms),
            ..barrier
        };

        let mut by_session = BTreeMap::new();
        for worker in &planner.workers {
            if let Some(barrier) = planner.barrier_on_worker(&job, worker) {
                by_session.insert(worker.session, within_limits(barrier));
            }
        }

        let of_shared_limit = planner.barrier_of_shared_limit(&job);
        Barriers {
            by_session,
            of_limit: planner.barrier_of_limit(&job).map(within_limits),
            of_places: planner
                .barrier_of_places(&job)
                .filter(|_| of_shared_limit.is_none()),
            of_shared_limit,
        }
    }
}

/// The barrier that keeps a job out, given one for each of its alternatives. There is none if any alternative has none.
fn barrier_of_all(alternatives: impl Iterator<Item = Option<Barrier>>) -> Option<Barrier> {
    // `None` is less than any barrier.
    alternatives.min().flatten()
}

impl<'s> Planner<'s> {
    /// The reservation that keeps a job from the free capacity of a worker.
    fn barrier_on_worker(&self, job: &Contender, worker: &Worker) -> Option<Barrier> {
        // A time limit has to suit every reservation that the job doesn't pass.
        let backfill_ms = worker
            .reserved
            .iter()
            .filter(|reserved| !self.passes(job, &reserved.reservation))
            .map(|reserved| self.as_barrier(job, &reserved.reservation).backfill_ms)
            .min()?;

        let requirements = job.requirements;
        if requirements.unmet(worker.descriptor).is_some() {
            return None;
        }

        let fitting_shapes = requirements
            .shapes
            .iter()
            .filter(|shape| shape.fits(&worker.free));
        let barrier = barrier_of_all(fitting_shapes.map(|shape| {
            let reservation =
                worker.barrier(requirements, shape, |other| self.passes(job, other))?;
            Some(self.as_barrier(job, reservation))
        }))?;
        Some(Barrier {
            backfill_ms,
            ..barrier
        })
    }

    /// The reservation that keeps a job from a quota, a queue limit or licenses.
    fn barrier_of_limit(&self, job: &Contender) -> Option<Barrier> {
        barrier_of_all(job.requirements.shapes.iter().map(|shape| {
            let reservation = self.allowance_of(job, shape).blocked_by?;
            let parts = self.parts_of(reservation);
            let kept_until_ms = parts.and_then(|parts| self.kept_until_ms(job, reservation, parts));

            Some(Barrier {
                backfill_ms: self.backfill_of_parts_ms(reservation),
                lends_in_ms: kept_until_ms.map(|until_ms| until_ms - self.state.time_ms),
                ..self.as_barrier(job, reservation)
            })
        }))
    }

    /// The longest time limit with which a job could borrow all the reserved parts that it needs.
    fn backfill_within_limits_ms(&self, job: &Contender) -> u64 {
        let reservations = self.reserving.held.iter();
        reservations
            .filter(|reservation| self.needs_parts_of(job, reservation))
            .map(|reservation| self.backfill_of_parts_ms(reservation))
            .min()
            .unwrap_or(u64::MAX)
    }

    fn backfill_of_parts_ms(&self, reservation: &PlannedReservation) -> u64 {
        let until_start_ms = reservation.choice.start.backfill_ms - self.state.time_ms;
        until_start_ms.min(self.longest_borrower_ms(reservation))
    }

    /// The first reservation that keeps a suitable pool from growing for a job.
    fn barrier_of_places(&self, job: &Contender) -> Option<Barrier> {
        let reservation = self
            .state
            .pools
            .keys()
            .filter(|pool| self.state.fits_machine(job.job, pool))
            .find_map(|pool| self.keeper_of_places(job, pool))?;
        Some(self.as_barrier(job, reservation))
    }

    /// The first reservation that keeps the CPUs of a suitable pool's shared limit from a job.
    fn barrier_of_shared_limit(&self, job: &Contender) -> Option<Barrier> {
        let pools = self.state.pools.keys();
        for pool in pools.filter(|pool| self.state.fits_machine(job.job, pool)) {
            // Once a reservation waits for no more tasks, or only for evicted ones, its machines are about to be started.
            let starting = self.reserving.held.iter().find(|reservation| {
                let choice = &reservation.choice;
                choice.holds_limit()
                    && choice.counts_on_limit_of(pool)
                    && !self.passes(job, reservation)
            });

            let keeper = starting
                .map(|reservation| &**reservation)
                .or_else(|| self.keeper_of_places(job, pool));
            if let Some(keeper) = keeper.filter(|keeper| keeper.choice.counts_on_limit_of(pool)) {
                return Some(self.as_barrier(job, keeper));
            }
        }
        None
    }

    /// Describes a reservation for a job that it keeps out.
    fn as_barrier(&self, job: &Contender, reservation: &PlannedReservation) -> Barrier {
        let standing = reservation.holder.standing;
        Barrier {
            job: reservation.holder.job,
            outranks: (standing > job.standing).then_some(standing),
            backfill_ms: reservation.choice.start.backfill_ms - self.state.time_ms,
            lends_in_ms: None,
        }
    }

    /// A job with its standing at this point of the plan. The job need not exist.
    pub(in crate::plan) fn contender<'a>(
        &self,
        job_id: u64,
        requirements: &'a Requirements,
    ) -> Contender<'a>
    where
        's: 'a,
    {
        let mut contender = Contender {
            job: job_id,
            owner: "",
            requirements,
            standing: self.standing_of(requirements),
            turn: UNSUBMITTED_TURN,
        };

        if let Some(job) = self.state.jobs.get(job_id) {
            contender.owner = &job.settings.owner;
            contender.turn = turn_of(&job.settings, job_id);
        }
        contender
    }

    /// The standing of a job with these requirements, given its queue's load at this point of the plan.
    pub(in crate::plan) fn standing_of(&self, requirements: &Requirements) -> Precedence {
        let queue = &self.state.queues[&*requirements.queue];
        let load = self.load_of(&requirements.queue);
        queue.standing(load, requirements.shape(), requirements.nodes)
    }

    /// Whether a job comes before another, whatever the fair shares and whoever has waited longer.
    pub(in crate::plan) fn outranks(&self, job: &Contender, other: &Contender) -> bool {
        if job.queue() == other.queue() {
            job.turn < other.turn
        } else {
            job.standing > other.standing
        }
    }

    /// Whether a job may take the capacity of a reservation. The first one of the greatest standing passes all others, so
    /// reservations never wait for each other in a circle.
    pub(in crate::plan) fn passes(
        &self,
        job: &Contender,
        reservation: &PlannedReservation,
    ) -> bool {
        let is_awaited =
            reservation.choice.start.awaits_parent && self.reserving.children.contains(&job.job);
        is_awaited
            || self.outranks(job, &reservation.holder)
            || self.has_reserved_first(job, &reservation.holder)
    }

    /// Whether a job has a reservation that this plan took up no later than the `other` job's, and of no lesser standing.
    fn has_reserved_first(&self, job: &Contender, other: &Contender) -> bool {
        let mut holders = self
            .reserving
            .held
            .iter()
            .map(|reservation| &reservation.holder);
        let Some(first) = holders.find(|holder| holder.job == job.job || holder.job == other.job)
        else {
            return false;
        };
        first.job == job.job && first.standing >= other.standing
    }

    /// Whether a task of a job may start on a worker now, as far as room and reservations go.
    pub(in crate::plan) fn has_capacity(
        &self,
        job: &Contender,
        worker: &Worker,
        shape: &Shape,
    ) -> bool {
        shape.fits(&worker.free)
            && worker
                .barrier(job.requirements, shape, |held| self.passes(job, held))
                .is_none()
    }

    /// The reservation that keeps a pool from growing for a job.
    pub(in crate::plan) fn keeper_of_places(
        &self,
        job: &Contender,
        pool: &str,
    ) -> Option<&PlannedReservation<'s>> {
        // An empty place costs nothing to fill, so a pool always grows for a task without a time limit.
        if job.requirements.time_limit_ms == NO_TIME_LIMIT {
            return None;
        }

        let keeper = self.reserving.held.iter().find(|reservation| {
            reservation.choice.keeps_places_of(pool)
                && !reservation.backfills(job.requirements)
                && !self.passes(job, reservation)
        })?;
        Some(keeper)
    }

    /// Reserved capacity in which a task of a head may start now. The newest reservations are tried first.
    pub(in crate::plan) fn find_reserved_slot(
        &self,
        head: &Head<'s>,
        scope: ReservationScope,
    ) -> Option<ReservedSlot> {
        if self.reserving.held.is_empty() {
            return None;
        }

        let job = self.contender(head.job_id(), head.requirements());
        for reservation in self.reserving.held.iter().rev() {
            let is_in_scope = match scope {
                ReservationScope::Own => reservation.holder.job == job.job,
                ReservationScope::Yielding => self.passes(&job, reservation),
            };
            if !is_in_scope {
                continue;
            }

            for worker in self.reserved_workers(reservation) {
                if let Some(alternative) = self.alternative_on(head, &job, &self.workers[worker]) {
                    return Some(ReservedSlot {
                        worker,
                        alternative,
                    });
                }
            }
        }
        None
    }

    /// The positions of a reservation's workers, and then of the expected machines that take its places in a pool.
    fn reserved_workers(&self, reservation: &PlannedReservation) -> impl Iterator<Item = usize> {
        let choice = &reservation.choice;
        let in_places = self.expected().filter(move |position| {
            let pool = &self.workers[*position].descriptor.pool;
            choice.keeps_places_of(pool)
        });
        choice.positions().chain(in_places)
    }

    /// The first alternative with which a task of a head may start on a worker now.
    fn alternative_on(&self, head: &Head<'s>, job: &Contender, worker: &Worker) -> Option<usize> {
        if job.requirements.unmet(worker.descriptor).is_some() {
            return None;
        }

        let mut shapes = job.requirements.shapes.iter();
        shapes.position(|shape| {
            self.has_capacity(job, worker, shape) && self.allowance(head, shape) > 0
        })
    }

    /// Grants up to `most` tasks in reserved capacity, and returns their number.
    pub(in crate::plan) fn use_reserved_capacity(
        &mut self,
        head: &Head<'s>,
        most: u64,
        scope: ReservationScope,
    ) -> u64 {
        let mut granted = 0;
        while granted < most
            && self.tasks_left > 0
            && let Some(slot) = self.find_reserved_slot(head, scope)
        {
            self.grant_one(head, slot.worker, slot.alternative);
            granted += 1;
        }
        granted
    }

    /// Notes the jobs that tasks in the way of a reservation have submitted, directly or not. A job that is too young to count
    /// sets the time of the next plan instead.
    pub(super) fn find_children(&mut self, reservation: &PlannedReservation) {
        let state = self.state;

        let mut by_parent = self.children_in_the_way(reservation);
        while self.reserving.children.len() < ALL_CHILDREN
            && let Some((_, children)) = by_parent.pop_first()
        {
            for child in children {
                let age_ms = state.wall_ms.abs_diff(self.job(child).created_ms);
                if age_ms < CHILD_WAIT_MS {
                    self.wake_at(Some(state.time_ms + (CHILD_WAIT_MS - age_ms)));
                    continue;
                }

                let is_new = self.reserving.children.insert(child);
                if is_new {
                    let grandchildren = state.indexes.children_of(child).take(CHILDREN);
                    by_parent.insert(child, grandchildren.collect());
                }
            }
        }
    }

    /// The jobs that tasks on the reserved workers, or tasks that use the awaited limit, may be waiting for, by the job of
    /// those tasks.
    fn children_in_the_way(
        &self,
        reservation: &PlannedReservation,
    ) -> BTreeMap<u64, BTreeSet<u64>> {
        let is_reserved = |id: &u64| reservation.choice.sessions.binary_search(id).is_ok();
        let awaits_limit = reservation.stage.is_limit();
        let tasks = self
            .state
            .sessions
            .iter()
            .filter(|(id, _)| awaits_limit || is_reserved(id))
            .flat_map(|(id, session)| session.holds.leases().iter().map(move |task| (id, task)));

        let mut by_parent = BTreeMap::<u64, BTreeSet<u64>>::new();
        for (session, &(job_id, ordinal)) in tasks {
            let job = self.job(job_id);
            if !is_reserved(session) && !reservation.stage.is_shared(&reservation.holder, job) {
                continue;
            }

            let children = by_parent.entry(job_id).or_default();
            let room = CHILDREN - children.len();
            children.extend(self.awaited_children(job_id, ordinal).take(room));
        }
        by_parent
    }

    /// The unfinished jobs that a task has submitted and may be waiting for. After its exit it waits for none.
    pub(super) fn awaited_children(&self, job_id: u64, ordinal: u32) -> impl Iterator<Item = u64> {
        let has_children = self.state.indexes.children_of(job_id).next().is_some();
        let may_wait = has_children && !self.job(job_id).is_uploading(ordinal);

        let children = may_wait.then(|| self.state.children_of_task(job_id, ordinal));
        children.into_iter().flatten()
    }

    /// Serves the jobs that may use reserved capacity. Their queue's turn may not have reached them, because they can stand
    /// behind a job with the same requirements that is kept out.
    pub(in crate::plan) fn serve_entitled(&mut self) {
        for entitled in self.entitled_jobs() {
            let Some(head) = self.head_of(entitled.job_id, entitled.grown) else {
                continue;
            };
            if !self.is_open(head.bucket) || self.tasks_left == 0 {
                continue;
            }
            let pending = self.pending(&head);
            if pending == 0 {
                continue;
            }

            if head.is_multi_node() {
                self.try_gang(&head);
            } else if entitled.is_holder {
                self.use_reserved_capacity(&head, 1, ReservationScope::Own);
            } else {
                self.place(&head, pending.into());
            }
        }
    }

    /// The jobs that tasks in the way of a reservation may be waiting for, without multi-node jobs.
    pub(in crate::plan) fn awaited_heads(&self) -> Vec<Head<'s>> {
        let children = self.reserving.children.iter();
        children
            .filter_map(|id| self.head_of(*id, None))
            .filter(|head| self.is_open(head.bucket) && !head.is_multi_node())
            .collect()
    }

    /// The jobs with a reservation, and then those that the tasks in their way have submitted.
    fn entitled_jobs(&self) -> Vec<EntitledJob> {
        let holders = self.reserving.held.iter().map(|reservation| EntitledJob {
            job_id: reservation.holder.job,
            grown: reservation.grown,
            is_holder: true,
        });
        let in_the_way = self.reserving.children.iter().copied();
        let children = in_the_way
            .chain(self.awaited_borrowers())
            .map(|job_id| EntitledJob {
                job_id,
                grown: None,
                is_holder: false,
            });
        holders.chain(children).collect()
    }

    /// The jobs that running tasks may be waiting for, and that need parts whose age has kept out another job in this plan.
    fn awaited_borrowers(&self) -> Vec<u64> {
        let held = self.reserving.held.iter();
        let young: Vec<_> = held.filter(|held| held.lends_ms.get().is_some()).collect();
        if young.is_empty() || self.state.indexes.children.is_empty() {
            return Vec::new();
        }

        let mut children = Vec::new();
        for (&job_id, ordinals) in self.leases_by_job() {
            for &ordinal in ordinals {
                let room = CHILDREN.min(ALL_CHILDREN - children.len());
                children.extend(self.awaited_children(job_id, ordinal).take(room));
            }
        }

        children.retain(|id| {
            let Some(head) = self.head_of(*id, None) else {
                return false;
            };
            let child = self.contender(*id, head.requirements());
            young.iter().any(|reservation| {
                self.needs_parts_of(&child, reservation)
                    && self.awaited_from_ms(&child, &reservation.holder).is_some()
            })
        });
        children
    }
}
