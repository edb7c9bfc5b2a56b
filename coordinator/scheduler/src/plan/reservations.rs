//! Reservations in a plan. A job that can't start in its turn reserves what it waits for: a part of a limit (module
//! `allowance`), or workers and places in a pool (module `choice`), for which other machines may have to stop (module
//! `shared_limit`). Every plan estimates its start anew (module `start`), and decides who may use the room meanwhile (module `access`).
//! A job whose workers are scarce (module `scarce`) lends its part of the limits only by its age (module `lending`), and
//! still gets a machine meanwhile (module `credit`). Jobs that wait for the same pool share their age (module `shortage`).
//! Module `turns` bounds the number of reservations.
//!
//! A new reservation binds only the jobs that its plan serves later. It enters the log once one of them wants the room, and
//! from then on binds them whatever their fair share.

mod access;
mod allowance;
mod candidate;
mod choice;
mod credit;
mod lending;
mod scarce;
mod shared_limit;
mod shortage;
mod start;
mod turns;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use proto::internal::{ChangeReservations, Reservation, command::Command};

pub(crate) use self::access::{Barrier, Barriers};
pub(super) use self::access::{Contender, ReservationScope};
use self::{
    allowance::Stage,
    choice::Choice,
    credit::Credit,
    lending::Parts,
    scarce::ComingMachines,
    start::{Clock, NO_TIME_LIMIT, Start},
    turns::Line,
};
pub(super) use self::{
    allowance::UNLIMITED,
    shared_limit::{BlockedSite, LimitRoom, Obstacle},
};
use super::{
    Planner, earliest,
    gangs::{Site, SiteName},
    grants::Allotment,
    lanes::Head,
    worker::ReservedCapacity,
};
use crate::{
    resources::{
        pools::{PoolCapacity, Size},
        requirements::Requirements,
    },
    state::indexes::{Bucket, Indexes},
};

/// A reservation as one plan sees it.
#[derive(Debug)]
pub(super) struct PlannedReservation<'s> {
    pub holder: Contender<'s>,
    pub choice: Choice,
    pub grown: Option<u32>,
    clock: Clock,
    stage: Stage,
    /// The last stage that is reserved. It lies beyond `stage` while later jobs use the job's part of a limit.
    reach: Stage,
    /// What the job keeps of its limits by its age. It is worked out when another job asks for them.
    parts: OnceCell<Option<Parts>>,
    /// The first log time at which the age lets in a task that it has kept out.
    lends_ms: Cell<Option<u64>>,
    is_stored: bool,
    /// Whether a new reservation is worth an entry in the log.
    matters: Cell<bool>,
}

impl<'s> PlannedReservation<'s> {
    /// A reservation that isn't in the log, and isn't worth an entry yet.
    fn new(
        holder: Contender<'s>,
        grown: Option<u32>,
        clock: Clock,
        stage: Stage,
        choice: Choice,
    ) -> Self {
        let reach = if choice.sessions.is_empty() && choice.site_name().is_none() {
            stage
        } else {
            Stage::Workers
        };

        Self {
            holder,
            choice,
            grown,
            clock,
            stage,
            reach,
            parts: OnceCell::new(),
            lends_ms: Cell::new(None),
            is_stored: false,
            matters: Cell::new(false),
        }
    }

    /// The same turn and age, with other room.
    fn moved_to(&self, stage: Stage, choice: Choice) -> Self {
        Self {
            is_stored: self.is_stored,
            matters: self.matters.clone(),
            ..Self::new(self.holder, self.grown, self.clock, stage, choice)
        }
    }

    /// Whether the start is so near that tasks without a time limit are kept out.
    pub fn is_near(&self) -> bool {
        self.clock.is_near(&self.choice.start)
    }

