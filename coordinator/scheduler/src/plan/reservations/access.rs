//! Who may use reserved room: jobs that come first, and jobs that the tasks in the way are waiting for.

use std::collections::{BTreeMap, BTreeSet};

use super::{PlannedReservation, Start};
use crate::{
    State,
    plan::{Planner, Worker, lanes::Head},
    resources::{requirements::Requirements, shape::Shape},
    sharing::reservations::Precedence,
    state::indexes::{QueuePosition, turn_of},
};

/// A task that still runs this long after it submitted a job may be waiting for it. One that submits its successor and
/// exits must not hand on its room.
const CHILD_WAIT_MS: u64 = 3_000;
/// The most jobs that a plan looks at, of those that the tasks of one job have submitted.
const CHILDREN: usize = 64;
/// The most such jobs in all.
const ALL_CHILDREN: usize = 1_024;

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
}

/// The reservations that keep a job from room which is free.
#[derive(Debug, Clone, Default)]
pub(crate) struct Barriers {
    pub by_session: BTreeMap<u64, Barrier>,
    /// The reservation of a quota, a queue limit or licenses.
    pub of_limit: Option<Barrier>,
    /// The reservation of a pool's free places.
    pub of_places: Option<Barrier>,
}

impl State {
    /// The expected start of a job that has a reservation.
    pub(crate) fn expected_start(&self, id: u64) -> Option<Start> {
        self.reservations().iter().find(|one| one.job_id == id)?;
        Planner::of_responsive(self)
            .reservation_of(id)
            .map(|held| held.choice.start)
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
        let job = Contender {
            turn,
            ..planner.contender(id, requirements)
        };
        let barrier = |held: &PlannedReservation| Barrier {
            job: held.holder.job,
            outranks: Some(held.holder.standing).filter(|standing| *standing > job.standing),
            backfill_ms: held.choice.start.backfill_ms - self.time_ms,
        };
        // The job is kept out only if each of its alternatives is, and a time limit has to suit every reservation.
        let on = |worker: &Worker| {
            let shapes = requirements.shapes.iter().filter(|shape| {
                shape.fits(&worker.free) && requirements.unmet(worker.descriptor).is_none()
            });
            let held = shapes.map(|shape| {
                worker
                    .barrier(requirements, shape, |held| planner.passes(&job, held))
                    .map(barrier)
            });
            let binding = worker
                .reserved
                .iter()
                .filter(|kept| !planner.passes(&job, &kept.reservation));
            let backfill_ms = binding
                .map(|kept| barrier(&kept.reservation).backfill_ms)
                .min()?;
            Some((
                worker.session,
                Barrier {
                    backfill_ms,
                    ..held.min()??
                },
            ))
        };
        let mut pools = self.pools.keys().filter(|pool| self.fits_machine(id, pool));
        Barriers {
            by_session: planner.workers.iter().filter_map(on).collect(),
            of_limit: requirements
                .shapes
                .iter()
                .map(|shape| planner.allowance_of(&job, shape).1.map(barrier))
                .min()
                .flatten(),
            of_places: pools
                .find_map(|pool| planner.keeper_of_places(&job, pool))
                .map(barrier),
        }
    }
}

