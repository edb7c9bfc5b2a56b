//! Trial tasks. A worker that is paused for a job gets one task after each pause, which shows whether it has recovered.
//!
//! A trial may cost a task, so there is none while other workers have room. It never reserves or evicts.

use super::{Planner, lanes::Head};
use crate::{job::Streak, resources::requirements::UnmetRequirement};

/// The most queued tasks among which a plan looks for one that hasn't failed on a worker.
const MAX_SEARCHED_TASKS: usize = 1_024;

impl<'s> Planner<'s> {
    /// Grants up to `most` tasks of a head on workers whose pause is over, and returns their number.
    pub(super) fn place_trials(&mut self, head: &Head<'s>, most: u64) -> u64 {
        let job = self.job(head.job_id());
        let Some(streaks) = job.streaks() else {
            return 0;
        };

        let mut granted = 0;
        for streak in job.pauses() {
            if granted == most || self.tasks_left == 0 {
                break;
            }

            let trial_ms = streaks.trial_ms(streak);
            if self.state.time_ms < trial_ms {
                self.wake_at(Some(trial_ms));
            } else if let Some(worker) = self.worker_for_trial(head, streak)
                && let Some(alternative) = self.alternative_for_trial(head, worker)
                && let Some(ordinal) = self.task_for_trial(head, worker)
            {
                self.grant_out_of_order(head, ordinal, worker, alternative);
                granted += 1;
            }
        }
        granted
    }

    /// The position of a streak's worker, if it has no trial yet and only the pause keeps the job from it.
    fn worker_for_trial(&self, head: &Head<'s>, streak: &Streak) -> Option<usize> {
        let job_id = head.job_id();
        let session = self.state.sessions.id_of(&streak.worker)?;
        let position = self.position_of(session)?;

        let unmet = head.requirements().unmet(self.workers[position].descriptor);
        let is_planned = self
            .grants
            .iter()
            .any(|run| run.session == session && run.job_id == job_id);
        let has_trial = is_planned || self.state.awaits_attempt(job_id, self.job(job_id), streak);

        (unmet == Some(UnmetRequirement::Paused) && !has_trial).then_some(position)
    }

    fn alternative_for_trial(&self, head: &Head<'s>, worker: usize) -> Option<usize> {
        let requirements = head.requirements();
        let mut shapes = requirements.shapes.iter();
        shapes.position(|shape| {
            self.workers[worker].fits(requirements, shape) && self.allowance(head, shape) > 0
        })
    }

    /// A head's first queued task that hasn't failed on a worker, and isn't on its last retry.
    fn task_for_trial(&mut self, head: &Head<'s>, worker: usize) -> Option<u32> {
        let job = self.job(head.job_id());
        let searched = if head.grown.is_some() {
            1
        } else {
            MAX_SEARCHED_TASKS
        };

        let mut from = self.next_ordinal(head);
        for _ in 0..searched {
            let ordinal = self.queued_from(head, from)?;
            if !job.is_on_last_retry(ordinal)
                && !self.failed_workers(job, ordinal).contains(&worker)
            {
                return Some(ordinal);
            }

            self.spend_steps(1);
            from = ordinal + 1;
        }
        None
    }
}
