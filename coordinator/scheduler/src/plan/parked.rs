//! Parked tasks: staged tasks that are granted ahead, so that their worker prepares them while others run.
//!
//! A parked task may wait for hours, and starts without the planner's word. It therefore stays only while the planner
//! would give it the next free slot of its worker anyway. The same conditions decide on its grant and on its recall, so
//! that the two don't take turns. A recall is not in the log: the worker returns the task, unless it has begun.

use std::{cell::OnceCell, collections::BTreeMap};

use proto::v1::AttemptKey;

use super::{Cursor, Planner, Worker, grants::Allotment, lanes::Head};
use crate::{
    Feature, State,
    job::{Job, Lease},
    limits,
    resources::session::Session,
};

/// With more jobs than this waiting before a job, every worker is taken to be wanted by one of them.
const MAX_RIVALS: usize = 64;
/// The most tasks that are parked for a slot. A job may seem short only because its first tasks were reused.
const MAX_TASKS_PER_SLOT: f64 = 16.0;
/// A task isn't moved to an idle worker before it has been parked for this long. Most short tasks start by then.
const MIN_STAY_MS: u64 = 1_000;

/// A request to a worker to return a parked task.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Recall {
    /// The session that holds the attempt.
    pub session: u64,
    /// The attempt.
    pub key: AttemptKey,
}

/// The leases that staged jobs hold ahead, at the beginning of a plan.
#[derive(Debug, Default)]
pub(super) struct Parking<'s> {
    by_job: BTreeMap<u64, Vec<Holder<'s>>>,
    by_queue: BTreeMap<&'s str, u64>,
    /// The sessions that hold any, in ascending order.
    sessions: Vec<u64>,
    /// The first job of each bucket that still waits for workers.
    waiting: OnceCell<Vec<Head<'s>>>,
}

/// A session that holds leases of a staged job ahead.
#[derive(Debug)]
struct Holder<'s> {
    session_id: u64,
    session: &'s Session,
    leases: u64,
}

/// The conditions under which a job's tasks may be parked, apart from those of a worker.
struct Terms<'s> {
    job_id: u64,
    job: &'s Job,
    /// The waiting jobs that may be served before this one.
    rivals: Vec<Head<'s>>,
    /// The further tasks that limits and quotas would allow if the queue's parked tasks were all running.
    spare_tasks: u64,
    /// Whether the job loses turns on other workers, or evictions, while it has no queued task.
    needs_queued_task: bool,
    /// The boot time of a pool that could grow for the job. No task is parked for longer than that.
    max_wait_ms: Option<u64>,
}

/// A lease that is held ahead, and whose task is not known to have started.
struct WaitingLease<'s> {
    key: AttemptKey,
    lease: &'s Lease,
}

impl Parking<'_> {
    pub fn is_on(&self, session: u64) -> bool {
        self.sessions.binary_search(&session).is_ok()
    }

    fn leases_of(&self, job_id: u64) -> u64 {
        let holders = self.by_job.get(&job_id).into_iter().flatten();
        holders.map(|holder| holder.leases).sum()
    }
}

impl State {
    /// Whether a session holds a lease ahead, which may have to be recalled although nothing is queued.
    pub(super) fn may_have_parked_tasks(&self) -> bool {
        let mut queues = self.queues.iter();
        self.has(Feature::Parking) && queues.any(|(_, queue)| queue.load.ahead > 0)
    }

    /// Whether a parked task has taken the capacity that was claimed on a session: no victim is left to free more. That
    /// happens when a victim exits just before its worker hears of the eviction.
    pub(super) fn has_parked_task_overtaken_claims(&self, session_id: u64) -> bool {
        let Some(session) = self.sessions.get(&session_id) else {
            return false;
        };

        let free = session.free();
        let is_unmet = session.claims.iter().all(|claim| !claim.shape.fits(&free));
        let mut leases = self.leases_on(session);
        is_unmet
            && leases.all(|(.., lease)| lease.kill.is_none())
            && jobs_on(session).any(|job_id| self.parks(job_id))
    }
}

