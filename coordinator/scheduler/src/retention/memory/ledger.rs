//! Keeps the sums of the jobs' footprints up to date.

use std::sync::Arc;

use imbl::OrdMap;

use super::footprint;
use crate::{
    State,
    job::{Job, JobSettings},
    retention::owners::Holdings,
    state::indexes::Indexes,
};

/// Derived: the memory of jobs, as far as it isn't in their owners' holdings.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ledger {
    /// The footprints of the ended jobs in the state.
    pub ended_bytes: u64,
    /// The footprints of all settings.
    pub settings_bytes: u64,
    /// The number of jobs with each value of the settings. An `Arc`'s count won't do, since clones of the state raise it.
    settings: OrdMap<Arc<JobSettings>, u64>,
}

fn memory(memory_bytes: u64) -> Holdings {
    Holdings {
        memory_bytes,
        ..Holdings::default()
    }
}

impl Indexes {
    /// Changes the footprint that is counted for a job: for its owner while it is open, and for the grid afterwards.
    pub fn count_footprint(&mut self, job: &Job, before: u64, now: u64) {
        if before == now {
            return;
        }
        if job.indexed.open {
            self.owners
                .change(&job.settings.owner, memory(before), memory(now));
        } else {
            self.ledger.ended_bytes = self.ledger.ended_bytes + now - before;
        }
    }

    /// Counts a job with these settings. The first one charges them to their owner.
    pub fn use_settings(&mut self, settings: &Arc<JobSettings>) {
        if let Some(jobs) = self.ledger.settings.get_mut(settings) {
            *jobs += 1;
        } else {
            self.ledger.settings.insert(settings.clone(), 1);
            self.ledger.settings_bytes += footprint::of_settings(settings);
            self.owners
                .add(&settings.owner, memory(footprint::of_settings(settings)));
        }
    }

    /// Undoes [`Self::use_settings`].
    pub fn release_settings(&mut self, settings: &Arc<JobSettings>) {
        let jobs = self
            .ledger
            .settings
            .get_mut(settings)
            .expect("a job's settings are counted");
        *jobs -= 1;
        if *jobs == 0 {
            self.ledger.settings.remove(settings);
            self.ledger.settings_bytes -= footprint::of_settings(settings);
            self.owners
                .take(&settings.owner, memory(footprint::of_settings(settings)));
        }
    }
}

impl State {
    /// Updates the footprint of every job that was added or changed since the last call.
    pub(crate) fn count_footprints(&mut self) {
        while let Some((id, job)) = self.jobs.pop_changed() {
            if job.records.is_empty() {
                // An emptied map keeps its last node, which is four times as large as the rest of a finished job.
                job.records = OrdMap::new();
            }
            let before = job.indexed.footprint;
            let now = footprint::of_job(job);
            job.indexed.footprint = now;
            self.indexes.count_footprint(job, before, now);
            self.history.recount(self.rules, id, job, before);
        }
    }
}
