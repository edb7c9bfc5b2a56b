//! The revisions of a job, and the one that each attempt runs with.

use proto::v1::{AttemptKey, Revision};

use super::timestamp;
use crate::{State, job::Job};

impl State {
    /// The number of a job's current revision.
    pub fn current_revision(&self, job: u64) -> u32 {
        self.jobs.get(job).map_or(0, Job::revision)
    }

    /// The revision of a leased attempt, and its time limit in milliseconds. Any other attempt gets the current ones.
    pub fn revision_of(&self, key: &AttemptKey) -> Option<(u32, u64)> {
        let job = self.jobs.get(key.job_id)?;
        if job.revision() == 0 {
            return Some((0, job.settings.requirements.time_limit_ms));
        }
        let record = job
            .records
            .get(&key.ordinal)
            .filter(|record| record.attempt == key.attempt);
        let number = record
            .and_then(|record| record.lease())
            .map_or(job.revision(), |lease| lease.revision);
        Some((number, time_limit_ms(job, number)))
    }

    /// The encoded spec of one revision, as in [`Self::spec`].
    pub fn spec_of_revision(&self, job: u64, number: u32) -> Option<&[u8]> {
        let job = self.jobs.get(job)?;
        let replaced = job
            .former_revisions()
            .get(number as usize..)?
            .iter()
            .find(|former| !former.spec.is_empty());
        Some(replaced.map_or(job.text.spec(), |former| &former.spec))
    }

    /// One revision, without the fields that come from its spec.
    pub fn revision(&self, job: u64, number: u32) -> Option<Revision> {
        let job = self.jobs.get(job)?;
        let (earlier, rest) = job.former_revisions().split_at_checked(number as usize)?;
        let limit = std::time::Duration::from_millis(time_limit_ms(job, number));
        Some(Revision {
            number,
            create_time: Some(timestamp(
                earlier
                    .last()
                    .map_or(job.created_ms, |former| former.replaced_ms),
            )),
            resources: rest
                .first()
                .map_or(Some((*job.settings.shape()).into()), |former| {
                    former.resources
                }),
            time_limit: limit.try_into().ok().filter(|_| !limit.is_zero()),
            ..Revision::default()
        })
    }
}

fn time_limit_ms(job: &Job, number: u32) -> u64 {
    job.former_revisions()
        .get(number as usize)
        .map_or(job.settings.requirements.time_limit_ms, |former| {
            former.time_limit_ms
        })
}