impl<'s> Planner<'s> {
    /// Finds the leases that staged jobs hold ahead.
    pub(super) fn survey_parking(&self) -> Parking<'s> {
        let state = self.state;
        let mut parking = Parking::default();
        if !state.may_have_parked_tasks() {
            return parking;
        }

        let mut known = BTreeMap::new();
        let mut parks = |job_id: u64| *known.entry(job_id).or_insert_with(|| state.parks(job_id));

        for (&session_id, session) in &state.sessions {
            let ahead = &session.holds.ahead;
            let Some([oldest_job, newest_job]) = outer_jobs_ahead(session) else {
                continue;
            };
            // Tiny tasks are never granted ahead beside parked ones, so their many leases need no look.
            if !parks(oldest_job) && !parks(newest_job) {
                continue;
            }
            parking.sessions.push(session_id);

            let mut add = |job_id: u64, leases: u64| {
                let holders = parking.by_job.entry(job_id).or_default();
                match holders.last_mut() {
                    Some(last) if last.session_id == session_id => last.leases += leases,
                    _ => holders.push(Holder {
                        session_id,
                        session,
                        leases,
                    }),
                }
            };
            if oldest_job == newest_job {
                add(oldest_job, ahead.len() as u64);
                continue;
            }
            for &(_, job_id, _) in ahead {
                if parks(job_id) {
                    add(job_id, 1);
                }
            }
        }