    /// Whether a task may use the room until the start, judging by its time limit.
    pub fn backfills(&self, requirements: &Requirements) -> bool {
        if requirements.time_limit_ms == NO_TIME_LIMIT {
            return !self.is_near();
        }

        let end_ms = self.clock.now_ms.saturating_add(requirements.time_limit_ms);
        end_ms <= self.choice.start.backfill_ms
    }

    /// Whether a job of single tasks has reserved nothing but parts of its limits.
    fn has_only_parts(&self) -> bool {
        !self.holder.is_multi_node()
            && self.choice.sessions.is_empty()
            && self.choice.site_name().is_none()
    }

    /// Notes that another task wants the room.
    pub fn contest(&self) {
        self.matters.set(true);
    }

    /// The reservation as the log stores it.
    fn to_stored(&self) -> Reservation {
        let site = self.choice.site_name().unwrap_or_default();
        Reservation {
            job_id: self.holder.job,
            grown: self.grown,
            since_ms: self.clock.since_ms,
            sessions: self.choice.sessions.clone(),
            pool: site.pool.to_owned(),
            zone: site.zone.to_owned(),
            is_clearing: self.choice.is_clearing,
            is_for_pool: false,
        }
    }
}

/// A plan's reservations.
#[derive(Debug, Default)]
pub(super) struct Reserving<'s> {
    /// Of two with the same standing, the earlier has precedence.
    pub held: Vec<Rc<PlannedReservation<'s>>>,
    /// The requirements of the jobs that this plan has left waiting for workers so far.
    pub left_waiting: Vec<&'s Requirements>,
    /// The number of jobs for which this plan has found or sought a reservation.
    tried: BTreeMap<Line<'s>, usize>,
    /// Whether a queued task could overtake a job with these requirements.
    passable: BTreeMap<&'s Requirements, bool>,
    /// The jobs that tasks in the way of a reservation may be waiting for.
    children: BTreeSet<u64>,
    /// The machines that pools can start, and their capacity for them.
    sizes: OnceCell<Vec<Size<'s>>>,
    capacity: OnceCell<PoolCapacity<'s>>,
    coming: OnceCell<Vec<ComingMachines<'s>>>,
    /// By job: the ordinals of the tasks that have a lease.
    leases: OnceCell<BTreeMap<u64, Vec<u32>>>,
    /// By job with a stored reservation: whether it lacks only a pool's machine.
    lacks_machine: RefCell<BTreeMap<u64, bool>>,
    credits: BTreeMap<&'s Bucket, Credit>,
    /// The plan continues a pass, whose first plan has chosen the workers.
    pub is_resumed: bool,
}

impl<'s> Planner<'s> {
    /// Loads the claims and the reservations whose jobs still wait.
    pub(super) fn take_up_reservations(&mut self) {
        let state = self.state;
        let budget = self.steps_left;

        self.take_up_claims();

        let mut all_stored = state.reservations().into_owned();
        all_stored.sort_by_cached_key(|stored| state.by_standing(stored.job_id));
        for stored in &all_stored {
            if let Some(reservation) = self.renew(stored)
                && self.grid_has_room_for(&reservation)
            {
                self.hold(reservation);
            }
        }

        // Every plan does this, so it must leave the budget for progress.
        self.steps_left = budget;
    }

    /// Applies the rule again to a stored reservation. `None` if the reservation ends.
    fn renew(&mut self, stored: &Reservation) -> Option<PlannedReservation<'s>> {
        let job = self.state.jobs.get(stored.job_id)?;
        let restarts = job.gang().is_some() && job.awaits_nodes();

        let (holder, stage) = if restarts {
            // The nodes of an attempt that is being stopped still count against the limits.
            let holder = self.contender(stored.job_id, &job.settings.requirements);
            (holder, Some(Stage::Restart))
        } else {
            let head = self.waiting_head(stored)?;
            let holder = self.contender(stored.job_id, head.requirements());
            (holder, self.stage(&holder))
        };