impl<'s> Planner<'s> {
    pub(in crate::plan) fn contender<'a>(
        &self,
        job: u64,
        requirements: &'a Requirements,
    ) -> Contender<'a>
    where
        's: 'a,
    {
        let standing = self.state.queues[&*requirements.queue].standing(
            &self.loads[&*requirements.queue].0,
            requirements.shape(),
            requirements.nodes,
        );
        let settings = self.state.jobs.get(job).map(|job| &job.settings);
        let (owner, turn) = settings.map_or(("", (0, u64::MAX)), |settings| {
            (&*settings.owner, turn_of(settings, job))
        });
        Contender {
            job,
            owner,
            requirements,
            standing,
            turn,
        }
    }

    /// Whether a job comes before another, whatever the fair shares and whoever has waited longer.
    pub(in crate::plan) fn outranks(&self, job: &Contender, other: &Contender) -> bool {
        match job.queue() == other.queue() {
            true => job.turn < other.turn,
            false => job.standing > other.standing,
        }
    }

    /// Whether a job may take the room of a reservation. The first one of the greatest standing passes all others, so
    /// reservations never wait for each other in a circle.
    pub(in crate::plan) fn passes(&self, job: &Contender, held: &PlannedReservation) -> bool {
        let is_senior = || {
            let first = self
                .reserving
                .held
                .iter()
                .find(|one| [job.job, held.holder.job].contains(&one.holder.job));
            first.is_some_and(|own| {
                own.holder.job == job.job && own.holder.standing >= held.holder.standing
            })
        };
        let is_awaited =
            held.choice.start.awaits_parent && self.reserving.children.contains(&job.job);
        is_awaited || self.outranks(job, &held.holder) || is_senior()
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
        let mut held = self
            .reserving
            .held
            .iter()
            .map(|held| &**held)
            .filter(|held| held.choice.keeps_places_of(pool));
        held.find(|held| {
            job.requirements.time_limit_ms > 0
                && !held.backfills(job.requirements)
                && !self.passes(job, held)
        })
    }

    /// A reserved worker on which a task of a head may start, with the alternative that fits there.
    pub(in crate::plan) fn reserved_capacity(
        &self,
        head: &Head<'s>,
        only_own: bool,
    ) -> Option<(usize, usize)> {
        self.reserving.held.first()?;
        let job = self.contender(head.job_id(), &head.bucket.requirements);
        let open = |held: &&std::rc::Rc<PlannedReservation>| {
            if only_own {
                held.holder.job == job.job
            } else {
                self.passes(&job, held)
            }
        };
        let workers = self
            .reserving
            .held
            .iter()
            .rev()
            .filter(open)
            .flat_map(|held| {
                let expected = self.expected().filter(|at| {
                    held.choice
                        .keeps_places_of(&self.workers[*at].descriptor.pool)
                });
                held.choice
                    .workers
                    .iter()
                    .map(|(at, _)| *at)
                    .chain(expected)
            });
        workers
            .filter(|at| {
                job.requirements
                    .unmet(self.workers[*at].descriptor)
                    .is_none()
            })
            .find_map(|at| {
                let fits = |shape: &Shape| {
                    self.has_capacity(&job, &self.workers[at], shape)
                        && self.allowance(head, shape) > 0
                };
                Some((at, job.requirements.shapes.iter().position(fits)?))
            })
    }

    /// Grants up to `most` tasks in reserved room, and returns their number.
    pub(in crate::plan) fn use_reserved_capacity(
        &mut self,
        head: &Head<'s>,
        most: u64,
        only_own: bool,
    ) -> u64 {
        let mut granted = 0;
        while granted < most
            && self.tasks_left > 0
            && let Some((at, alternative)) = self.reserved_capacity(head, only_own)
        {
            let worker = &mut self.workers[at];
            worker
                .free
                .subtract(&head.bucket.requirements.shapes[alternative]);
            worker.leases += 1;
            self.hand_out(head, &[(at, 1)], alternative, false);
            granted += 1;
        }
        granted
    }

    /// Notes the jobs that tasks in the way of a reservation have submitted, directly or not.
    pub(super) fn find_children(&mut self, held: &PlannedReservation) {
        let state = self.state;
        let is_reserved = |id: &u64| {
            held.choice.sessions.is_empty() || held.choice.sessions.binary_search(id).is_ok()
        };
        let leases = state
            .sessions
            .iter()
            .filter(|(id, _)| is_reserved(id))
            .flat_map(|(_, session)| &session.holds.leases);
        let mut parents: BTreeSet<u64> = leases.map(|(id, _)| *id).collect();
        parents.retain(|id| {
            !held.choice.sessions.is_empty() || held.stage.is_shared(&held.holder, self.job(*id))
        });
        while let Some(parent) = parents
            .pop_first()
            .filter(|_| self.reserving.children.len() < ALL_CHILDREN)
        {
            for child in state.indexes.children_of(parent).take(CHILDREN) {
                match CHILD_WAIT_MS
                    .saturating_sub(state.wall_ms.abs_diff(self.job(child).created_ms))
                {
                    0 => parents.extend(self.reserving.children.insert(child).then_some(child)),
                    left_ms => self.wake_at(Some(state.time_ms + left_ms)),
                }
            }
        }
    }

    /// Serves those jobs and the ones with a reservation, which may stand behind a job like them that is kept out.
    pub(in crate::plan) fn serve_entitled(&mut self) {
        let holders = self
            .reserving
            .held
            .iter()
            .map(|held| (held.holder.job, held.grown, true));
        let children = self.reserving.children.iter().map(|id| (*id, None, false));
        for (id, grown, is_holder) in holders.chain(children).collect::<Vec<_>>() {
            let Some(head) = self
                .head_of(id, grown)
                .filter(|head| self.is_open(head.bucket) && self.tasks_left > 0)
            else {
                continue;
            };
            match (self.pending(&head), head.bucket.requirements.nodes) {
                (0, _) => {}
                (_, 0) if is_holder => _ = self.use_reserved_capacity(&head, 1, true),
                (pending, 0) => _ = self.place(&head, pending.into()),
                _ => _ = self.try_gang(&head),
            }
        }
    }
}
