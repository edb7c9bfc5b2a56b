//! The main loop of a plan: the queues take turns, and each turn places tasks of one job.

use super::{
    Cursor, Planner,
    gangs::GangOutcome,
    lanes::{Head, Lane},
    spread::Spread,
};

/// Tasks that a plan may grant though looking at the workers has used up its budget.
const MIN_GRANTS: usize = 64;

/// The result of serving a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueOutcome {
    /// Tasks were granted, and more may follow.
    Some,
    /// No job of the queue can get a grant now.
    Nothing,
    OutOfBudget,
}

impl<'s> Planner<'s> {
    /// Grants capacity, queue by queue in turn. `None` when everything was looked at.
    pub(super) fn fill(&mut self, cursor: &Cursor) -> Option<Cursor> {
        self.serve_new_machines();
        let mut lanes = self.lanes(cursor);
        while let Some((mut lane, quota)) = lanes.first(self) {
            match self.serve(&mut lane, quota) {
                QueueOutcome::Some => lanes.put_back(lane, self),
                QueueOutcome::Nothing => lanes.close(lane),
                QueueOutcome::OutOfBudget => {
                    lanes.put_back(lane, self);
                    return Some(lanes.cursor());
                }
            }
        }
        self.serve_entitled();
        None
    }

    /// Grants up to `quota` tasks of the first job of a queue that fits somewhere.
    fn serve(&mut self, lane: &mut Lane<'s>, quota: u64) -> QueueOutcome {
        while let Some(head) = lane.pop() {
            if self.steps_left == 0 || self.tasks_left == 0 {
                lane.push(head);
                return QueueOutcome::OutOfBudget;
            }
            self.steps_left = self.steps_left.saturating_sub(1);
            if head.bucket.requirements.nodes > 0 {
                let turn = self.serve_gang(&head);
                if turn != GangOutcome::Blocked {
                    lane.push_next(self.state, &head);
                }
                if turn == GangOutcome::Started {
                    return QueueOutcome::Some;
                }
                continue;
            }
            let wanted = u64::from(self.pending(&head)).min(quota);
            let granted = self.place(&head, wanted);
            let spread = |at: usize| {
                self.spreads
                    .get(&(&*head.bucket.queue, &*head.bucket.requirements, at))
            };
            let full = (0..head.bucket.requirements.shapes.len())
                .all(|at| spread(at).is_some_and(Spread::is_empty))
                && self.reserved_capacity(&head, false).is_none();
            // Once all its tasks have claims, the next job of the bucket may claim room too.
            let has_claims = full && self.preempt(&head);
            let closed = head
                .bucket
                .requirements
                .shapes
                .iter()
                .all(|shape| self.allowance(&head, shape) == 0);
            if has_claims {
                lane.push_next(self.state, &head);
            } else if (full || closed) && self.pending(&head) > 0 {
                if granted < wanted {
                    self.reserve(&head);
                } else if !closed {
                    self.reserving.passed.push(&head.bucket.requirements);
                }
            }
            if !full && !closed {
                if head.grown.is_none() && self.pending(&head) > 0 && granted > 0 {
                    lane.push(head);
                } else {
                    lane.push_next(self.state, &head);
                }
            }
            if granted > 0 {
                return QueueOutcome::Some;
            }
        }
        QueueOutcome::Nothing
    }

    /// Places up to `wanted` tasks of a head on workers; returns the number placed.
    pub(super) fn place(&mut self, head: &Head<'s>, wanted: u64) -> u64 {
        let mut granted = self.use_reserved_capacity(head, wanted, true);
        for alternative in 0..head.bucket.requirements.shapes.len() {
            let shape = head.bucket.requirements.shapes[alternative];
            let key = (&*head.bucket.queue, &*head.bucket.requirements, alternative);
            if !self.spreads.contains_key(&key) {
                self.steps_left = self.steps_left.saturating_sub(self.workers.len());
                let placement = self.queue(head.bucket).placement;
                let spread =
                    Spread::new(&self.workers, &head.bucket.requirements, &shape, placement);
                self.spreads.insert(key, spread);
            }
            // Every plan makes progress, however small its budget.
            let steps = self.steps_left.max(MIN_GRANTS);
            let most = (wanted - granted)
                .min(self.allowance(head, &shape))
                .min(self.tasks_left as u64)
                .min(steps as u64);
            if most == 0 {
                continue;
            }
            let mut placed = self.place_retries(head, alternative, most);
            placed += self.place_near(head, alternative, most - placed);
            let spread = self.spreads.get_mut(&key).expect("it was made");
            let shares = spread.take(
                &mut self.workers,
                &head.bucket.requirements,
                &shape,
                (most - placed) as usize,
                &[],
            );
            granted += placed + self.hand_out(head, &shares, alternative, false);
        }
        granted + self.use_reserved_capacity(head, wanted - granted, false)
    }
}
