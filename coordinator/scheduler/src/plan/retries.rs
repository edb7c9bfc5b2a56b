//! Placement of tasks that failed to stage. On a quiet grid the usual order picks the same worker every time, so one
//! broken disk would use up a task's attempts, and no success elsewhere would give evidence for a quarantine.

use super::{Planner, lanes::Head};

impl<'s> Planner<'s> {
    /// Grants up to `most` of a head's next tasks for as long as they have failed to stage, and returns how many. Each goes
    /// to a worker on which it hasn't failed, if one has room now.
    pub(super) fn place_retries(&mut self, head: &Head<'s>, alternative: usize, most: u64) -> u64 {
        // This preference is no reason to start a machine.
        if !self.expected().is_empty() {
            return 0;
        }
        let requirements = &*head.bucket.requirements;
        let shape = &head.bucket.requirements.shapes[alternative];
        let job = self.job(head.job_id());
        let mut granted = 0;
        while granted < most
            && let Some(ordinal) = self.queued_from(head, self.next_ordinal(head))
            && job
                .newest_fact(ordinal)
                .is_some_and(|attempt| attempt.failed_to_stage())
        {
            let failures = job
                .facts(ordinal)
                .into_iter()
                .filter(|attempt| attempt.failed_to_stage());
            let avoided: Vec<usize> = failures
                .filter_map(|attempt| self.position_of(attempt.session))
                .collect();
            let spread = self
                .spreads
                .get_mut(&(&*head.bucket.queue, requirements, alternative))
                .expect("it was made");
            // If no other worker has room, the oldest failure is forgiven first.
            let shares = (0..=avoided.len())
                .map(|forgiven| {
                    spread.take(
                        &mut self.workers,
                        requirements,
                        shape,
                        1,
                        &avoided[forgiven..],
                    )
                })
                .find(|shares| !shares.is_empty())
                .unwrap_or_default();
            if self.hand_out(head, &shares, alternative, false) == 0 {
                break;
            }
            granted += 1;
        }
        granted
    }
}
