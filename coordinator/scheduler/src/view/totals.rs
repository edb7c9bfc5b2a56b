//! The resources that attempts held and used, added up for accounting.

use proto::v1::Resources;

use crate::{
    State,
    job::{CHUNK, EndedAttempt, Job},
};

/// Sums over the ended attempts that are still known, whatever their outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Totals {
    /// The number of attempts that started.
    pub attempts: u64,
    /// Their run time.
    pub seconds: f64,
    /// The CPU time that they used.
    pub cpu_seconds: f64,
    /// The run time of each, multiplied by the CPUs that its revision requests.
    pub requested_cpu_seconds: f64,
    /// The same for GPUs.
    pub requested_gpu_seconds: f64,
    /// The most memory that any of them used.
    pub max_memory_mib: u64,
}

/// The part of a job's or a task's usage that the grid had when it was restored.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Inherited {
    /// The sums over the attempts from before the restore.
    pub totals: Totals,
    /// The job's cost at the restore.
    pub cost_nanos: u64,
}

impl State {
    /// The totals of one task, or without an ordinal those of the whole job. The latter reads every attempt, so it doesn't
    /// belong on the core's thread.
    pub fn totals(&self, job: u64, ordinal: Option<u32>) -> Option<Totals> {
        totals_of(self.jobs.get(job)?, ordinal, |_| true)
    }

    /// The totals of a job as they were at an earlier end, by the wall clock.
    pub fn totals_at(&self, job: u64, end_ms: i64) -> Option<Totals> {
        totals_of(self.jobs.get(job)?, None, |attempt| {
            attempt.granted_wall_ms <= end_ms
        })
    }

    /// The usage of a task or a job from before the restore after which sessions begin at `first_session`.
    pub fn inherited(
        &self,
        id: u64,
        ordinal: Option<u32>,
        first_session: u64,
    ) -> Option<Inherited> {
        let job = self.jobs.get(id)?;
        let totals = totals_of(job, ordinal, |attempt| attempt.session < first_session)?;
        let since = totals_of(job, ordinal, |attempt| attempt.session >= first_session)?;

        // A job that was in the history at the restore has no record of its cost then, but it hasn't run since either.
        let is_unchanged = job.ended() && since.attempts == 0;
        let cost_nanos = match job.extra.as_deref() {
            Some(extra) if !is_unchanged => extra.restored_cost_nanos,
            Some(_) | None => job.cost_nanos(),
        };

        Some(Inherited { totals, cost_nanos })
    }
}

/// The sums over those attempts of a task, or of all tasks, that `counts` accepts.
fn totals_of(
    job: &Job,
    ordinal: Option<u32>,
    counts: impl Fn(&EndedAttempt) -> bool,
) -> Option<Totals> {
    let mut totals = Totals::default();
    let mut add_task = |ordinal: u32| {
        for attempt in job.facts(ordinal) {
            if counts(&attempt) {
                totals.add(job, &attempt);
            }
        }
    };

    match ordinal {
        Some(ordinal) if ordinal >= job.tasks.count() => return None,
        Some(ordinal) => add_task(ordinal),
        None => {
            for (number, chunk) in job.tasks.chunks_from(0) {
                let count = chunk
                    .facts
                    .as_ref()
                    .map_or(0, |facts| facts.newest.len() as u32);
                (0..count).for_each(|position| add_task(number * CHUNK + position));
            }
        }
    }

    Some(totals)
}

impl Totals {
    fn add(&mut self, job: &Job, attempt: &EndedAttempt) {
        let Some(start_ms) = attempt.start_ms else {
            return;
        };
        let run_ms = match attempt.run_ms {
            // A lost worker reports no run time. Its attempt is charged until the loss was noticed.
            0 => u64::try_from(attempt.end_ms.saturating_sub(start_ms)).unwrap_or(0),
            reported => reported,
        };
        let former = job
            .former_revisions()
            .get(attempt.revision as usize)
            .and_then(|former| former.resources);
        let requested: Resources = former.unwrap_or_else(|| (*job.settings.shape()).into());
        let seconds = run_ms as f64 / 1e3;
        self.attempts += 1;
        self.seconds += seconds;
        self.cpu_seconds += attempt.cpu_ms as f64 / 1e3;
        self.requested_cpu_seconds += seconds * requested.cpu_milli as f64 / 1e3;
        self.requested_gpu_seconds += seconds * f64::from(requested.gpus);
        self.max_memory_mib = self
            .max_memory_mib
            .max(attempt.max_memory_kib.div_ceil(1_024));
    }
}
