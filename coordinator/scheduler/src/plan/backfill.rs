//! Reservations prevent starvation: a queue's first job that fits nowhere reserves capacity on the worker where it will
//! be free soonest. Other tasks may use the remainder, or be backfilled if their time limits end before the job starts.
//!
//! A reservation is at first local to one plan. It is written to the log only once it has kept another task out, and
//! then lasts, across leaders, until it is used or invalid.

use std::{cell::Cell, sync::Arc};

use proto::internal::reserve::Reservation as Reserved;

use super::{Planner, Worker, lanes::Head, worker::Kept};
use crate::{
    indexes::Bucket,
    queue::{Queue, Reservation},
    requirements::Requirements,
    shape::Shape,
};

/// Most workers for which the earliest start is computed.
const CANDIDATES: usize = 16;
/// A plan adds no reservation once this many workers have one.
const KEPT_BY_A_PLAN: usize = 8;

impl<'s> Planner<'s> {
    /// Loads the replicated reservations, and releases those that are no longer valid.
    pub(super) fn take_up_reservations(&mut self) {
        self.take_up_claims();
        let state = self.state;
        for (name, queue) in &state.queues {
            let Some(Reservation { job, sessions }) = &queue.reservation else { continue };
            self.keeps_room = true;
            if sessions.iter().any(|session| self.is_reconnecting(*session)) {
                continue;
            }
            let good = sessions.iter().map(|session| self.still_good(queue, name, *job, *session));
            match good.collect::<Option<Vec<_>>>() {
                Some(kept) => kept.into_iter().for_each(|(worker, kept)| self.workers[worker].kept = Some(kept)),
                None => self.reservations.push(Reserved { queue: name.to_string(), ..Reserved::default() }),
            }
        }
        self.take_up_gang_reservations();
    }

    /// Whether a worker in service is missing from this plan but not silent yet, as after a failover.
    fn is_reconnecting(&self, id: u64) -> bool {
        let session = self.state.sessions.get(&id);
        session.is_some_and(|session| session.accepts() && session.silent_since_ms.is_none())
            && self.position_of(id).is_none()
    }

    fn still_good(&self, queue: &Queue, name: &Arc<str>, id: u64, session: u64) -> Option<(usize, Kept)> {
        let job = self.state.jobs.get(id)?;
        let worker = self.workers.iter().position(|worker| worker.session == session)?;
        let waits = job.startable() && job.counts.pending + job.counts.grown > 0 && job.terms.queue == *name;
        let worker_of = &self.workers[worker];
        let shape = job.terms.ask.shapes.iter().find(|shape| worker_of.could_hold(&job.terms.ask, shape))?;
        let bucket = self.state.indexes.bucket(&job.terms);
        let allowed = !queue.paused && !self.state.awaits_publications(&bucket) && self.room(&bucket, shape) > 0;
        (waits && allowed && worker_of.kept.is_none()).then(|| (worker, self.kept(id, shape, worker_of)))
    }

    /// Grants one task on a worker reserved for this job, or for a later job of its queue, if the task fits now. (An
    /// earlier job may have been absent or held when the reservation was made, and must still start first.)
    pub(super) fn use_reservation(&mut self, head: &Head<'s>) -> bool {
        let id = head.turn.1;
        let mine = |kept: &Kept| kept.job == id || self.state.stands_before(id, kept.job);
        let ask = &head.bucket.ask;
        let suits = |worker: &Worker| worker.kept.as_ref().is_some_and(mine) && ask.unmet(worker.about).is_none();
        let Some(at) = self.workers.iter().position(suits) else { return false };
        let fits = |shape: &Shape| shape.fits(&self.workers[at].free) && self.room(head.bucket, shape) > 0;
        let Some(alternative) = ask.shapes.iter().position(fits) else { return false };
        let now_ms = self.state.time_ms;
        let worker = &mut self.workers[at];
        // A later job's reservation stays. Its start time is now unknown, so this plan backfills nothing there.
        worker.kept = worker.kept.take().filter(|kept| kept.job != id).map(|kept| Kept { start_ms: now_ms, ..kept });
        worker.free = worker.free.less(&ask.shapes[alternative]);
        worker.leases += 1;
        self.hand_out(head, &[(at, 1)], alternative, false) > 0
    }