        for &job_id in parking.by_job.keys() {
            let queue: &'s str = &self.job(job_id).settings.queue;
            let leases = parking.leases_of(job_id);
            *parking.by_queue.entry(queue).or_default() += leases;
        }
        parking
    }

    /// The parked tasks that may not stay where they are, after all capacity was granted.
    pub(super) fn recall_parked(&mut self, parking: &Parking<'s>) -> Vec<Recall> {
        let mut recalls = Vec::new();
        if parking.by_job.is_empty() {
            return recalls;
        }

        let has_free_cpu = |position: &usize| self.workers[*position].free.cpu_milli > 0;
        let with_free_cpu = Vec::from_iter((0..self.workers.len()).filter(has_free_cpu));

        for (&job_id, holders) in &parking.by_job {
            let terms = self.terms(parking, job_id);
            let mut idle_slots = self.idle_slots(job_id, &with_free_cpu);

            for holder in holders {
                let Holder {
                    session_id,
                    session,
                    ..
                } = *holder;
                let may_stay = terms
                    .as_ref()
                    .is_some_and(|terms| self.may_stay(terms, holder));

                // A worker that isn't heard returns nothing, so idle slots are left to the tasks of others.
                if may_stay && (idle_slots == 0 || self.position_of(session_id).is_none()) {
                    continue;
                }

                // The newest tasks go first, because the least was done for them.
                let waiting = Vec::from_iter(waiting_leases(self.job(job_id), job_id, session));
                for lease in waiting.iter().rev() {
                    if may_stay && (idle_slots == 0 || self.is_too_new_to_move(lease.lease)) {
                        continue;
                    }

                    idle_slots = idle_slots.saturating_sub(1);
                    recalls.push(Recall {
                        session: session_id,
                        key: lease.key,
                    });
                }
            }
        }
        recalls
    }

    /// Whether a lease is younger than [`MIN_STAY_MS`]. If so, another plan is made when it no longer is.
    fn is_too_new_to_move(&mut self, lease: &Lease) -> bool {
        let until_ms = lease.granted_ms.saturating_add(MIN_STAY_MS);
        let is_too_new = self.state.time_ms < until_ms;

        self.wake_at(is_too_new.then_some(until_ms));
        is_too_new
    }

    /// Whether a job's leases may go on waiting on a session.
    fn may_stay(&mut self, terms: &Terms<'s>, holder: &Holder) -> bool {
        let job = terms.job;
        let has_lost_its_place = terms.needs_queued_task && job.counts.pending == 0;
        if has_lost_its_place || !holder.session.accepts() || self.is_outdated(terms, holder) {
            return false;
        }

        let Some(position) = self.position_of(holder.session_id) else {
            return true;
        };
        let worker = &self.workers[position];
        holder.leases <= scratch_for(job, worker) && self.is_next_on(terms, worker, holder.session)
    }

    /// Whether a job's oldest waiting lease on a session is of an earlier revision, or has waited for too long.
    fn is_outdated(&mut self, terms: &Terms<'s>, holder: &Holder) -> bool {
        let revision = terms.job.revision();
        if revision == 0 && terms.max_wait_ms.is_none() {
            return false;
        }
        let Some(oldest) = waiting_leases(terms.job, terms.job_id, holder.session).next() else {
            return false;
        };

        let granted_ms = oldest.lease.granted_ms;
        let until_ms = terms
            .max_wait_ms
            .map(|wait_ms| granted_ms.saturating_add(wait_ms));
        let is_overdue = until_ms.is_some_and(|until_ms| until_ms <= self.state.time_ms);
        if is_overdue || oldest.lease.revision != revision {
            return true;
        }

        self.wake_at(until_ms);
        false
    }

    /// The tasks of a head to park on each of the `open_workers`, so that `tasks_per_slot` wait for each slot of the job.
    /// The allotments may exceed [`Self::parkable_tasks`].
    pub(super) fn parking_allotments(
        &self,
        parking: &Parking<'s>,
        head: &Head<'s>,
        open_workers: &[usize],
        tasks_per_slot: f64,
    ) -> Vec<Allotment> {
        let Some(terms) = self.terms(parking, head.job_id()) else {
            return Vec::new();
        };
        let new_slots = self.slots_granted_to(head.job_id());
        let tasks_per_slot = tasks_per_slot.min(MAX_TASKS_PER_SLOT);

        let mut allotments = Vec::new();
        for &position in open_workers {
            let worker = &self.workers[position];
            let Some(session) = self.state.sessions.get(&worker.session) else {
                continue;
            };

            let new_slots = new_slots.get(&worker.session).copied().unwrap_or(0);
            let tasks = missing_tasks(&terms, worker, session, new_slots, tasks_per_slot);
            if tasks > 0
                && can_park(head, worker, session)
                && self.is_next_on(&terms, worker, session)
            {
                allotments.push(Allotment {
                    worker: position,
                    tasks,
                });
            }
        }
        allotments
    }

    /// The most tasks of a head that can be parked without giving the next plan a reason to recall them.
    pub(super) fn parkable_tasks(&self, parking: &Parking<'s>, head: &Head<'s>) -> u64 {
        let Some(terms) = self.terms(parking, head.job_id()) else {
            return 0;
        };

        // A retry waits for an ordinary grant, which avoids the worker on which the task has failed.
        let next_task = self.queued_from(head, self.next_ordinal(head));
        let record = next_task.and_then(|ordinal| terms.job.records.get(&ordinal));
        if record.is_some_and(|record| record.failures > 0 || record.lost > 0) {
            return 0;
        }

        // A limit on the number of tasks counts a parked one twice: as leased, and as about to run.
        let within_limits = terms.spare_tasks / 2;
        if !terms.needs_queued_task && self.workers.len() == 1 {
            return within_limits;
        }

        // A task stays queued for each slot and for each parked task, so that few are recalled when the queue runs out.
        let pending = u64::from(self.pending(head));
        let parked = parking.leases_of(terms.job_id);
        let counts = &terms.job.counts;
        let slots = u64::from(counts.active() + counts.pending).saturating_sub(pending + parked);

        let beyond_slots = pending.saturating_sub(slots);
        let beyond_parked = pending.saturating_sub(parked) / 2;
        within_limits.min(beyond_slots).min(beyond_parked)
    }

    /// The terms on which a job's tasks may be parked; `None` if they may not.
    fn terms(&self, parking: &Parking<'s>, job_id: u64) -> Option<Terms<'s>> {
        let state = self.state;
        let job = self.job(job_id);
        let bucket = state.indexes.bucket(&job.settings);
        let queue = self.queue(&bucket);
        if queue.paused || !may_start_leased_tasks(job) {
            return None;
        }

        // A guarantee of running tasks counts leases, so parked ones would seem to fulfil it.
        let mut queues = state.queues.iter();
        let shares_grid =
            queues.any(|(name, other)| **name != *bucket.queue && other.load.running > 0);
        if shares_grid && queue.guarantee.running > 0 {
            return None;
        }

        let parked_in_queue = parking.by_queue.get(&*bucket.queue).copied().unwrap_or(0);
        let spare_tasks = self
            .remaining_capacity(&bucket, job.settings.shape())
            .checked_sub(parked_in_queue)?;

        // Pools grow only for queued tasks, so a task is parked only if it starts before a new machine would.
        let max_wait_ms = self.boot_ms_for(job);
        if max_wait_ms.is_some_and(|boot_ms| !ends_within(job, boot_ms)) {
            return None;
        }

        let waiting = parking.waiting.get_or_init(|| self.waiting_heads());
        let rivals: Vec<Head<'s>> = waiting
            .iter()
            .filter(|head| self.is_rival(head, job_id))
            .take(MAX_RIVALS + 1)
            .copied()
            .collect();
        if rivals.len() > MAX_RIVALS {
            return None;
        }

        let line = state.indexes.ready.get(&bucket);
        let is_followed = line.is_some_and(|line| line.len() > 1);
        let others_wait = is_followed || waiting.iter().any(|head| head.job_id() != job_id);
        let could_evict = queue.may_evict && shares_grid;
        Some(Terms {
            job_id,
            job,
            rivals,
            spare_tasks,
            needs_queued_task: (others_wait && self.workers.len() > 1) || could_evict,
            max_wait_ms,
        })
    }

    /// The boot time of a pool that could grow for a job.
    fn boot_ms_for(&self, job: &Job) -> Option<u64> {
        if self.state.pools.is_empty() {
            return None;
        }

        let (_, boot_ms) = self.state.pool_that_grows_for(job)?;
        Some(boot_ms)
    }

    /// The first job of each bucket that this plan has left waiting for workers.
    fn waiting_heads(&self) -> Vec<Head<'s>> {
        let mut waiting = Vec::new();

        for mut lane in self.lanes(&Cursor::default()).in_order() {
            while let Some(head) = lane.pop() {
                if self.waits_for_workers(&head) {
                    waiting.push(head);
                } else if self.job_grants.contains_key(&head.job_id()) {
                    lane.push_next(self.state, &head);
                }
            }
        }
        waiting
    }

    /// Whether a waiting head may be served before a job's next task.
    fn is_rival(&self, head: &Head, job_id: u64) -> bool {
        if head.job_id() == job_id {
            return head.grown.is_some();
        }
        self.may_be_served_before(head.job_id(), job_id)
    }

    /// Whether a job comes before another, or soon may. Queues of one tier overtake each other all the time, so their
    /// present order doesn't count.
    fn may_be_served_before(&self, one_id: u64, other_id: u64) -> bool {
        let one = &self.job(one_id).settings;
        let other = &self.job(other_id).settings;
        if one.queue == other.queue {
            return self.state.stands_before(one_id, other_id);
        }

        let queue = &self.state.queues[&one.queue];
        let other_queue = &self.state.queues[&other.queue];
        queue.policy.tier >= other_queue.policy.tier || queue.is_short(&queue.load)
    }

    /// Whether the next capacity that comes free on a worker would go to a job, whichever task frees it.
    fn is_next_on(&self, terms: &Terms<'s>, worker: &Worker, session: &Session) -> bool {
        let is_wanted = terms
            .rivals
            .iter()
            .any(|rival| rival.requirements().shape_on(worker.descriptor).is_some());
        if is_wanted || !session.claims.is_empty() || self.is_kept_from(terms.job_id, worker) {
            return false;
        }

        jobs_on(session)
            .chain(worker.last_granted_job)
            .all(|neighbour_id| self.may_succeed(terms, neighbour_id))
    }

    /// Whether a parked task may take the capacity of a task of another job on its worker.
    fn may_succeed(&self, terms: &Terms<'s>, neighbour_id: u64) -> bool {
        if neighbour_id == terms.job_id {
            return true;
        }
        let neighbour = self.job(neighbour_id);

        // The worker would add up the capacity of smaller tasks while the planner grants it piece by piece.
        let shape = terms.job.settings.shape();
        let shapes = &neighbour.settings.requirements.shapes;
        let frees_enough = shapes.iter().all(|freed| shape.fits(freed));

        // A job at its limit doesn't wait for workers, but wants its own slot back.
        let wants_slot_back =
            neighbour.counts.pending > 0 && self.may_be_served_before(neighbour_id, terms.job_id);
        frees_enough && !wants_slot_back
    }

    /// Whether a worker has a reservation that a job doesn't pass. A parked task can't backfill: its start is unknown.
    fn is_kept_from(&self, job_id: u64, worker: &Worker) -> bool {
        if worker.reserved.is_empty() {
            return false;
        }

        let contender = self.contender(job_id, &self.job(job_id).settings.requirements);
        worker.reserved.iter().any(|reserved| {
            reserved.reservation.holder.job != job_id
                && !self.passes(&contender, &reserved.reservation)
        })
    }

    /// The number of a job's tasks that could start now in the capacity that this plan has left on some workers.
    fn idle_slots(&self, job_id: u64, positions: &[usize]) -> usize {
        let requirements = &self.job(job_id).settings.requirements;
        let shape = requirements.shape();

        let mut slots: u64 = 0;
        for &position in positions {
            let worker = &self.workers[position];
            if shape.fits(&worker.free)
                && requirements.unmet(worker.descriptor).is_none()
                && !self.is_kept_from(job_id, worker)
            {
                slots = slots.saturating_add(shape.times(&worker.free));
            }
        }
        usize::try_from(slots).unwrap_or(usize::MAX)
    }

    /// The tasks of a job that this plan starts, by session.
    fn slots_granted_to(&self, job_id: u64) -> BTreeMap<u64, usize> {
        let mut slots = BTreeMap::new();

        for run in &self.grants {
            if run.job_id == job_id
                && !run.ahead
                && let Some(tasks) = run.tasks
            {
                *slots.entry(run.session).or_default() += tasks.count as usize;
            }
        }
        slots
    }
}

