//! Aggregates over many jobs or tasks, as `InsightService` shows them.
//!
//! Each examines up to [`INSIGHT_SCAN`] jobs, tasks or attempts, which takes too long for the thread that applies
//! entries. Call them on a clone of the state.

mod counts;
mod flow;
mod load;
mod task_map;
mod timeline;
mod usage;

pub use self::{counts::Grouping, timeline::TimelineQuery};
use crate::{State, job::Job, limits::INSIGHT_SCAN};

impl State {
    /// The newest [`INSIGHT_SCAN`] jobs in the state, newest first, and whether there are older ones.
    fn newest_jobs(&self) -> (Vec<(u64, &Job)>, bool) {
        let older = (self.jobs.here() as usize).saturating_sub(INSIGHT_SCAN);
        let mut jobs: Vec<_> = self.jobs.iter().skip(older).collect();
        jobs.reverse();
        (jobs, older > 0)
    }
}
