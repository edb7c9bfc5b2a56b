//! Jobs that need particular workers, while later jobs keep their quota, queue limit or license full on others. The limit and
//! a worker are then never free together, so such a job keeps whichever it gets first.

use std::rc::Rc;

use proto::internal::Reservation;

use super::{Choice, Clock, Contender, PlannedReservation, Stage, Start};
use crate::{Feature, plan::Planner, state::indexes::Bucket};

/// A job keeps its part of the limits for this many boot times of its pool.
const BOOTS_PER_TRY: u64 = 3;
/// The shortest time for which it does.
const MIN_TRY_MS: u64 = 60_000;
/// It tries again only after this many times as long, since the pool may never deliver.
const TRIES_APART: u64 = 4;

impl<'s> Planner<'s> {
    /// The room of a new reservation for such a job: a worker that is free, or its part of the limits while a pool starts one.
    pub(super) fn choose_if_overtaken(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        earlier: &[Rc<PlannedReservation>],
    ) -> Option<Choice> {
        if !self.keeps_ages() || holder.is_multi_node() {
            return None;
        }
        if stage.is_limit() {
            return self.worker_until_limit(holder, stage, clock, earlier);
        }

        if !self.needs_limits_for_pool(holder) {
            return None;
        }
        let choice = self.limits_until_boot(holder, clock)?;
        self.count_try(holder);
        Some(choice)
    }

    /// A worker that is free in a job's turn, if later jobs have the job's part of the limit of a stage.
    fn worker_until_limit(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        earlier: &[Rc<PlannedReservation>],
    ) -> Option<Choice> {
        // The part that comes free next is enough for one job only.
        let is_next = !self.reserving.held.iter().any(|other| {
            other.stage == stage
                && stage.is_shared(holder, self.job(other.holder.job))
                && !self.outranks(holder, &other.holder)
        });
        let own_tasks = u64::from(self.job(holder.job).counts.active());
        let fills_queue = own_tasks >= self.load_of(holder.queue()).running;
        if !is_next || (fills_queue && stage != Stage::Licenses) {
            return None;
        }

        let mut workers = self.workers.iter();
        if workers.all(|worker| holder.requirements.unmet(worker.descriptor).is_none()) {
            return None;
        }

        let mut workers = self.workers.iter();
        let has_free_worker = workers.any(|worker| {
            let mut shapes = holder.requirements.shapes.iter();
            worker.is_reservable_for(holder.requirements)
                && shapes.any(|shape| self.has_capacity(holder, worker, shape))
        });
        if !has_free_worker || !self.is_overtaken(holder, stage) {
            return None;
        }

        let sites = self.sites_to_reserve(holder, stage, earlier, None)?;
        self.count_try(holder);
        let ends = self.ends_within_limits(holder, clock);
        if self.stage_before_lending(holder, 0, &ends) != Stage::Workers {
            return None;
        }

        let chosen = self.choose(holder, clock, &sites, None)?;
        let start = self.start_within_limits(holder, stage..=Stage::Workers, clock, ends);
        Some(chosen.after(start))
    }

    /// Whether a later job waits for the limit of a stage too, and could use it on workers that exclude the holder.
    fn is_overtaken(&mut self, holder: &Contender, stage: Stage) -> bool {
        let own = holder.requirements;
        let ready = &self.state.indexes.ready;
        self.spend_steps_on_buckets();

        for (bucket, line) in ready {
            let rival = &*bucket.requirements;
            if rival.queue == own.queue && rival.constraints == own.constraints {
                continue;
            }
            let Some(turn @ (_, job_id)) = line.get_min() else {
                continue;
            };

            let job = self.job(job_id);
            let is_later = || {
                if rival.queue == own.queue {
                    holder.turn < turn
                } else {
                    self.is_queue_served_before(&own.queue, &rival.queue)
                }
            };
            if !stage.is_shared(holder, job) || !is_later() {
                continue;
            }

            self.spend_steps(self.workers.len());
            if self.has_other_workers(holder, bucket) {
                return true;
            }
        }
        false
    }

    /// Whether a bucket's tasks can run on a worker whose labels or queues exclude a job.
    fn has_other_workers(&self, job: &Contender, bucket: &Bucket) -> bool {
        self.workers.iter().any(|worker| {
            job.requirements.unmet(worker.descriptor).is_some()
                && bucket.requirements.shape_on(worker.descriptor).is_some()
        })
    }

    /// Whether a job without workers is to keep its part of the limits, since a pool grows only for a job that they allow.
    fn needs_limits_for_pool(&mut self, holder: &Contender) -> bool {
        // Several such jobs could keep a limit idle by turns.
        let is_first = !self.reserving.held.iter().any(|other| {
            let job = self.job(other.holder.job);
            other.awaits_pool()
                && (Stage::Queue.is_shared(holder, job) || Stage::Licenses.is_shared(holder, job))
        });

        is_first
            && self.state.has(Feature::LimitsForPools)
            && self.is_limited(holder)
            && !self.has_workers_for(holder)
            && self.shares_limit(holder, Stage::Workers)
            && self.pool_grows_for(holder)
    }

    /// The room of a job that has its part of the limits and no workers; `None` once its next try is due.
    pub(super) fn limits_until_boot(&self, holder: &Contender, clock: &Clock) -> Option<Choice> {
        // A pool can't grow while it replaces a machine that never joined. That must not bring the next try forward.
        let growing = self.state.pool_that_grows_for(self.job(holder.job));
        let boot_ms = match growing {
            Some((_, boot_ms)) => boot_ms,
            None => self.state.pools.values().map(|pool| pool.boot_ms).max()?,
        };

        let try_ms = boot_ms.saturating_mul(BOOTS_PER_TRY).max(MIN_TRY_MS);
        let end_ms = clock.since_ms.saturating_add(try_ms);
        let next_ms = clock
            .since_ms
            .saturating_add(try_ms.saturating_mul(TRIES_APART));
        let start = if growing.is_some() && clock.now_ms < end_ms {
            Start {
                review_ms: Some(end_ms),
                ..Start::after_boot(clock.now_ms, end_ms - clock.now_ms)
            }
        } else if clock.now_ms < next_ms {
            Start::UNKNOWN
        } else {
            // The next try is a new reservation.
            return None;
        };
        Some(Choice::without_workers(start))
    }

    /// Whether a job has waited in vain for its pool, and lends its part of the limits until its next try.
    pub(super) fn is_between_tries(
        &self,
        holder: &Contender,
        clock: &Clock,
        stored: &Reservation,
    ) -> bool {
        if !stored.is_for_pool || self.has_workers_for(holder) {
            return false;
        }

        let choice = self.limits_until_boot(holder, clock);
        choice.is_some_and(|choice| !choice.start.is_known())
    }

    /// The room of a stored reservation whose part of the limits another job keeps for a try; `None` if none does.
    /// Each try could otherwise begin just as the job has gathered its part, and hand that part to smaller tasks.
    pub(super) fn outlast_try(
        &mut self,
        holder: &Contender<'s>,
        clock: &Clock,
        stored: &Reservation,
    ) -> Option<Choice> {
        let shapes = holder.requirements.shapes.iter();
        let mut blockers = shapes.filter_map(|shape| self.allowance_of(holder, shape).blocked_by);
        let start = blockers.find(|other| other.awaits_pool())?.choice.start;

        Some(self.choose_again(holder, clock, stored)?.after(start))
    }

    /// Before rules 9, a stored reservation has neither an age nor a part of the limits of its own.
    pub(super) fn keeps_ages(&self) -> bool {
        self.state.has(Feature::Reservations)
    }
}
