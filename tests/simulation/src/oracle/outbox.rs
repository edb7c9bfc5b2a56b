//! Every end that happens while a destination's outbox is open is sent there at least once, unless that outbox itself is full.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{Destination, Job};
use scheduler::{Event, Outbox, UnsentEnd};

use super::Oracle;
use crate::figures::Figures;

/// The label with which the workload marks the jobs that it gives a webhook.
pub(crate) const WEBHOOK_LABEL: &str = "webhook";
/// Even with the least memory that is simulated, an outbox with fewer ends than this drops none.
const LEAST_CAPACITY: u64 = 80;

/// A job, or one of its tasks.
type Subject = (u64, Option<u32>);

#[derive(Debug, Default)]
pub(super) struct ExpectedEnds {
    ended: BTreeSet<Subject>,
    /// Ends that were not sent yet, each with the lowest position that it can have.
    unsent: BTreeMap<(Destination, Subject), u64>,
    /// The outboxes before the newest entry.
    before: [Outbox; Destination::ALL.len()],
}

impl Oracle {
    /// Finds the ends of an entry by looking at the jobs that it has changed, and not at the outboxes.
    pub(super) fn note_ends(&mut self, events: &[Event]) {
        let Self { state, owed, .. } = self;
        let now = Destination::ALL.map(|destination| state.outbox(destination).clone());
        for event in events {
            let Event::JobChanged { job } = event else {
                continue;
            };
            let Some(job) = state
                .job(*job)
                .filter(|job| job.labels.contains_key("events"))
            else {
                continue;
            };
            for task in (0..job.task_count as u32).map(Some).chain([None]) {
                if !task.map_or(state.job_has_ended(job.id), |ordinal| {
                    state.task_has_ended(job.id, ordinal)
                }) {
                    owed.ended.remove(&(job.id, task));
                } else if owed.ended.insert((job.id, task)) {
                    owed.expect(&now, &job, task);
                }
            }
        }
        let dropped_early = owed.before.iter().zip(&now).any(|(before, now)| {
            let most_waiting = before.waiting() + now.next_position() - before.next_position();
            now.dropped() > before.dropped() && most_waiting < LEAST_CAPACITY
        });
        owed.before = now;
        if dropped_early {
            self.violated(
                "events",
                "an outbox that had room dropped an end".to_owned(),
            );
        }
    }

    pub(crate) fn sent(
        &mut self,
        destination: Destination,
        position: u64,
        end: UnsentEnd,
        figures: &mut Figures,
    ) {
        let lacks_webhook = self
            .state
            .labels(end.job)
            .is_some_and(|labels| !labels.contains_key(WEBHOOK_LABEL));
        if destination == Destination::Webhooks && (end.task.is_some() || lacks_webhook) {
            self.violated(
                "events",
                format!("{end:?} was sent to a webhook that it doesn't have"),
            );
        }
        let key = (destination, (end.job, end.task));
        if self
            .owed
            .unsent
            .get(&key)
            .is_some_and(|lowest| position >= *lowest)
        {
            self.owed.unsent.remove(&key);
            figures.sent += 1;
            if destination == Destination::Accounting
                && end.task.is_none()
                && self.state.was_removed(end.job)
            {
                self.violated(
                    "events",
                    format!("job {} was removed before it was accounted", end.job),
                );
            }
        }
    }

    /// Checks that no end is unsent; call it when the outboxes have drained.
    pub(crate) fn check_sent(&mut self) {
        if let Some(((destination, (job, task)), _)) = self.owed.unsent.pop_first() {
            self.violated(
                "events",
                format!("an end of job {job} (task: {task:?}) never reached {destination:?}"),
            );
        }
    }
}

impl ExpectedEnds {
    fn expect(&mut self, outboxes: &[Outbox], job: &Job, task: Option<u32>) {
        for ((destination, before), now) in
            Destination::ALL.into_iter().zip(&self.before).zip(outboxes)
        {
            let is_wanted = match destination {
                Destination::Events => true,
                Destination::Accounting => {
                    task.is_none() || (before.takes_all_tasks() && now.takes_all_tasks())
                }
                Destination::Webhooks => task.is_none() && job.labels.contains_key(WEBHOOK_LABEL),
            };
            if is_wanted && before.is_open() && now.dropped() == before.dropped() {
                self.unsent
                    .insert((destination, (job.id, task)), before.next_position());
            }
        }
    }
}
