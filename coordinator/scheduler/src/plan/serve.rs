//! The main loop of a plan: the queues take turns, and each turn places tasks of one job.

use super::{
    Cursor, Planner,
    gangs::GangOutcome,
    grants::GrantKind,
    lanes::{Head, Lane, LaneTurn},
    reservations::ReservationScope,
    spread::{Spread, SpreadKey},
};

/// Tasks that a plan may grant though looking at the workers has used up its budget.
const MIN_GRANTS: usize = 64;

/// The result of serving a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueOutcome {
    /// Tasks were granted, and more may follow.
    Granted,
    /// No job of the queue can get a grant now.
    Nothing,
    OutOfBudget,
}

impl<'s> Planner<'s> {
    /// Grants capacity, queue by queue in turn. Returns where the budget ran out, or `None` if everything was looked at.
    pub(super) fn serve_queues(&mut self, cursor: &Cursor) -> Option<Cursor> {
        self.serve_new_machines();

        let mut lanes = self.lanes(cursor);
        while let Some(LaneTurn {
            mut lane,
            max_tasks,
        }) = lanes.next_turn(self)
        {
            match self.serve_lane(&mut lane, max_tasks) {
                QueueOutcome::Granted => lanes.put_back(lane, self),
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

    /// Serves the heads of a queue in order, until one of them gets a grant.
    fn serve_lane(&mut self, lane: &mut Lane<'s>, max_tasks: u64) -> QueueOutcome {
        while let Some(head) = lane.pop() {
            if self.is_out_of_budget() {
                lane.push(head);
                return QueueOutcome::OutOfBudget;
            }
            self.spend_steps(1);

            if head.is_multi_node() {
                match self.serve_gang(&head) {
                    GangOutcome::Started => {
                        lane.push_next(self.state, &head);
                        return QueueOutcome::Granted;
                    }
                    GangOutcome::Reserved => lane.push_next(self.state, &head),
                    GangOutcome::Blocked => {}
                }
            } else if self.serve_tasks(lane, head, max_tasks) > 0 {
                return QueueOutcome::Granted;
            }
        }
        QueueOutcome::Nothing
    }

    /// Grants up to `max_tasks` tasks of a head, and returns their number. Tasks that can't start claim or reserve capacity.
    /// The head or its successor goes back into the lane, unless their bucket can get nothing more in this plan.
    fn serve_tasks(&mut self, lane: &mut Lane<'s>, head: Head<'s>, max_tasks: u64) -> u64 {
        let wanted = u64::from(self.pending(&head)).min(max_tasks);
        let mut granted = self.place(&head, wanted);

        let fits_nowhere = self.fits_nowhere(&head);
        if fits_nowhere && granted < wanted && self.place_trial(&head) {
            granted += 1;
        }

        let gets_only_trials = fits_nowhere && self.gets_only_trials(&head);
        let opens_trials = fits_nowhere && self.opens_trials_behind(&head);
        if opens_trials {
            lane.push_next(self.state, &head);
        }
        if gets_only_trials {
            return granted;
        }

        let all_have_claims = fits_nowhere && self.preempt(&head);
        let is_at_limit = self.is_at_limit(&head);

        if all_have_claims {
            // The next job of the bucket may claim capacity too.
            if !opens_trials {
                lane.push_next(self.state, &head);
            }
            return granted;
        }

        if fits_nowhere || is_at_limit {
            // A job that got all that its turn allowed reserves nothing: its next task's turn hasn't come.
            let has_waiting_tasks = self.pending(&head) > 0;
            if has_waiting_tasks && granted < wanted {
                self.reserve(&head);
            } else if has_waiting_tasks && !is_at_limit {
                self.reserving.left_waiting.push(head.requirements());
            }

            if fits_nowhere && !opens_trials && self.has_left_parts_open(&head) {
                if !has_waiting_tasks {
                    lane.push_next(self.state, &head);
                } else if granted == wanted {
                    lane.push(head);
                }
            }
            return granted;
        }

        let may_get_more = head.grown.is_none() && self.pending(&head) > 0 && granted > 0;
        if may_get_more {
            lane.push(head);
        } else {
            lane.push_next(self.state, &head);
        }
        granted
    }

    /// Whether a start in this plan may have ended a reservation of parts of the limits. The bucket's next task must then get
    /// its turn to reserve them, before later jobs take them.
    fn has_left_parts_open(&self, head: &Head<'s>) -> bool {
        let job_id = head.job_id();
        self.has_placed_tasks(job_id)
            && self.is_limited(&self.contender(job_id, head.requirements()))
    }

    /// Whether no worker has capacity for any alternative of a head, even in the reservations that yield to it.
    fn fits_nowhere(&self, head: &Head<'s>) -> bool {
        for alternative in 0..head.requirements().shapes.len() {
            let spread = self.spreads.get(&SpreadKey::new(head, alternative));
            if !spread.is_some_and(Spread::is_empty) {
                return false;
            }
        }

        self.find_reserved_slot(head, ReservationScope::Yielding)
            .is_none()
    }

    /// Whether a quota, a queue limit or a license keeps every alternative of a head from starting.
    fn is_at_limit(&self, head: &Head<'s>) -> bool {
        let shapes = &head.requirements().shapes;
        shapes.iter().all(|shape| self.allowance(head, shape) == 0)
    }

    /// Grants up to `wanted` tasks of a head, and returns their number. They take the job's own reservation first, then
    /// unreserved capacity, and last the reservations of other jobs that yield to it.
    pub(super) fn place(&mut self, head: &Head<'s>, wanted: u64) -> u64 {
        let mut granted = self.use_reserved_capacity(head, wanted, ReservationScope::Own);
        for alternative in 0..head.requirements().shapes.len() {
            granted += self.place_alternative(head, alternative, wanted - granted);
        }
        granted + self.use_reserved_capacity(head, wanted - granted, ReservationScope::Yielding)
    }

    /// Grants up to `wanted` tasks with one of a head's alternative shapes, and returns their number.
    fn place_alternative(&mut self, head: &Head<'s>, alternative: usize, wanted: u64) -> u64 {
        let requirements = head.requirements();
        let shape = &requirements.shapes[alternative];

        let key = SpreadKey::new(head, alternative);
        if !self.spreads.contains_key(&key) {
            self.spend_steps(self.workers.len());
            let placement = self.queue(head.bucket).placement;
            let spread = Spread::new(&self.workers, requirements, shape, placement);
            self.spreads.insert(key, spread);
        }

        // Every plan makes progress, however small its budget.
        let steps = self.steps_left.max(MIN_GRANTS);
        let most = wanted
            .min(self.allowance(head, shape))
            .min(self.tasks_left as u64)
            .min(steps as u64);
        if most == 0 {
            return 0;
        }

        let mut granted = self.place_retries(head, alternative, most);
        granted += self.place_near(head, alternative, most - granted);

        let rest = (most - granted) as usize;
        let spread = self.spreads.get_mut(&key).expect("it was made");
        let allotments = spread.take(&mut self.workers, requirements, shape, rest, &[]);
        granted + self.hand_out(head, &allotments, alternative, GrantKind::Now)
    }
}
