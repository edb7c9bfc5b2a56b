//! Every end of a job or a task that happens while the outbox is open is sent at least once.

use std::collections::{BTreeMap, BTreeSet};

use scheduler::{Event, UnsentEnd};

use super::Oracle;
use crate::figures::Figures;

/// A job, or one of its tasks.
type Subject = (u64, Option<u32>);

#[derive(Debug, Default)]
pub(super) struct ExpectedEnds {
    ended: BTreeSet<Subject>,
    /// Ends that were not sent yet, each with the lowest position that it can have.
    unsent: BTreeMap<Subject, u64>,
    /// The outbox's next position before the newest entry; absent while it was closed.
    next: Option<u64>,
}

impl Oracle {
    /// Finds the ends of an entry by looking at the jobs that it has changed, and not at the outbox.
    pub(super) fn note_ends(&mut self, events: &[Event]) {
        let Self { state, owed, .. } = self;
        for event in events {
            let Event::JobChanged { job } = event else { continue };
            let Some(job) = state.job(*job).filter(|job| job.labels.contains_key("events")) else { continue };
            for task in (0..job.task_count as u32).map(Some).chain([None]) {
                if !task.map_or(state.job_has_ended(job.id), |ordinal| state.task_has_ended(job.id, ordinal)) {
                    owed.ended.remove(&(job.id, task));
                } else if owed.ended.insert((job.id, task)) {
                    owed.unsent.extend(owed.next.map(|next| ((job.id, task), next)));
                }
            }
        }
        let outbox = state.outbox();
        owed.next = outbox.is_open().then(|| outbox.first() + outbox.waiting());
    }

    pub(crate) fn sent(&mut self, position: u64, UnsentEnd { job, task }: UnsentEnd, figures: &mut Figures) {
        if self.owed.unsent.get(&(job, task)).is_some_and(|lowest| position >= *lowest) {
            self.owed.unsent.remove(&(job, task));
            figures.sent += 1;
        }
    }

    /// Checks that no end is unsent; call it when the outbox has drained.
    pub(crate) fn check_sent(&mut self) {
        if let Some(((job, task), _)) = self.owed.unsent.pop_first() {
            self.violated("events", format!("an end of job {job} (task: {task:?}) was never sent"));
        }
    }
}
