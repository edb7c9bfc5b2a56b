//! Lending by age. A job with scarce workers reserves a part of its limits for each task that could get a worker, and lends
//! these parts only once it has waited long for them. A short wait then loses no part, and a long one leaves none idle.

use proto::v1::ParentTask;

use super::{Contender, PlannedReservation, Stage, access::CHILDREN, start::NO_TIME_LIMIT};
use crate::{
    Feature,
    job::Job,
    plan::{Planner, earliest, machines::UNKNOWN_MS},
    sharing::reservations::CHILD_WAIT_MS,
    state::indexes::{QueuePosition, turn_of},
};

/// A job waits for this many times a task's expected run time before it lends a part to that task.
const WAIT_PER_RUN: u64 = 2;
/// The most jobs with equal requirements whose tasks one reservation counts.
const MAX_JOBS: usize = 256;
/// The most tasks for which one reservation keeps parts.
const MAX_TASKS: u64 = 65_536;

/// The parts of the limits that a reservation keeps by its age.
#[derive(Debug)]
pub(super) struct Parts {
    /// The holder and the equal jobs behind it, as far as their tasks could get a worker.
    line: Vec<WaitingTasks>,
    /// The number of tasks that all limits allow now.
    pub allowed: u64,
    /// The last limit of which the task after those has its part.
    pub next_stage: Stage,
    /// The log time from which the age counts.
    since_ms: u64,
    pub awaits_pool: bool,
    /// A task like the holder's runs, whose end frees a part for the next one.
    pub has_turnover: bool,
}

#[derive(Debug, Clone, Copy)]
struct WaitingTasks {
    turn: QueuePosition,
    count: u64,
}

impl Parts {
    /// The number of tasks that come before a job, and at least one.
    pub fn tasks_before(&self, holder: &Contender, job: &Contender) -> u64 {
        let in_queue = job.queue() == holder.queue();
        let before = self
            .line
            .iter()
            .take_while(|tasks| !in_queue || tasks.turn < job.turn);
        before.map(|tasks| tasks.count).sum::<u64>().max(1)
    }
}

impl<'s> Planner<'s> {
    /// Before rules 9, a stored reservation has neither an age nor a part of the limits of its own.
    pub(super) fn keeps_ages(&self) -> bool {
        self.state.has(Feature::Reservations)
    }

    /// Whether a job is of the kind that lends by age if its workers are scarce.
    pub(super) fn follows_age(&self, holder: &Contender) -> bool {
        self.keeps_ages() && !holder.is_multi_node()
    }