    /// Keeps room for a job that fits nowhere, if its queue has none kept yet and some worker could hold it.
    pub(super) fn keep_room(&mut self, head: &Head<'s>) {
        let queue = self.queue(head.bucket);
        let kept = self.workers.iter().filter_map(|worker| self.kept_for_a_task(worker));
        let mine = kept.clone().any(|kept| self.job(kept.job).terms.queue == head.bucket.queue);
        if mine || queue.reservation.is_some() || kept.count() >= KEPT_BY_A_PLAN || self.pending(head) == 0 {
            return;
        }
        if head.bucket.ask.shapes.iter().all(|shape| self.room(head.bucket, shape) == 0) {
            return;
        }
        // If no queued task is smaller, none can overtake this job, and no reservation is needed.
        let ask = &*head.bucket.ask;
        if self.unpassable.contains(ask) {
            return;
        }
        let ready = self.state.indexes.ready.keys().chain(self.state.indexes.grown.keys());
        let asked = |bucket: &'s Bucket| bucket.ask.shapes.iter();
        if ready.flat_map(asked).all(|other| ask.shapes.iter().any(|shape| shape.fits(other))) {
            self.unpassable.insert(ask);
            return;
        }
        self.steps = self.steps.saturating_sub(self.workers.len());
        if let Some((worker, kept)) = self.soonest(ask, head.turn.1) {
            self.workers[worker].kept = Some(kept);
            self.keeps_room = true;
        }
    }

    /// A worker's reservation, unless it is part of its pool's reservation for a multi-node job.
    fn kept_for_a_task<'w>(&self, worker: &'w Worker) -> Option<&'w Kept> {
        worker.kept.as_ref().filter(|kept| self.state.nodes_of(kept.job) == 0)
    }

    /// The worker on which a task could start first.
    fn soonest(&self, ask: &Requirements, job: u64) -> Option<(usize, Kept)> {
        let mut candidates: Vec<(u64, usize, Shape)> = Vec::new();
        for (position, worker) in self.workers.iter().enumerate().filter(|(_, worker)| worker.kept.is_none()) {
            let Some(shape) = ask.shapes.iter().find(|shape| worker.could_hold(ask, shape)) else { continue };
            candidates.push((lacking(shape, worker), position, *shape));
        }
        // There may be very many workers, so only those that lack the least are examined.
        candidates.sort_unstable();
        let candidates = candidates.into_iter().take(CANDIDATES);
        let kept = candidates.map(|(lack, position, shape)| {
            let kept = self.kept(job, &shape, &self.workers[position]);
            (kept.start_ms, lack, position, kept)
        });
        kept.min_by_key(|(start_ms, lack, position, _)| (*start_ms, *lack, *position)).map(|(.., at, kept)| (at, kept))
    }

    fn kept(&self, job: u64, shape: &Shape, worker: &Worker) -> Kept {
        Kept { job, shape: *shape, start_ms: self.start_on(worker, shape), mattered: Cell::new(false) }
    }

    /// The log time at which `shape` will fit on a worker. A task without a time limit counts as ending now.
    pub(super) fn start_on(&self, worker: &Worker, shape: &Shape) -> u64 {
        let now_ms = self.state.time_ms;
        let mut free = worker.free;
        let mut ends: Vec<(u64, Shape)> = Vec::new();
        let leases = self.state.sessions.get(&worker.session).map(|session| &session.holds.leases);
        for (id, ordinal) in leases.into_iter().flatten() {
            let job = self.job(*id);
            let Some(lease) = job.records.get(ordinal).and_then(|record| record.lease()).filter(|one| !one.ahead)
            else {
                continue;
            };
            let limit_ms = job.terms.ask.time_limit_ms;
            let end = if limit_ms == 0 { now_ms } else { lease.granted_ms.saturating_add(limit_ms).max(now_ms) };
            ends.push((end, lease.shape(job.terms.shape())));
        }
        ends.sort_unstable();
        let mut start_ms = now_ms;
        for (end, held) in ends {
            if shape.fits(&free) {
                break;
            }
            start_ms = end;
            free.add(&held);
        }
        start_ms
    }

    /// The changes to write to the log: released reservations, and new reservations that kept a task out.
    pub(super) fn new_reservations(&self) -> Vec<Reserved> {
        let mut reservations = self.reservations.clone();
        for worker in &self.workers {
            let Some(kept) = self.kept_for_a_task(worker).filter(|kept| kept.mattered.get()) else { continue };
            let name = &self.job(kept.job).terms.queue;
            let known = self.state.queues.get(name).and_then(|queue| queue.reservation.as_ref());
            if known.is_none_or(|known| known.job != kept.job) {
                let (queue, job_id, sessions) = (name.to_string(), kept.job, vec![worker.session]);
                reservations.push(Reserved { queue, job_id, sessions });
            }
        }
        reservations
    }
}

/// The part of a worker's capacity that is missing, in thousandths, for the resource that lacks most.
pub(super) fn lacking(shape: &Shape, worker: &Worker) -> u64 {
    let part = |missing: u64, all: u64| missing.saturating_mul(1000) / all.max(1);
    let (free, all) = (&worker.free, &worker.about.capacity);
    [
        part(shape.cpu_milli.saturating_sub(free.cpu_milli), all.cpu_milli),
        part(shape.memory_mib.saturating_sub(free.memory_mib), all.memory_mib),
        part(shape.scratch_gib.saturating_sub(free.scratch_gib), all.scratch_gib),
        part(u64::from(shape.gpus.saturating_sub(free.gpus)), u64::from(all.gpus)),
    ]
    .into_iter()
    .max()
    .unwrap_or_default()
}
