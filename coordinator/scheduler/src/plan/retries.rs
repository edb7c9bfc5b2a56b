//! Placement of tasks that have failed. On a quiet grid the usual order picks the same worker every time, so one
//! broken worker would use up a task's attempts, and no success elsewhere would give evidence for a quarantine.

use proto::v1::Cause;

use super::{
    Planner,
    grants::{Allotment, GrantKind},
    lanes::Head,
    spread::SpreadKey,
};
use crate::{
    Feature, State,
    job::{EndedAttempt, Job},
};

impl<'s> Planner<'s> {
    /// Grants up to `most` of a head's next tasks for as long as they have just failed, and returns how many. Each goes
    /// to a worker on which it hasn't failed, if one has room now.
    pub(super) fn place_retries(&mut self, head: &Head<'s>, alternative: usize, most: u64) -> u64 {
        // This preference is no reason to start a machine.
        if !self.expected().is_empty() {
            return 0;
        }

        let job = self.job(head.job_id());
        let mut granted = 0;
        while granted < most
            && let Some(ordinal) = self.queued_from(head, self.next_ordinal(head))
            && has_just_failed(self.state, job, ordinal)
            && self.hints.holder(head.job_id(), ordinal).is_none()
        {
            let failed_workers = self.failed_workers(job, ordinal);
            let allotments = self.take_avoiding(head, alternative, &failed_workers);
            if self.hand_out(head, &allotments, alternative, GrantKind::Now) == 0 {
                break;
            }
            granted += 1;
        }
        granted
    }

    /// The positions of the workers on which a task has failed, the oldest failure first.
    pub(super) fn failed_workers(&self, job: &Job, ordinal: u32) -> Vec<usize> {
        let sessions = &self.state.sessions;
        // A live worker reports an attempt as lost when its own machine has failed it.
        let was_given_up = |attempt: &EndedAttempt| {
            attempt.cause == Cause::WorkerLost && sessions.get(&attempt.session).is_some()
        };

        job.facts(ordinal)
            .into_iter()
            .filter(|attempt| is_reason_to_move(self.state, job, attempt) || was_given_up(attempt))
            .filter_map(|attempt| sessions.id_of(sessions.worker_name(attempt.session)?))
            .filter_map(|session| self.position_of(session))
            .collect()
    }

    /// Takes capacity for one task outside the `failed_workers`. If there is none, it forgives them one by one, from the first.
    fn take_avoiding(
        &mut self,
        head: &Head<'s>,
        alternative: usize,
        failed_workers: &[usize],
    ) -> Vec<Allotment> {
        let requirements = head.requirements();
        let shape = &requirements.shapes[alternative];
        let key = SpreadKey::new(head, alternative);
        let spread = self.spreads.get_mut(&key).expect("it was made");

        for forgiven in 0..=failed_workers.len() {
            let avoided = &failed_workers[forgiven..];
            let allotments = spread.take(&mut self.workers, requirements, shape, 1, avoided);
            if !allotments.is_empty() {
                return allotments;
            }
        }
        Vec::new()
    }
}

/// Whether a queued task must get no hint, which could lead it back to a worker on which it has failed.
///
/// The tasks of a user's retry have no record. They may be a whole array, which would be slow without hints.
pub(super) fn must_choose_worker(state: &State, job: &Job, ordinal: u32) -> bool {
    job.newest_fact(ordinal).is_some_and(|attempt| {
        let is_automatic_retry = job.records.contains_key(&ordinal);
        attempt.failed_to_stage() || (is_automatic_retry && is_reason_to_move(state, job, &attempt))
    })
}

fn has_just_failed(state: &State, job: &Job, ordinal: u32) -> bool {
    job.newest_fact(ordinal)
        .is_some_and(|attempt| is_reason_to_move(state, job, &attempt))
}

fn is_reason_to_move(state: &State, job: &Job, attempt: &EndedAttempt) -> bool {
    if state.has(Feature::FailureStreaks) {
        job.may_blame_worker(attempt)
    } else {
        attempt.failed_to_stage()
    }
}