        let stage = stage?;
        let clock = self.clock(&holder, stored.since_ms);
        let (reach, choice) = if is_only_of_limits(stored)
            && let Some(choice) = self.parts_until_machine(&holder)
        {
            (stage, choice)
        } else if stage == Stage::Restart {
            (stage, self.stay(&holder, &clock, stored))
        } else if stage.is_limit() {
            self.await_limit(&holder, stage, &clock, stored)
        } else {
            let on_workers = self.choose_again(&holder, &clock, stored);
            let choice = on_workers.or_else(|| self.parts_until_machine(&holder))?;
            (stage, choice)
        };

        Some(PlannedReservation {
            reach,
            is_stored: true,
            matters: Cell::new(true),
            ..PlannedReservation::new(holder, stored.grown, clock, stage, choice)
        })
    }

    /// The reach and the room of a stored reservation whose job waits for a limit. Tasks that use its part of the limit
    /// meanwhile cost it nothing else, or the limit and the rest could be taken from it by turns for ever.
    fn await_limit(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        stored: &Reservation,
    ) -> (Stage, Choice) {
        let has_workers = !is_only_of_limits(stored);
        let ends = self.ends_within_limits(holder, clock);
        let reach = if !self.keeps_ages() {
            stage
        } else if has_workers {
            self.stage_before_lending(holder, 0, &ends)
        } else if self.has_workers_for(holder) {
            self.stage_before_lending(holder, clock.since_ms, &ends)
        } else {
            stage
        };
        let start = self.start_within_limits(holder, stage..=reach, clock, ends);

        if reach == Stage::Workers
            && has_workers
            && let Some(choice) = self.choose_again(holder, clock, stored)
        {
            return (reach, choice.after(start));
        }
        (reach, Choice::without_workers(start))
    }

    fn has_workers_for(&self, holder: &Contender) -> bool {
        let mut workers = self.workers.iter();
        workers.any(|worker| worker.is_reservable_for(holder.requirements))
    }

    /// The head for which a reservation was made, if it still has a task that this plan may grant.
    fn waiting_head(&self, stored: &Reservation) -> Option<Head<'s>> {
        let head = self.head_of(stored.job_id, stored.grown)?;
        if !self.is_open(head.bucket) || self.pending(&head) == 0 {
            return None;
        }
        Some(head)
    }

    /// The workers of a stored reservation in this plan: the same ones, or others on which the job starts sooner.
    fn choose_again(
        &mut self,
        holder: &Contender<'s>,
        clock: &Clock,
        stored: &Reservation,
    ) -> Option<Choice> {
        if let Some(choice) = self.keep_clearing(holder, clock, stored) {
            return Some(choice);
        }

        let must_stay =
            self.reserving.is_resumed || stored.sessions.iter().any(|id| self.is_reconnecting(*id));
        if must_stay {
            return Some(self.stay(holder, clock, stored));
        }

        let sites = self.sites_for(holder, Some(stored));
        self.choose(holder, clock, &sites, Some(stored))
            .or_else(|| self.interim_choice(holder, clock, stored))
    }

    /// Keeps the reservation of a job that has no workers to choose from, if that may soon change.
    fn interim_choice(
        &self,
        holder: &Contender,
        clock: &Clock,
        stored: &Reservation,
    ) -> Option<Choice> {
        if is_only_of_limits(stored) {
            // The job has waited for its part of a limit, and keeps it while its machine boots.
            let start = clock.end(clock.now_ms, NO_TIME_LIMIT);
            return self
                .pool_grows_for(holder)
                .then(|| Choice::without_workers(start));
        }

        // A silent worker may come back, so a multi-node job keeps the workers that it has gathered.
        if !holder.is_multi_node() || !stored.sessions.iter().any(|id| self.is_silent(*id)) {
            return None;
        }

        let mut choice = self.stay(holder, clock, stored);
        choice.start = Start::UNKNOWN;
        choice.awaits_tasks = true;
        Some(choice)
    }

    fn pool_grows_for(&self, holder: &Contender) -> bool {
        self.state
            .pool_that_grows_for(self.job(holder.job))
            .is_some()
    }

    fn is_silent(&self, session_id: u64) -> bool {
        let session = self.state.sessions.get(&session_id);
        session.is_some_and(|session| session.silent_since_ms.is_some())
    }

    /// Whether a worker in service is missing from this plan but not silent yet, as after a failover.
    pub(super) fn is_reconnecting(&self, id: u64) -> bool {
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

    /// Reserves capacity for a job that can't start, if its turn has come. Returns whether it now has an expected start.
    pub(super) fn reserve(&mut self, head: &Head<'s>) -> bool {
        if self.has_credit(head) {
            return false;
        }

        let holder = self.contender(head.job_id(), head.requirements());
        let new = match self.reservation_of(holder.job).cloned() {
            Some(own) => self.with_worker(&own),
            None => self.new_reservation(holder, head.grown, None),
        };
        if let Some(new) = new {
            self.release(holder.job);
            self.overtake(&new);
            self.hold(new);
        }
        self.clear_shared_limit(head);

        let reservation = self.reservation_of(holder.job);
        let has_expected_start = reservation.is_some_and(|own| own.choice.start.is_known());
        let is_unreserved_task = reservation.is_none() && !holder.is_multi_node();
        if (has_expected_start || is_unreserved_task) && self.stage(&holder) == Some(Stage::Workers)
        {
            self.reserving.left_waiting.push(holder.requirements);
        }
        has_expected_start
    }

    /// The reservation that a job without one may make in a site without workers, if machines must make way for it there.
    pub(super) fn reservation_behind_limit(
        &mut self,
        holder: Contender<'s>,
        site: SiteName<'s>,
    ) -> Option<Reservation> {
        let new = self.new_reservation(holder, None, Some(site))?;
        new.choice.is_behind_limit.then(|| new.to_stored())
    }

    /// The reservation for a job that has none yet. `None` if it needs none, may have none, or there is nothing to reserve.
    /// The `offered` site is used if the job has no other.
    fn new_reservation(
        &mut self,
        holder: Contender<'s>,
        grown: Option<u32>,
        offered: Option<SiteName<'s>>,
    ) -> Option<PlannedReservation<'s>> {
        // A job for which machines were started doesn't defer to the other jobs of its queue.
        let has_launch = holder.is_multi_node() && self.launch_site(holder.job).is_some();
        let earlier = if has_launch {
            Vec::new()
        } else {
            self.earlier_in_queue(&holder)
        };

        let may_have_workers = if has_launch {
            !self.grid_has_reserved_enough(&holder, Line::of_workers(&holder))
        } else {
            self.has_turn(&holder, Line::of_workers(&holder))
        };
        let may_have_parts = if holder.is_multi_node() {
            may_have_workers
        } else {
            self.is_limited(&holder) && self.has_turn(&holder, Line::of_parts(&holder))
        };
        if !may_have_workers && !may_have_parts {
            return None;
        }

        let stage = self.stage(&holder)?;
        let clock = self.clock(&holder, self.state.time_ms);
        let mut choice = None;
        if may_have_workers {
            choice = self.choose_workers(&holder, stage, &clock, &earlier, offered);
        }
        if may_have_parts && choice.is_none() {
            choice = self.choose_parts(&holder, stage, &clock, &earlier, offered);
        }
        let choice = choice?;

        // Pools act on the stored reservations, so the first job in line that depends on them doesn't wait for a contest.
        let depends_on_pools = holder.is_multi_node() || choice.limit_room.is_some();
        let is_first_in_line =
            depends_on_pools && stage == Stage::Workers && !self.is_wanted_by_waiting_job(&choice);
        Some(PlannedReservation {
            matters: Cell::new(has_launch || is_first_in_line),
            ..PlannedReservation::new(holder, grown, clock, stage, choice)
        })
    }

    /// Counts the turn of a job that has a reservation. Returns a better one if it has only parts, and may now have a worker.
    fn with_worker(&mut self, own: &PlannedReservation<'s>) -> Option<PlannedReservation<'s>> {
        let holder = &own.holder;
        if !own.has_only_parts() {
            self.count_try(Line::of_workers(holder));
            return None;
        }

        self.count_try(Line::of_parts(holder));
        if !self.has_workers_for(holder) {
            return None;
        }

        let stage = self.stage(holder)?;
        let choice = if stage.is_limit() && self.has_free_worker(holder) && self.has_lent_parts(own)
        {
            // This may be the machine that was started for the job.
            self.worker_until_parts(holder, stage, &own.clock, &[])?
        } else if self.has_turn(holder, Line::of_workers(holder)) {
            let earlier = self.earlier_in_queue(holder);
            self.choose_workers(holder, stage, &own.clock, &earlier, None)?
        } else {
            return None;
        };
        Some(own.moved_to(stage, choice)).filter(|moved| self.grid_has_room_for(moved))
    }

    /// The workers or places that a job reserves in its turn, if it could lose them or its part of the limits to other tasks.
    fn choose_workers(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        earlier: &[Rc<PlannedReservation>],
        offered: Option<SiteName<'s>>,
    ) -> Option<Choice> {
        if stage.is_limit() {
            if !self.needs_worker_until_parts(holder, stage) {
                return None;
            }

            let choice = self.worker_until_parts(holder, stage, clock, earlier)?;
            self.count_try(Line::of_workers(holder));
            return Some(choice);
        }

        let is_for_parts = !self.could_be_overtaken(holder);
        if is_for_parts && !self.needs_parts_until_worker(holder) {
            return None;
        }

        let sites = self.sites_to_reserve(holder, stage, earlier, offered)?;
        self.count_try(Line::of_workers(holder));
        let choice = self.choose(holder, clock, &sites, None)?;

        // The jobs that were left waiting need no reservation for that worker, and must not fall behind this one.
        let jumps_line = is_for_parts && self.is_wanted_by_waiting_job(&choice);
        (!jumps_line && is_worth_draining(&choice, clock, &sites, earlier)).then_some(choice)
    }

    /// The room of a job that reserves only its part of the limits, if other tasks could take that part.
    fn choose_parts(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        earlier: &[Rc<PlannedReservation>],
        offered: Option<SiteName<'s>>,
    ) -> Option<Choice> {
        let until_machine = self.parts_until_machine(holder);
        let has_prospect = until_machine.is_some() || stage.is_limit();
        if !has_prospect || !self.shares_limit(holder, stage) {
            return None;
        }

        if until_machine.is_none() {
            self.sites_to_reserve(holder, stage, earlier, offered)?;
        }
        self.count_try(Line::of_parts(holder));

        until_machine.or_else(|| {
            let ends = self.ends_within_limits(holder, clock);
            let start = self.start_within_limits(holder, stage..=stage, clock, ends);
            Some(Choice::without_workers(start))
        })
    }

    /// The reservations of workers by the jobs that come before this one in its queue.
    fn earlier_in_queue(&self, holder: &Contender) -> Vec<Rc<PlannedReservation<'s>>> {
        self.reserving
            .held
            .iter()
            .filter(|other| !other.has_only_parts() && other.holder.stands_before(holder))
            .cloned()
            .collect()
    }

    /// Whether other queued tasks could take the workers that a job waits for, bit by bit as they come free.
    fn could_be_overtaken(&mut self, holder: &Contender<'s>) -> bool {
        if holder.is_multi_node() {
            return true;
        }

        let requirements = holder.requirements;
        let passable = self.reserving.passable.entry(requirements);
        if *passable.or_insert_with(|| has_smaller_task(&self.state.indexes, requirements)) {
            return true;
        }

        // Any task, and even an idle machine, can keep the CPUs of a shared limit.
        !self.has_workers_for(holder) && self.site_behind_limit(holder).is_some()
    }

    /// The sites in which a job may reserve, or `None` if it is to reserve nothing. A job that waits for a limit needs no site
    /// if a pool will start a machine for it.
    fn sites_to_reserve(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        earlier: &[Rc<PlannedReservation>],
        offered: Option<SiteName<'s>>,
    ) -> Option<Vec<Site<'s>>> {
        let mut sites = self.sites_for(holder, None);
        if sites.is_empty() && stage < Stage::Workers && self.pool_grows_for(holder) {
            return Some(sites);
        }
        if sites.is_empty() {
            let offered = offered.map(|name| Site {
                name,
                workers: Vec::new(),
            });
            sites.extend(offered.or_else(|| self.site_behind_limit(holder)));
        }

        // A site in which an earlier job of the queue will start soon is left to that job.
        sites.retain(|site| {
            !earlier
                .iter()
                .any(|other| other.is_near() && other.choice.overlaps(site))
        });
        if sites.is_empty() {
            return None;
        }
        Some(sites)
    }

    /// Whether a job that this plan has left waiting could run on one of the chosen workers.
    fn is_wanted_by_waiting_job(&self, choice: &Choice) -> bool {
        choice.positions().any(|position| {
            let descriptor = self.workers[position].descriptor;
            let mut waiting = self.reserving.left_waiting.iter();
            waiting.any(|requirements| requirements.shape_on(descriptor).is_some())
        })
    }

    /// Releases what later jobs of the same queue have reserved on the workers of a new reservation, if its start is known.
    fn overtake(&mut self, new: &PlannedReservation<'s>) {
        if !new.choice.start.is_known() {
            return;
        }

        let later_jobs: Vec<u64> = new
            .choice
            .positions()
            .flat_map(|position| &self.workers[position].reserved)
            .map(|reserved| reserved.reservation.holder.job)
            .filter(|job| self.state.stands_before(new.holder.job, *job))
            .collect();
        for job in later_jobs {
            // A job that also waits for a pool keeps its parts and its age.
            let rest = self.reservation_of(job).and_then(|later| {
                let choice = self.parts_until_machine(&later.holder)?;
                Some(later.moved_to(later.stage, choice))
            });

            self.release(job);
            if let Some(rest) = rest.filter(|rest| self.grid_has_room_for(rest)) {
                self.hold(rest);
            }
            new.contest();
        }
    }

    /// Puts a reservation into effect for the rest of the plan.
    fn hold(&mut self, reservation: PlannedReservation<'s>) {
        let reservation = Rc::new(reservation);
        let choice = &reservation.choice;
        self.wake_at(choice.start.review_ms);

        for chosen in &choice.workers {
            let is_new = self.is_new_machine(&self.workers[chosen.position], &reservation);
            self.workers[chosen.position]
                .reserved
                .push(ReservedCapacity {
                    reservation: reservation.clone(),
                    shape: chosen.shape,
                    is_new,
                });
        }

        // A machine that has yet to join would take one of the pool's places that the job counts on.
        for position in self.expected() {
            let worker = &mut self.workers[position];
            if choice.keeps_places_of(&worker.descriptor.pool) {
                worker.reserved.push(ReservedCapacity {
                    reservation: reservation.clone(),
                    shape: worker.descriptor.capacity,
                    is_new: true,
                });
            }
        }

        self.reserving.held.push(reservation.clone());
        if choice.start.awaits_parent {
            self.find_children(&reservation);
        }
    }

    /// Ends a job's reservation, if it has one.
    pub(super) fn release(&mut self, job: u64) {
        let expected = self.expected();
        let released = self
            .reserving
            .held
            .extract_if(.., |held| held.holder.job == job);
        for reservation in released {
            for position in reservation.choice.positions().chain(expected.clone()) {
                let worker = &mut self.workers[position];
                worker
                    .reserved
                    .retain(|reserved| reserved.reservation.holder.job != job);
            }
        }
    }

    /// Ends the reservation of a job that was granted tasks, unless its next task still waits for the reserved worker.
    pub(super) fn note_start(&mut self, head: &Head<'s>, allotments: &[Allotment]) {
        let Some(reservation) = self.reservation_of(head.job_id()) else {
            return;
        };
        // The reservation is for another task of the job, or the start is only supposed.
        if reservation.grown != head.grown || self.has_credit(head) {
            return;
        }

        let is_used = reservation.choice.positions().all(|position| {
            allotments
                .iter()
                .any(|allotment| allotment.worker == position)
        });
        let still_waits = !is_used
            && self.pending(head) > 0
            && self.stage(&reservation.holder) == Some(Stage::Workers);
        if !still_waits {
            self.release(head.job_id());
        }
    }

    /// The first log time at which a reservation is old enough for a task that it has kept out.
    pub(super) fn next_lending_ms(&self) -> Option<u64> {
        let times = self.reserving.held.iter().map(|held| held.lends_ms.get());
        times.fold(None, earliest)
    }

    /// The commands that bring the stored reservations up to date.
    pub(super) fn reservation_changes(&self) -> Vec<Command> {
        let mut kept = Vec::new();
        let mut added = Vec::new();
        let mut backdated = Vec::new();

        // The newest come first, because storing a reservation makes older ones matter.
        for reservation in self.reserving.held.iter().rev() {
            if !reservation.matters.get() {
                continue;
            }
            self.contest_older(reservation);

            if reservation.is_stored {
                kept.push(reservation.to_stored());
            } else {
                added.push(reservation.to_stored());
                backdated.extend(self.backdated(reservation));
            }
        }

        kept.reverse();
        added.reverse();
        let mut commands = self.state.commands_for(kept, added);

        // An added reservation gets the time of its entry, so an earlier time takes a second one.
        if !backdated.is_empty() {
            commands.push(Command::ChangeReservations(ChangeReservations {
                moved: backdated,
                ..ChangeReservations::default()
            }));
        }
        commands
    }

    /// Has the older reservations on the same workers stored too, or they would lose their precedence.
    fn contest_older(&self, reservation: &Rc<PlannedReservation<'s>>) {
        for position in reservation.choice.positions() {
            for other in &self.workers[position].reserved {
                if Rc::ptr_eq(&other.reservation, reservation) {
                    break;
                }
                other.reservation.contest();
            }
        }
    }
}

fn is_only_of_limits(stored: &Reservation) -> bool {
    stored.sessions.is_empty() && stored.pool.is_empty()
}

/// Whether some queued task needs less than every alternative of these requirements, in at least one resource. Otherwise the
/// first capacity that comes free for any task is large enough.
fn has_smaller_task(indexes: &Indexes, requirements: &Requirements) -> bool {
    let buckets = indexes.ready.keys().chain(indexes.grown.keys());
    let mut queued_shapes = buckets.flat_map(|bucket| &bucket.requirements.shapes);
    queued_shapes.any(|queued| !requirements.shapes.iter().any(|shape| shape.fits(queued)))
}

/// Beside one of the `earlier` reservations whose start is known, only a near start is worth draining more of a site.
fn is_worth_draining(
    choice: &Choice,
    clock: &Clock,
    sites: &[Site],
    earlier: &[Rc<PlannedReservation>],
) -> bool {
    let Some(site) = sites.iter().find(|site| choice.overlaps(site)) else {
        return true;
    };

    let mut earlier = earlier.iter();
    clock.is_near(&choice.start)
        || !earlier.any(|other| other.choice.start.is_known() && other.choice.overlaps(site))
}