/// Whether nothing about a job itself keeps its leased tasks from starting.
fn may_start_leased_tasks(job: &Job) -> bool {
    let max_running = job.settings.max_running;
    let is_over_limit = max_running > 0 && job.counts.active() > max_running;
    job.released && !job.is_held() && !job.is_blocked_by_budget() && !is_over_limit
}

/// Whether a job's tasks are known to take less than this on average.
fn ends_within(job: &Job, limit_ms: u64) -> bool {
    let total_ms = job.runs.run_ms;
    let mean_ms = total_ms.checked_div(u64::from(job.runs.ends));
    mean_ms.is_some_and(|mean_ms| mean_ms < limit_ms)
}

/// Whether a worker can take parked tasks of a head, and holds none of another job ahead.
fn can_park(head: &Head, worker: &Worker, session: &Session) -> bool {
    // Parking came with the release that has this label. Older workers would return each task after half a second.
    let knows_parking = worker.descriptor.labels.contains_key(proto::inputs::LABEL);
    let has_new_leases_ahead = worker.ahead > session.holds.ahead.len();

    knows_parking
        && !worker.sated
        && !has_new_leases_ahead
        && outer_jobs_ahead(session).is_none_or(|jobs| jobs == [head.job_id(); 2])
        && head.requirements().unmet(worker.descriptor).is_none()
}

