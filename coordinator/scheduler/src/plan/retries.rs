//! Placement of tasks that failed to stage. On a quiet grid the usual order picks the same worker every time, so one
//! broken disk would use up a task's attempts, and no success elsewhere would give evidence for a quarantine.

use super::{
    Planner,
    grants::{Allotment, GrantKind},
    lanes::Head,
    spread::SpreadKey,
};
use crate::job::Job;

impl<'s> Planner<'s> {
    /// Grants up to `most` of a head's next tasks for as long as they have failed to stage, and returns how many. Each goes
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
            && has_just_failed_to_stage(job, ordinal)
        {
            let failed_workers = self.workers_that_failed_to_stage(job, ordinal);
            let allotments = self.take_avoiding(head, alternative, &failed_workers);
            if self.hand_out(head, &allotments, alternative, GrantKind::Now) == 0 {
                break;
            }
            granted += 1;
        }
        granted
    }

    /// The positions of the workers on which a task has failed to stage, the oldest failure first.
    fn workers_that_failed_to_stage(&self, job: &Job, ordinal: u32) -> Vec<usize> {
        job.facts(ordinal)
            .into_iter()
            .filter(|attempt| attempt.failed_to_stage())
            .filter_map(|attempt| self.position_of(attempt.session))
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

pub(super) fn has_just_failed_to_stage(job: &Job, ordinal: u32) -> bool {
    job.newest_fact(ordinal)
        .is_some_and(|attempt| attempt.failed_to_stage())
}