    /// `None` if a reservation lends its one part like any other room.
    pub(super) fn parts_of<'r>(&self, reservation: &'r PlannedReservation) -> Option<&'r Parts> {
        let parts = reservation
            .parts
            .get_or_init(|| self.find_parts(reservation))
            .as_ref()?;
        (parts.awaits_pool || !self.is_behind_earlier_job(reservation)).then_some(parts)
    }

    fn find_parts(&self, reservation: &PlannedReservation) -> Option<Parts> {
        let holder = &reservation.holder;
        if !self.follows_age(holder) || !self.is_limited(holder) {
            return None;
        }

        let prospect = self.pool_prospect(holder.requirements).unwrap_or_default();
        let awaits_pool = prospect.tasks > 0;
        if !awaits_pool && !self.awaits_particular_worker(holder) {
            return None;
        }

        let free_slots = self.free_slots(holder).fold(0, u64::saturating_add);
        let lacks_only_limit = free_slots > 0 && reservation.reach < Stage::Workers;
        if lacks_only_limit {
            return None;
        }

        let (allowed, stage_of_next) = self.allowed_and_next_stage(holder);
        let slots = free_slots.saturating_add(prospect.tasks);

        let shortage_ms = self.shortage_began_ms(reservation).unwrap_or(u64::MAX);
        let began_ms = self.wait_began_ms(reservation).min(shortage_ms);

        // A pool that delivers makes a job young again, so that its next machines get their parts too.
        let grown_ms = began_ms.max(prospect.delivered_ms);
        Some(Parts {
            line: self.line_of(reservation, slots.clamp(1, MAX_TASKS)),
            allowed,
            next_stage: if allowed == 0 {
                reservation.reach
            } else {
                stage_of_next
            },
            since_ms: reservation.clock.since_ms.min(grown_ms),
            awaits_pool,
            has_turnover: self.running_equals(holder).next().is_some(),
        })
    }

    /// The log time since which a job has waited for more workers. Each start ends its reservation, so a job that keeps one
    /// worker busy beside a pool that never delivers would otherwise stay young for ever.
    pub(super) fn wait_began_ms(&self, reservation: &PlannedReservation) -> u64 {
        let since_ms = reservation.clock.since_ms;
        let holder = &reservation.holder;

        // The first task of a job that has just been released, or the task of a later job, says nothing about its wait.
        let job = self.job(holder.job);
        let mut equals = self.running_equals(holder);
        let began_wall_ms = match job.started_ms.get() {
            Some(started_ms) if equals.next().is_some() => started_ms,
            None if equals.any(|turn| turn < holder.turn) => self.ready_wall_ms(job),
            _ => return since_ms,
        };

        let waited_ms = self.state.wall_ms.saturating_sub(began_wall_ms).max(0) as u64;
        since_ms.min(self.state.time_ms.saturating_sub(waited_ms))
    }

    /// The wall clock at a job's submit, or at the end of its last dependency.
    fn ready_wall_ms(&self, job: &Job) -> i64 {
        let edges = job.after().iter();
        let ends_ms = edges.filter_map(|edge| self.state.jobs.get(edge.job)?.ended_ms.get());
        ends_ms.fold(job.created_ms, i64::max)
    }

    /// The turns of the jobs with the holder's owner and requirements that run a task or get one in this plan.
    fn running_equals(&self, holder: &Contender) -> impl Iterator<Item = QueuePosition> {
        let planned = self
            .job_grants
            .keys()
            .filter(|id| self.has_placed_tasks(**id));
        let running = self.leases_by_job().keys().chain(planned);

        running.filter_map(|id| {
            let settings = &self.job(*id).settings;
            let is_equal =
                *settings.owner == *holder.owner && *settings.requirements == *holder.requirements;
            is_equal.then(|| turn_of(settings, *id))
        })
    }

    /// The first waiting tasks of a reservation's bucket, from its job up to the next job that has a reservation.
    fn line_of(&self, reservation: &PlannedReservation, most_tasks: u64) -> Vec<WaitingTasks> {
        let first = self.head_of(reservation.holder.job, reservation.grown);
        let heads = std::iter::successors(first, |head| head.successor(self.state));

        let mut line = Vec::new();
        let mut left = most_tasks;
        for head in heads.take(MAX_JOBS) {
            let job_id = head.job_id();
            if job_id != reservation.holder.job && self.reservation_of(job_id).is_some() {
                break;
            }

            let count = u64::from(self.pending(&head)).min(left);
            line.push(WaitingTasks {
                turn: head.turn,
                count,
            });

            left -= count;
            if left == 0 {
                break;
            }
        }
        line
    }

    /// Whether an earlier job of the queue has reserved a worker that the holder needs, and may go on taking it for days.
    fn is_behind_earlier_job(&self, reservation: &PlannedReservation) -> bool {
        let holder = &reservation.holder;
        self.reserving.held.iter().any(|other| {
            let mut workers = other.choice.positions().map(|at| &self.workers[at]);
            other.holder.stands_before(holder)
                && workers.any(|worker| worker.is_reservable_for(holder.requirements))
        })
    }

    /// The log time until which a reservation keeps its parts from a job; `None` if its age doesn't stand in the way.
    pub(super) fn kept_until_ms(
        &self,
        job: &Contender,
        reservation: &PlannedReservation,
        parts: &Parts,
    ) -> Option<u64> {
        let aged_ms = self.young_until_ms(job, reservation, parts)?;
        let awaited_ms = self.awaited_from_ms(job, &reservation.holder);
        earliest(Some(aged_ms), awaited_ms).filter(|until_ms| self.state.time_ms < *until_ms)
    }

    /// Like [`Self::kept_until_ms`], for a job that no task waits for.
    pub(super) fn young_until_ms(
        &self,
        job: &Contender,
        reservation: &PlannedReservation,
        parts: &Parts,
    ) -> Option<u64> {
        let limit_ms = job.requirements.time_limit_ms;
        let is_short = limit_ms != NO_TIME_LIMIT && limit_ms <= short_ms(reservation, parts);
        if is_short && reservation.backfills(job.requirements) {
            return None;
        }

        let wait_ms = self
            .expected_run_ms(job)
            .saturating_mul(WAIT_PER_RUN)
            .max(reservation.clock.patience_ms);
        let aged_ms = parts.since_ms.saturating_add(wait_ms);
        (self.state.time_ms < aged_ms).then_some(aged_ms)
    }

    /// The longest time limit with which the age of a reservation keeps no task out.
    pub(super) fn longest_borrower_ms(&self, reservation: &PlannedReservation) -> u64 {
        let Some(parts) = self.parts_of(reservation) else {
            return u64::MAX;
        };

        let age_ms = self.state.time_ms.saturating_sub(parts.since_ms);
        let by_age_ms = if age_ms < reservation.clock.patience_ms {
            0
        } else {
            age_ms / WAIT_PER_RUN
        };
        by_age_ms.max(short_ms(reservation, parts))
    }

    /// The mean of a job's tasks, or else its time limit, or else a guess.
    fn expected_run_ms(&self, job: &Contender) -> u64 {
        let runs = self.state.jobs.get(job.job).map(|job| job.runs);
        let mean_ms = runs.and_then(|runs| runs.run_ms.checked_div(runs.ends.into()));
        let limit_ms = Some(job.requirements.time_limit_ms).filter(|ms| *ms != NO_TIME_LIMIT);

        earliest(mean_ms, limit_ms).unwrap_or(UNKNOWN_MS)
    }

    /// The log time from which a running task may be stuck until a job starts. It isn't while any job that it has submitted
    /// runs. Jobs that one task has submitted keep their order.
    pub(super) fn awaited_from_ms(&self, job: &Contender, holder: &Contender) -> Option<u64> {
        let state = self.state;
        if state.indexes.children.is_empty() {
            return None;
        }

        let parent = self.parent_of(job)?;
        let (parent_job, lease) = state.running_parent(&parent)?;
        if lease.has_exited || self.parent_of(holder) == Some(parent) {
            return None;
        }

        let ordinal = proto::ranges::ordinal_of(parent_job.ranges(), parent.index)?;
        let mut siblings = state
            .children_of_task(parent.job_id, ordinal)
            .take(CHILDREN);
        if self.runs_task(job.job) || siblings.any(|id| self.runs_task(id)) {
            return None;
        }

        let age_ms = state.wall_ms.abs_diff(self.job(job.job).created_ms);
        Some(state.time_ms + CHILD_WAIT_MS.saturating_sub(age_ms))
    }

    fn parent_of(&self, job: &Contender) -> Option<ParentTask> {
        proto::parent::of(self.state.jobs.get(job.job)?.text.spec())
    }
}

/// The longest time limit that is backfilled at any age. A pool may deliver at any moment, so it leaves no known start.
fn short_ms(reservation: &PlannedReservation, parts: &Parts) -> u64 {
    if parts.awaits_pool || !reservation.choice.start.is_known() {
        return 0;
    }
    reservation.clock.patience_ms
}