/// The number of tasks that bring a job's parked tasks on a worker back to `tasks_per_slot` for each of its slots.
fn missing_tasks(
    terms: &Terms,
    worker: &Worker,
    session: &Session,
    new_slots: usize,
    tasks_per_slot: f64,
) -> usize {
    let Terms { job_id, job, .. } = *terms;
    let holds = &session.holds;
    let target_for = |slots: usize| (tasks_per_slot * slots as f64).ceil() as usize;

    // A task that runs in the slot of an upload stays ahead until the upload ends. Such leases are the oldest.
    let has_started = |ordinal: &u32| {
        let lease = job.records.get(ordinal).and_then(|record| record.lease());
        lease.is_some_and(|lease| lease.start_ms.is_some())
    };
    let oldest = holds.ahead.get_min();
    let mut waiting = worker.ahead;
    if oldest.is_some_and(|(_, _, ordinal)| has_started(ordinal)) {
        let ordinals = holds.ahead.iter().map(|&(_, _, ordinal)| ordinal);
        waiting -= ordinals.take_while(has_started).count();
    }

    // Most workers lack nothing, which shows without counting the job's leases.
    let all_slots = worker.leases.saturating_sub(worker.ahead);
    if waiting >= target_for(all_slots) {
        return 0;
    }

    let leases = holds.leases.range((job_id, 0)..=(job_id, u32::MAX)).count();
    let slots = leases.saturating_sub(worker.ahead) + new_slots;
    let target = target_for(slots);

    // While every slot has two tasks waiting, a few more aren't worth an entry.
    if waiting >= 2 * slots && 2 * waiting > target {
        return 0;
    }

    let most_ahead = scratch_for(job, worker).min(limits::AHEAD as u64) as usize;
    let room = most_ahead.saturating_sub(worker.ahead);
    target.saturating_sub(waiting).min(room)
}

