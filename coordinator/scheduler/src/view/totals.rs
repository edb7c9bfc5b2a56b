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

impl State {
    /// The totals of one task, or without an ordinal those of the whole job. The latter reads every attempt, so it doesn't
    /// belong on the core's thread.
    pub fn totals(&self, job: u64, ordinal: Option<u32>) -> Option<Totals> {
        let job = self.jobs.get(job)?;
        let mut totals = Totals::default();
        let mut add_task = |ordinal: u32| {
            job.facts(ordinal)
                .iter()
                .for_each(|attempt| totals.add(job, attempt))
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
