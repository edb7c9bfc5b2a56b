//! Reservations in a plan. A job that can't start in its turn reserves what it waits for: a part of a limit (module
//! `allowance`), or workers and places in a pool (module `choice`). Every plan estimates its start anew (module `start`),
//! and decides who may use the room meanwhile (module `access`).
//!
//! A new reservation binds only the jobs that its plan serves later. It enters the log once one of them wants the room, and
//! from then on binds them whatever their fair share.

mod access;
mod allowance;
mod choice;
mod start;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use proto::internal::{Reservation, command::Command};

pub(super) use self::access::Contender;
pub(crate) use self::access::{Barrier, Barriers};
use self::{
    allowance::Stage,
    choice::Choice,
    start::{Clock, Start},
};
use super::{Planner, lanes::Head, worker::ReservedCapacity};
use crate::{limits, resources::requirements::Requirements};

/// A reservation as one plan sees it.
#[derive(Debug)]
pub(super) struct PlannedReservation<'s> {
    pub holder: Contender<'s>,
    pub choice: Choice,
    grown: Option<u32>,
    clock: Clock,
    stage: Stage,
    is_stored: bool,
    /// Whether a new reservation is worth an entry in the log.
    matters: Cell<bool>,
}

impl PlannedReservation<'_> {
    /// Whether the start is so near that tasks without a time limit are kept out.
    pub fn is_near(&self) -> bool {
        self.clock.is_near(&self.choice.start)
    }

    /// Whether a task may use the room until the start, judging by its time limit.
    pub fn backfills(&self, requirements: &Requirements) -> bool {
        match requirements.time_limit_ms {
            0 => !self.is_near(),
            limit_ms => self.clock.now_ms.saturating_add(limit_ms) <= self.choice.start.backfill_ms,
        }
    }

    /// Notes that another task wants the room.
    pub fn contest(&self) {
        self.matters.set(true);
    }
}

/// A plan's reservations.
#[derive(Debug, Default)]
pub(super) struct Reserving<'s> {
    /// Of two with the same standing, the earlier has precedence.
    pub held: Vec<Rc<PlannedReservation<'s>>>,
    /// The requirements of the jobs that this plan has left waiting for workers so far.
    pub passed: Vec<&'s Requirements>,
    /// By queue: the jobs for which this plan has found or sought a reservation.
    tried: BTreeMap<&'s str, usize>,
    /// Whether a queued task could overtake a job with these requirements.
    passable: BTreeMap<&'s Requirements, bool>,
    /// The jobs that tasks in the way of a reservation may be waiting for.
    children: BTreeSet<u64>,
    /// The plan continues a pass, whose first plan has chosen the workers.
    pub is_resumed: bool,
}

impl<'s> Planner<'s> {
    /// Loads the claims and the reservations whose jobs still wait.
    pub(super) fn take_up_reservations(&mut self) {
        let state = self.state;
        let steps = self.steps_left;
        self.take_up_claims();
        let mut stored = state.reservations().into_owned();
        stored.sort_by_cached_key(|one| state.by_standing(one.job_id));
        for one in stored.iter().take(limits::RESERVATIONS) {
            if let Some(held) = self.renew(one) {
                self.hold(held);
            }
        }

        // Every plan does this, so it must leave the budget for progress.
        self.steps_left = steps;
    }

