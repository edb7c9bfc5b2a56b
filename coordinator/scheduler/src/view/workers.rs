//! Lost workers, and the number of workers in each state.

use proto::v1::{self, WorkerState};

use super::{grid::condition, timestamp};
use crate::{State, limits, resources::session::Absence};

/// The number of every [`WorkerState`] is below this.
const STATE_NUMBERS: usize = 32;

/// The number of workers in each state.
#[derive(Debug, Clone, Copy, Default)]
pub struct WorkerCounts([u32; STATE_NUMBERS]);

impl WorkerCounts {
    /// Every state that a worker can have.
    pub fn states() -> impl Iterator<Item = WorkerState> {
        (1..STATE_NUMBERS as i32).filter_map(|number| WorkerState::try_from(number).ok())
    }

    /// The number of workers in a state.
    pub fn of(&self, state: WorkerState) -> u64 {
        self.0[state as usize].into()
    }
}

impl State {
    /// A worker that has no session, if it is remembered.
    pub fn lost_worker(&self, name: &str) -> Option<v1::Worker> {
        self.absences.get(name).map(lost_view)
    }

    /// The lost workers that are listed at this log time and whose names sort after `behind`, by name.
    pub fn lost_workers(&self, behind: &str, now_ms: u64) -> impl Iterator<Item = v1::Worker> {
        let absences = self.absences.named_after(behind);
        absences
            .filter(move |absence| is_listed(absence, now_ms))
            .map(lost_view)
    }

    /// Counts the workers at this log time. A lost worker with a cordon counts as cordoned, so that maintenance raises no alert.
    pub fn count_workers(&self, now_ms: u64) -> WorkerCounts {
        let present = self.sessions.values().map(|session| condition(session).0);
        let listed = self
            .absences
            .iter()
            .filter(|absence| is_listed(absence, now_ms));
        let absent = listed.map(|absence| match absence.cordoned {
            Some(_) => WorkerState::Cordoned,
            None => WorkerState::Lost,
        });

        let mut counts = WorkerCounts::default();
        for state in present.chain(absent) {
            counts.0[state as usize] += 1;
        }
        counts
    }
}

fn is_listed(absence: &Absence, now_ms: u64) -> bool {
    absence.cordoned.is_some() || now_ms < absence.since_ms + limits::LOST_WORKER_MS
}

fn lost_view(absence: &Absence) -> v1::Worker {
    let reason = match absence.cordoned.as_deref() {
        None => "it stopped responding".to_owned(),
        Some("") => "cordoned".to_owned(),
        Some(reason) => format!("cordoned: {reason}"),
    };

    v1::Worker {
        name: absence.worker.clone(),
        pool: absence.pool.clone(),
        state: WorkerState::Lost.into(),
        capacity: absence.capacity,
        free: Some(v1::Capacity::default()),
        join_time: Some(timestamp(absence.opened_ms)),
        reason,
        version: absence.version.clone(),
        ..v1::Worker::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_has_a_count() {
        let all = (1..10_000).filter_map(|number| WorkerState::try_from(number).ok());
        assert!(all.eq(WorkerCounts::states()));
    }
}