/// The number of a job's tasks for which a worker has scratch space, beside the tasks that hold capacity.
fn scratch_for(job: &Job, worker: &Worker) -> u64 {
    let scratch_gib = job.settings.shape().scratch_gib;
    let tasks = worker.free.scratch_gib.checked_div(scratch_gib);
    tasks.unwrap_or(u64::MAX)
}

/// A job's waiting leases on a session, oldest first. Those that were asked to stop are left out.
fn waiting_leases<'a>(
    job: &'a Job,
    job_id: u64,
    session: &'a Session,
) -> impl Iterator<Item = WaitingLease<'a>> {
    let ahead = session.holds.ahead.iter();
    ahead.filter_map(move |&(_, lease_job_id, ordinal)| {
        if lease_job_id != job_id {
            return None;
        }

        let record = job.records.get(&ordinal)?;
        let lease = record.lease()?;
        let key = AttemptKey {
            job_id,
            ordinal,
            attempt: record.attempt,
        };
        let waits = lease.start_ms.is_none() && lease.kill.is_none();
        waits.then_some(WaitingLease { key, lease })
    })
}

/// The jobs of the oldest and of the newest lease that a session holds ahead.
fn outer_jobs_ahead(session: &Session) -> Option<[u64; 2]> {
    let &(_, oldest_job, _) = session.holds.ahead.get_min()?;
    let &(_, newest_job, _) = session.holds.ahead.get_max()?;
    Some([oldest_job, newest_job])
}

/// The jobs of a session's leases, each once.
fn jobs_on(session: &Session) -> impl Iterator<Item = u64> {
    let leases = &session.holds.leases;
    let first = leases.get_min().map(|&(job_id, _)| job_id);
    let last = leases.get_max().map(|&(job_id, _)| job_id);

    std::iter::successors(first, move |&job_id| {
        if Some(job_id) == last {
            return None;
        }
        let &(next_job_id, _) = leases.get_next(&(job_id + 1, 0_u32))?;
        Some(next_job_id)
    })
}
