//! The workers without a session that the grid remembers: those that were lost, and those that are cordoned.
//!
//! A cordon is in its worker's session while there is one, and here in between.

use std::{ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};
pub(crate) use proto::internal::state_sessions::Absence;

use super::Session;
use crate::limits;

#[derive(Debug, Clone, Default)]
pub(crate) struct Absences {
    by_worker: OrdMap<Arc<str>, Arc<Absence>>,
    /// Derived: the workers without a cordon, by the log time at which they left.
    uncordoned: OrdSet<(u64, Arc<str>)>,
}

impl Absences {
    pub fn get(&self, worker: &str) -> Option<&Absence> {
        self.by_worker.get(worker).map(Arc::as_ref)
    }

    /// The workers whose names sort after `worker`, by name.
    pub fn named_after(&self, worker: &str) -> impl Iterator<Item = &Absence> {
        let names = (Bound::Excluded(worker), Bound::Unbounded);
        self.by_worker
            .range::<_, str>(names)
            .map(|(_, absence)| &**absence)
    }

    /// All workers, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Absence> {
        self.by_worker.values().map(Arc::as_ref)
    }

    pub fn cordon_count(&self) -> usize {
        self.by_worker.len() - self.uncordoned.len()
    }

    /// Remembers the worker of a session that ends at this log time.
    pub fn remember(&mut self, session: &Session, now_ms: u64) {
        let descriptor = &session.descriptor;
        self.insert(Absence {
            worker: descriptor.worker.to_string(),
            pool: descriptor.pool.clone(),
            capacity: Some(descriptor.capacity.into()),
            version: descriptor.version.clone(),
            opened_ms: descriptor.opened_ms,
            since_ms: now_ms,
            cordoned: session.cordoned.as_deref().map(str::to_owned),
        });
    }

    /// Adds or replaces a worker. That may push out the oldest one without a cordon.
    pub fn insert(&mut self, absence: Absence) {
        let worker: Arc<str> = absence.worker.as_str().into();
        self.remove(&worker);

        if absence.cordoned.is_none() {
            if self.uncordoned.len() >= limits::LOST_WORKERS
                && let Some((_, oldest)) = self.uncordoned.remove_min()
            {
                self.by_worker.remove(&oldest);
            }
            self.uncordoned.insert((absence.since_ms, worker.clone()));
        }
        self.by_worker.insert(worker, Arc::new(absence));
    }

    pub fn remove(&mut self, worker: &str) -> Option<Absence> {
        let (worker, absence) = self.by_worker.remove_with_key(worker)?;
        self.uncordoned.remove(&(absence.since_ms, worker));
        Some(Arc::unwrap_or_clone(absence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_forgets_the_oldest_worker_but_no_cordon() {
        let mut absences = Absences::default();
        for number in 0..limits::LOST_WORKERS as u64 + 2 {
            absences.insert(Absence {
                worker: format!("w{number}"),
                since_ms: number,
                cordoned: (number == 0).then(String::new),
                ..Absence::default()
            });
        }

        let is_known = ["w0", "w1", "w2"].map(|worker| absences.get(worker).is_some());
        assert_eq!(is_known, [true, false, true]);
        assert_eq!(absences.cordon_count(), 1);
    }
}