    fn renew(&mut self, stored: &Reservation) -> Option<PlannedReservation<'s>> {
        let id = stored.job_id;
        let job = self.state.jobs.get(stored.job_id)?;
        let restarts = job.gang().is_some() && job.awaits_nodes();
        let head = self
            .head_of(id, stored.grown)
            .filter(|head| self.is_open(head.bucket) && self.pending(head) > 0);
        let holder = self.contender(
            id,
            if restarts {
                &job.settings.requirements
            } else {
                &head?.bucket.requirements
            },
        );
        let clock = self.clock(&holder, stored.since_ms);
        // The nodes of an attempt that is being stopped still count against the limits.
        let stage = if restarts {
            Stage::Restart
        } else {
            self.stage(&holder)?
        };
        let choice = match stage {
            Stage::Restart => self.stay(&holder, &clock, stored),
            Stage::Workers
                if self.reserving.is_resumed
                    || stored.sessions.iter().any(|id| self.is_reconnecting(*id)) =>
            {
                self.stay(&holder, &clock, stored)
            }
            Stage::Workers => {
                let sites = self.sites_for(&holder, Some(stored));
                self.choose(&holder, &clock, &sites, Some(stored))
                    .or_else(|| self.interim(&holder, &clock, stored))?
            }
            _ => Choice::at(self.start_within_limits(&holder, stage, &clock)),
        };
        Some(PlannedReservation {
            holder,
            choice,
            grown: stored.grown,
            clock,
            stage,
            is_stored: true,
            matters: true.into(),
        })
    }

    /// The reservation of a job that has no room to choose from for the moment.
    fn interim(&self, holder: &Contender, clock: &Clock, stored: &Reservation) -> Option<Choice> {
        if stored.sessions.is_empty() && stored.pool.is_empty() {
            // The job has got its part of a limit, and keeps it while its machine boots.
            return self
                .state
                .pool_that_grows_for(self.job(holder.job))
                .map(|_| Choice::at(clock.end(clock.now_ms, 0)));
        }
        let is_silent = |id| {
            self.state
                .sessions
                .get(id)
                .is_some_and(|session| session.silent_since_ms.is_some())
        };
        let mut choice = self.stay(holder, clock, stored);
        (choice.start, choice.awaits_tasks) = (Start::UNKNOWN, true);
        (holder.requirements.nodes > 0 && stored.sessions.iter().any(is_silent)).then_some(choice)
    }

    /// Whether a worker in service is missing from this plan but not silent yet, as after a failover.
    fn is_reconnecting(&self, id: u64) -> bool {
        let session = self.state.sessions.get(&id);
        session.is_some_and(|session| session.accepts() && session.silent_since_ms.is_none())
            && self.position_of(id).is_none()
    }

    pub(super) fn reservation_of(&self, job: u64) -> Option<&Rc<PlannedReservation<'s>>> {
        self.reserving
            .held
            .iter()
            .find(|held| held.holder.job == job)
    }

    /// Reserves room for a job that can't start, if its turn has come. Returns whether it now has an expected start.
    pub(super) fn reserve(&mut self, head: &Head<'s>) -> bool {
        let holder = self.contender(head.job_id(), &head.bucket.requirements);
        if self.reservation_of(holder.job).is_some() {
            self.count_try(&holder);
        } else if let Some(held) = self.begin(holder, head.grown) {
            self.overtake(&held);
            self.hold(held);
        }
        let is_known = self
            .reservation_of(holder.job)
            .map(|held| held.choice.start.is_known());
        if is_known.unwrap_or(holder.requirements.nodes == 0)
            && self.stage(&holder) == Some(Stage::Workers)
        {
            self.reserving.passed.push(holder.requirements);
        }
        is_known == Some(true)
    }

    fn begin(
        &mut self,
        holder: Contender<'s>,
        grown: Option<u32>,
    ) -> Option<PlannedReservation<'s>> {
        let has_launch = holder.requirements.nodes > 0 && self.launches().contains_key(&holder.job);
        let is_earlier = |held: &&Rc<PlannedReservation>| {
            !has_launch && self.state.stands_before(held.holder.job, holder.job)
        };
        let earlier: Vec<Rc<PlannedReservation>> = self
            .reserving
            .held
            .iter()
            .filter(is_earlier)
            .cloned()
            .collect();
        let tried = self
            .reserving
            .tried
            .get(holder.queue())
            .copied()
            .unwrap_or_default();
        let ahead = self
            .reserving
            .held
            .iter()
            .filter(|held| held.holder.standing >= holder.standing)
            .count();
        if (tried.max(earlier.len()) >= limits::RESERVATIONS_OF_A_QUEUE && !has_launch)
            || ahead >= limits::RESERVATIONS
        {
            return None;
        }
        let stage = self.stage(&holder)?;
        let clock = self.clock(&holder, self.state.time_ms);
        let is_needed = if stage == Stage::Workers {
            self.is_passable(holder.requirements)
        } else {
            self.shares_limit(&holder, stage)
        };
        if !is_needed {
            return None;
        }
        let mut sites = self.sites_for(&holder, None);
        let may_boot = sites.is_empty()
            && stage < Stage::Workers
            && self
                .state
                .pool_that_grows_for(self.job(holder.job))
                .is_some();
        // Beside a reservation for an earlier job of the queue, a second one is only for a start that is much sooner.
        sites.retain(|site| {
            !earlier
                .iter()
                .any(|held| held.is_near() && held.choice.overlaps(site))
        });
        if sites.is_empty() && !may_boot {
            return None;
        }
        self.count_try(&holder);
        let choice = match stage {
            Stage::Workers => self.choose(&holder, &clock, &sites, None)?,
            _ => Choice::at(self.start_within_limits(&holder, stage, &clock)),
        };
        let site = sites.iter().find(|site| choice.overlaps(site));
        let is_rival = |held: &Rc<PlannedReservation>| {
            held.choice.start.is_known() && site.is_some_and(|site| held.choice.overlaps(site))
        };
        if !clock.is_near(&choice.start) && earlier.iter().any(is_rival) {
            return None;
        }
        // Pools act on the stored reservations, so the first multi-node job in line doesn't wait for a contest.
        let is_wanted = |at: &usize| {
            self.reserving.passed.iter().any(|requirements| {
                requirements
                    .shape_on(self.workers[*at].descriptor)
                    .is_some()
            })
        };
        let is_first = holder.requirements.nodes > 0
            && stage == Stage::Workers
            && !choice.workers.iter().any(|(at, _)| is_wanted(at));
        Some(PlannedReservation {
            holder,
            choice,
            grown,
            clock,
            stage,
            is_stored: false,
            matters: (has_launch || is_first).into(),
        })
    }

    fn count_try(&mut self, holder: &Contender<'s>) {
        *self.reserving.tried.entry(holder.queue()).or_default() += 1;
    }

    /// Whether some queued task is smaller. Otherwise the first room that comes free is large enough.
    fn is_passable(&mut self, requirements: &'s Requirements) -> bool {
        let indexes = &self.state.indexes;
        let mut shapes = indexes
            .ready
            .keys()
            .chain(indexes.grown.keys())
            .flat_map(|bucket| &bucket.requirements.shapes);
        let has_smaller =
            || shapes.any(|other| !requirements.shapes.iter().any(|shape| shape.fits(other)));
        requirements.nodes > 0
            || *self
                .reserving
                .passable
                .entry(requirements)
                .or_insert_with(has_smaller)
    }

    /// Releases what later jobs of the same queue have reserved on the workers of a new reservation.
    fn overtake(&mut self, new: &PlannedReservation<'s>) {
        let kept = new
            .choice
            .workers
            .iter()
            .flat_map(|(at, _)| &self.workers[*at].reserved);
        let is_later = |job: &u64| {
            new.choice.start.is_known() && self.state.stands_before(new.holder.job, *job)
        };
        for job in kept
            .map(|kept| kept.reservation.holder.job)
            .filter(is_later)
            .collect::<Vec<_>>()
        {
            self.release(job);
            new.contest();
        }
    }

    fn hold(&mut self, held: PlannedReservation<'s>) {
        let held = Rc::new(held);
        self.wake_at(held.choice.start.review_ms);
        for &(at, shape) in &held.choice.workers {
            let is_new = self.is_new_machine(&self.workers[at], &held);
            self.workers[at].reserved.push(ReservedCapacity {
                reservation: held.clone(),
                shape,
                is_new,
            });
        }
        let expected = self.expected();
        for worker in self.workers[expected]
            .iter_mut()
            .filter(|worker| held.choice.keeps_places_of(&worker.descriptor.pool))
        {
            worker.reserved.push(ReservedCapacity {
                reservation: held.clone(),
                shape: worker.descriptor.capacity,
                is_new: true,
            });
        }
        self.reserving.held.push(held.clone());
        if held.choice.start.awaits_parent {
            self.find_children(&held);
        }
    }

    /// Ends a job's reservation, if it has one.
    pub(super) fn release(&mut self, job: u64) {
        for held in self
            .reserving
            .held
            .extract_if(.., |held| held.holder.job == job)
        {
            for (at, _) in &held.choice.workers {
                self.workers[*at]
                    .reserved
                    .retain(|kept| kept.reservation.holder.job != job);
            }
        }
    }

    /// Ends the reservation of a job that was granted tasks, unless its next task still waits for the reserved worker.
    pub(super) fn note_start(&mut self, head: &Head<'s>, shares: &[(usize, usize)]) {
        let Some(held) = self
            .reservation_of(head.job_id())
            .filter(|held| held.grown == head.grown)
        else {
            return;
        };
        let is_used = held
            .choice
            .workers
            .iter()
            .all(|(at, _)| shares.iter().any(|(granted, _)| granted == at));
        if is_used || self.pending(head) == 0 || self.stage(&held.holder) != Some(Stage::Workers) {
            self.release(head.job_id());
        }
    }

    /// The commands that bring the stored reservations up to date.
    pub(super) fn reservation_changes(&self) -> Vec<Command> {
        let mut kept = Vec::new();
        let mut added = Vec::new();
        for held in self
            .reserving
            .held
            .iter()
            .rev()
            .filter(|held| held.matters.get())
        {
            // An earlier reservation on the same worker must be stored too, or it would lose its precedence.
            for (at, _) in &held.choice.workers {
                let earlier = self.workers[*at]
                    .reserved
                    .iter()
                    .take_while(|kept| !Rc::ptr_eq(&kept.reservation, held));
                earlier.for_each(|kept| kept.reservation.contest());
            }
            let (pool, zone) = held.choice.site.clone().unwrap_or_default();
            let job_id = held.holder.job;
            let sessions = held.choice.sessions.clone();
            let one = Reservation {
                job_id,
                grown: held.grown,
                since_ms: held.clock.since_ms,
                sessions,
                pool,
                zone,
            };
            if held.is_stored {
                kept.insert(0, one)
            } else {
                added.insert(0, one)
            }
        }
        self.state.commands_for(kept, added)
    }
}
