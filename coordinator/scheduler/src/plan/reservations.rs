//! Reservations in a plan. A job that can't start in its turn reserves what it waits for: a part of a limit (module
//! `allowance`), or workers and places in a pool (module `choice`), for which other machines may have to stop (module
//! `shared_limit`). Every plan estimates its start anew (module `start`), and decides who may use the room meanwhile (module `access`).
//! Module `overtaken` has the jobs for which a limit and a worker are never free together.
//!
//! A new reservation binds only the jobs that its plan serves later. It enters the log once one of them wants the room, and
//! from then on binds them whatever their fair share.

mod access;
mod allowance;
mod candidate;
mod choice;
mod overtaken;
mod shared_limit;
mod start;

use std::{
    cell::{Cell, OnceCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use proto::internal::{Reservation, command::Command};

pub(crate) use self::access::{Barrier, Barriers};
pub(super) use self::access::{Contender, ReservationScope};
use self::{
    allowance::Stage,
    choice::Choice,
    start::{Clock, NO_TIME_LIMIT, Start},
};
pub(super) use self::{
    allowance::UNLIMITED,
    shared_limit::{BlockedSite, LimitRoom, Obstacle},
};
use super::{
    Planner,
    gangs::{Site, SiteName},
    grants::Allotment,
    lanes::Head,
    worker::ReservedCapacity,
};
use crate::{
    limits,
    resources::{
        pools::{PoolCapacity, Size},
        requirements::Requirements,
    },
    state::indexes::Indexes,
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
    /// The reservation was made so that a pool can grow for the job, and keeps the limits only for a short time.
    is_for_pool: bool,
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
        if requirements.time_limit_ms == NO_TIME_LIMIT {
            return !self.is_near();
        }

        let end_ms = self.clock.now_ms.saturating_add(requirements.time_limit_ms);
        end_ms <= self.choice.start.backfill_ms
    }

    /// Whether the reservation was made so that a pool can grow, and has no worker yet.
    fn awaits_pool(&self) -> bool {
        self.is_for_pool && self.choice.sessions.is_empty()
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
            is_for_pool: self.is_for_pool,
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
    /// By queue: the jobs for which this plan has found or sought a reservation.
    tried: BTreeMap<&'s str, usize>,
    /// Whether a queued task could overtake a job with these requirements.
    passable: BTreeMap<&'s Requirements, bool>,
    /// The jobs that tasks in the way of a reservation may be waiting for.
    children: BTreeSet<u64>,
    /// The machines that pools can start, and their capacity for them.
    sizes: OnceCell<Vec<Size<'s>>>,
    capacity: OnceCell<PoolCapacity<'s>>,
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
        for stored in all_stored.iter().take(limits::RESERVATIONS) {
            if let Some(reservation) = self.renew(stored) {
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

        let clock = self.clock(&holder, stored.since_ms);
        let (reach, choice) = match stage {
            Some(Stage::Restart) => (Stage::Restart, self.stay(&holder, &clock, stored)),
            Some(limit @ (Stage::Quota | Stage::Queue | Stage::Licenses)) => {
                self.await_limit(&holder, limit, &clock, stored)
            }
            Some(Stage::Workers) => (Stage::Workers, self.choose_again(&holder, &clock, stored)?),
            None => (Stage::Workers, self.outlast_try(&holder, &clock, stored)?),
        };

        Some(PlannedReservation {
            holder,
            choice,
            grown: stored.grown,
            clock,
            stage: stage.unwrap_or(reach),
            reach,
            is_for_pool: stored.is_for_pool,
            is_stored: true,
            matters: Cell::new(true),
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
        if self.is_between_tries(holder, clock, stored) {
            return (stage, Choice::without_workers(Start::UNKNOWN));
        }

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
        if must_stay && !(stored.is_for_pool && is_only_of_limits(stored)) {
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
            if stored.is_for_pool {
                return self.limits_until_boot(holder, clock);
            }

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
        let holder = self.contender(head.job_id(), head.requirements());
        if self.reservation_of(holder.job).is_some() {
            self.count_try(&holder);
        } else if let Some(new) = self.new_reservation(holder, head.grown, None) {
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
        let is_queue_at_limit = !has_launch && self.queue_has_reserved_enough(&holder, &earlier);
        if is_queue_at_limit || self.grid_has_reserved_enough(&holder) {
            return None;
        }

        let stage = self.stage(&holder)?;
        let clock = self.clock(&holder, self.state.time_ms);
        let first = self.choose_first(&holder, stage, &clock, &earlier, offered);
        let is_overtaken = first.is_none();
        let choice =
            first.or_else(|| self.choose_if_overtaken(&holder, stage, &clock, &earlier))?;
        let reach = if is_overtaken { Stage::Workers } else { stage };

        // Pools act on the stored reservations, so the first job in line that depends on them doesn't wait for a contest.
        let depends_on_pools = holder.is_multi_node() || choice.limit_room.is_some();
        let is_first_in_line =
            depends_on_pools && stage == Stage::Workers && !self.is_wanted_by_waiting_job(&choice);
        Some(PlannedReservation {
            holder,
            choice,
            grown,
            clock,
            stage,
            reach,
            is_for_pool: is_overtaken && stage == Stage::Workers,
            is_stored: false,
            matters: Cell::new(has_launch || is_first_in_line),
        })
    }

    /// The room of a new reservation, for a job whose room other tasks could take bit by bit.
    fn choose_first(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        earlier: &[Rc<PlannedReservation>],
        offered: Option<SiteName<'s>>,
    ) -> Option<Choice> {
        if !self.could_be_overtaken(holder, stage) {
            return None;
        }

        let sites = self.sites_to_reserve(holder, stage, earlier, offered)?;
        self.count_try(holder);

        let choice = if stage == Stage::Workers {
            self.choose(holder, clock, &sites, None)?
        } else {
            let ends = self.ends_within_limits(holder, clock);
            Choice::without_workers(self.start_within_limits(holder, stage..=stage, clock, ends))
        };

        // Beside an earlier job of the queue whose start is known, only a near start is worth draining more workers.
        if !clock.is_near(&choice.start) && shares_site_with_known_start(&choice, &sites, earlier) {
            return None;
        }
        Some(choice)
    }

    /// The reservations of the jobs that come before this one in its queue.
    fn earlier_in_queue(&self, holder: &Contender) -> Vec<Rc<PlannedReservation<'s>>> {
        self.reserving
            .held
            .iter()
            .filter(|other| self.state.stands_before(other.holder.job, holder.job))
            .cloned()
            .collect()
    }

    /// Whether a job's queue has as many `earlier` reservations, or as many tries in this plan, as it may.
    fn queue_has_reserved_enough(
        &self,
        holder: &Contender,
        earlier: &[Rc<PlannedReservation>],
    ) -> bool {
        let tried = self
            .reserving
            .tried
            .get(holder.queue())
            .copied()
            .unwrap_or_default();
        tried.max(earlier.len()) >= limits::RESERVATIONS_OF_A_QUEUE
    }

    /// Whether jobs of at least this one's standing have all the reservations that there may be.
    fn grid_has_reserved_enough(&self, holder: &Contender) -> bool {
        let reservations = self.reserving.held.iter();
        let ahead = reservations.filter(|other| other.holder.standing >= holder.standing);
        ahead.count() >= limits::RESERVATIONS
    }

    /// Whether other queued tasks could take what a job waits for, bit by bit as it comes free.
    fn could_be_overtaken(&mut self, holder: &Contender<'s>, stage: Stage) -> bool {
        if stage != Stage::Workers {
            return self.shares_limit(holder, stage);
        }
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

    fn count_try(&mut self, holder: &Contender<'s>) {
        *self.reserving.tried.entry(holder.queue()).or_default() += 1;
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
            self.release(job);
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
        // The reservation is for another task of the job.
        if reservation.grown != head.grown {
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

    /// The commands that bring the stored reservations up to date.
    pub(super) fn reservation_changes(&self) -> Vec<Command> {
        let mut kept = Vec::new();
        let mut added = Vec::new();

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
            }
        }

        kept.reverse();
        added.reverse();
        self.state.commands_for(kept, added)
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

/// Whether the site of a choice already has one of the `earlier` reservations, with a known start.
fn shares_site_with_known_start(
    choice: &Choice,
    sites: &[Site],
    earlier: &[Rc<PlannedReservation>],
) -> bool {
    let Some(site) = sites.iter().find(|site| choice.overlaps(site)) else {
        return false;
    };
    earlier
        .iter()
        .any(|other| other.choice.start.is_known() && other.choice.overlaps(site))
}
