//! Grants ahead of need. A worker whose tasks are shorter than a round trip to the leader would idle between them, so
//! it gets further tasks of the same job before it has capacity for them.
//!
//! A job is short when enough of its tasks have ended and they took less than 100 ms on average. Nothing is granted
//! ahead on a worker that an earlier job could use: the short job would take every freed slot and starve the earlier
//! job.

use super::{Cursor, Planner, Worker, lanes::Head};
use crate::{job::Job, limits, resources::session::Session};

/// The number of ends from which the mean run time is trusted.
const PROVEN_ENDS: u32 = 16;
/// The work that a worker is granted ahead, in milliseconds.
const AHEAD_MS: f64 = 100.0;
/// The shortest assumed run time of a task: spawning alone takes that long.
const MIN_MS: f64 = 0.5;

/// The number of a job's tasks that make 100 ms of work for one slot; `None` if the job isn't granted ahead.
fn depth(job: &Job) -> Option<f64> {
    if job.settings.at_most_once || job.runs.ends < PROVEN_ENDS {
        return None;
    }
    let mean = (job.runs.run_ms as f64 / f64::from(job.runs.ends)).max(MIN_MS);
    (mean < AHEAD_MS).then_some(AHEAD_MS / mean)
}

impl<'s> Planner<'s> {
    /// Fills up what workers hold ahead, in the order of the queues, after all capacity was granted.
    pub(super) fn grant_ahead(&mut self) {
        let mut open: Vec<usize> = (0..self.workers.len()).collect();
        for mut lane in self.lanes(&Cursor::default()).in_order() {
            while let Some(head) = lane.pop() {
                if open.is_empty() || self.tasks_left == 0 || self.steps_left == 0 {
                    return;
                }
                // A multi-node job protects its workers by a reservation.
                if head.bucket.requirements.nodes > 0 {
                    continue;
                }
                self.steps_left = self.steps_left.saturating_sub(1 + open.len());
                let requirements = &head.bucket.requirements;
                let alone = head.grown.is_some()
                    || requirements.shapes.len() > 1
                    || !requirements.licenses.is_empty();
                if let Some(depth) = depth(self.job(head.job_id())).filter(|_| !alone) {
                    self.fill_ahead(&head, &open, depth);
                }
                if self.pending(&head) > 0
                    && self.remaining_capacity(head.bucket, requirements.shape()) > 0
                {
                    // This job's remaining tasks come next, so later jobs get nothing on workers that it could use.
                    open.retain(|worker| {
                        let worker = &self.workers[*worker];
                        !requirements
                            .shapes
                            .iter()
                            .any(|shape| worker.could_hold(requirements, shape))
                    });
                } else {
                    lane.push_next(self.state, &head);
                }
            }
        }
    }

    /// Whether a worker has a task of this job. Only then is a slot sure to free up soon: other jobs may run long.
    fn runs(&self, worker: &Worker, id: u64) -> bool {
        let leases = |session: &Session| {
            session
                .holds
                .leases
                .range((id, 0)..=(id, u32::MAX))
                .next()
                .is_some()
        };
        worker.granted == id || self.state.sessions.get(&worker.session).is_some_and(leases)
    }

    fn fill_ahead(&mut self, head: &Head<'s>, open: &[usize], depth: f64) {
        let id = head.job_id();
        let requirements = &head.bucket.requirements;
        let capacity = u64::from(self.pending(head))
            .min(self.allowance(head, requirements.shape()))
            .min(self.tasks_left as u64);
        let mut hungry: Vec<(usize, usize)> = Vec::new();
        for worker in open {
            let one = &self.workers[*worker];
            let places = requirements.shape().times(&one.descriptor.capacity) as f64;
            // The target is rounded up, so that a worker has at least one task waiting for each slot.
            let target = ((depth * places).ceil() as usize).min(limits::AHEAD);
            // A worker is topped up when half is gone: many small entries would cost more than they bring.
            let low = places >= 1.0 && one.ahead * 2 <= target && one.ahead < target;
            // On a worker with a reservation, another job's waiting tasks would take the reserved capacity.
            let is_open = || {
                one.barrier(requirements, &one.descriptor.capacity, |held| {
                    held.holder.job == id
                })
                .is_none()
            };
            if !one.sated
                && low
                && requirements.unmet(one.descriptor).is_none()
                && self.runs(one, id)
                && is_open()
            {
                hungry.push((*worker, target - one.ahead));
            }
        }
        // Scarce tasks are shared evenly, or one worker would still be busy long after the others.
        let mut left = capacity as usize;
        let mut shares = Vec::with_capacity(hungry.len());
        hungry.sort_unstable_by_key(|(_, wanted)| *wanted);
        let count = hungry.len();
        for (position, (worker, wanted)) in hungry.into_iter().enumerate() {
            let fair = left.div_ceil(count - position);
            let share = wanted.min(fair);
            left -= share;
            self.workers[worker].ahead += share;
            shares.push((worker, share));
        }
        self.hand_out(head, &shares, 0, true);
    }
}
