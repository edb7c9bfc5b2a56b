//! The assignment of publications whose session has ended.

use std::collections::{BTreeMap, BTreeSet};

use proto::{internal::assign_publications::Assignment, v1::AttemptKey};

use super::Planner;
use crate::limits;

impl Planner<'_> {
    /// Assigns publications whose session ended to the `heard` sessions, round-robin. Publications need no capacity; a
    /// draining worker gets them only if there is no other worker.
    pub(super) fn publications(&self, heard: &BTreeSet<u64>) -> Vec<Assignment> {
        let mut turns = BTreeMap::new();
        let assign = |(job_id, ordinal): &(u64, u32)| {
            let job = self.state.jobs.get(*job_id)?;
            let attempt = AttemptKey {
                job_id: *job_id,
                ordinal: *ordinal,
                attempt: job.records.get(ordinal)?.attempt,
            };
            let needs = (
                &*job.settings.queue,
                self.state.needs_results_label(*job_id),
            );
            let sessions = turns
                .entry(needs)
                .or_insert_with(|| self.publishers(needs, heard).into_iter().cycle());
            Some(Assignment {
                attempt: Some(attempt),
                session: sessions.next()?,
            })
        };
        self.state
            .indexes
            .orphans
            .iter()
            .filter_map(assign)
            .take(limits::GRANTS_IN_AN_ENTRY)
            .collect()
    }

    /// The sessions that may publish for a queue. A publisher decides whether the task has succeeded, and acts for its owner.
    fn publishers(&self, (queue, needs_label): (&str, bool), heard: &BTreeSet<u64>) -> Vec<u64> {
        // An older worker would fail a publication to the grid's place for results.
        let serves = |id: &u64| {
            self.state.sessions.get(id).is_some_and(|session| {
                session.descriptor.serves(queue)
                    && (!needs_label
                        || session
                            .descriptor
                            .labels
                            .contains_key(proto::results::LABEL))
            })
        };
        let ready: Vec<u64> = self
            .workers
            .iter()
            .map(|worker| worker.session)
            .filter(serves)
            .collect();
        if ready.is_empty() {
            heard.iter().copied().filter(serves).collect()
        } else {
            ready
        }
    }
}
