//! Every end that happens while a destination's outbox is open is sent there at least once and in order, unless that outbox
//! is full. The message tells of that end, even if the job was retried or removed since.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    Timestamp,
    internal::{RetryTasks, command::Command},
    v1::{Destination, TaskState},
};
use scheduler::{Event, Feature, Notice, Outbox, State, UnsentEnd};

use super::Oracle;
use crate::figures::Figures;

/// The label with which the workload marks the jobs that it gives a webhook.
pub(crate) const WEBHOOK_LABEL: &str = "webhook";
/// The label with which a job asks for events about its tasks.
pub(crate) const EVENTS_LABEL: &str = "events";
/// Even with the least memory that is simulated, an outbox with fewer ends than this drops none.
const LEAST_CAPACITY: u64 = 80;
/// An outbox has room for the copies of at least one changed job for each of this many bytes of the state's limit.
const LIMIT_BYTES_PER_COPY: u64 = 96 << 10;

#[derive(Debug, Default)]
pub(super) struct ExpectedEnds {
    /// The jobs and tasks that have ended, and were not retried since.
    ended: BTreeMap<UnsentEnd, Content>,
    /// The ends that are in each outbox, by position.
    waiting: [BTreeMap<u64, ExpectedEnd>; Destination::ALL.len()],
    /// The outboxes before the newest entry.
    before: [Outbox; Destination::ALL.len()],
}

#[derive(Debug)]
struct ExpectedEnd {
    end: UnsentEnd,
    content: Content,
    is_sent: bool,
    /// The entry that first retried or removed the job after this end.
    changed_index: Option<u64>,
    /// That change may have lost the content, because of older rules or for lack of room.
    may_be_lost: bool,
}

/// The facts by which a receiver tells one end of a job or task from another.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Content {
    state: i32,
    attempt: u32,
    end_time: Option<Timestamp>,
}

impl Content {
    fn of(state: &State, end: UnsentEnd) -> Option<Self> {
        let Some(ordinal) = end.task else {
            let job = state.job(end.job)?;
            return Some(Self {
                state: job.state,
                attempt: 0,
                end_time: job.end_time,
            });
        };

        let task = state.task(end.job, ordinal, false)?;
        Some(Self {
            state: task.state,
            attempt: task.attempt,
            end_time: None,
        })
    }
}

impl Oracle {
    /// Finds the ends of an entry by looking at its commands and at the jobs that it has changed, and not at the outboxes.
    pub(super) fn note_ends(&mut self, accepted: &[&Command], events: &[Event]) {
        let mut jobs = BTreeSet::new();
        for event in events {
            if let Event::JobChanged { job } = event {
                jobs.insert(*job);
            }
        }

        for command in accepted {
            match command {
                Command::RetryTasks(retry) => {
                    self.note_change(retry.job_id);
                    self.note_retry(retry);
                    jobs.insert(retry.job_id);
                }
                Command::RemoveJob(remove) => self.note_change(remove.job_id),
                _ => {}
            }
        }

        jobs.into_iter().for_each(|job| self.note_ends_of(job));
        Destination::ALL
            .into_iter()
            .for_each(|destination| self.follow_outbox(destination));
    }

    /// Marks the waiting ends of a job that is retried or removed.
    fn note_change(&mut self, job: u64) {
        let is_promised = self.promises("events", Feature::EveryEnd);
        let most_changes = self.state.memory().limit_bytes / LIMIT_BYTES_PER_COPY;

        for waiting in &mut self.owed.waiting {
            let changes: BTreeSet<(u64, u64)> = waiting
                .values()
                .filter_map(|one| Some((one.end.job, one.changed_index?)))
                .collect();
            let has_room = (changes.len() as u64) < most_changes;

            for one in waiting.values_mut() {
                if one.end.job == job && one.changed_index.is_none() {
                    one.changed_index = Some(self.applied);
                    one.may_be_lost = !is_promised || !has_room;
                }
            }
        }
    }

    /// Notes that a retry reopens a job and its skipped tasks. If they are skipped again at once, that is a new end.
    fn note_retry(&mut self, retry: &RetryTasks) {
        if !self.promises("events", Feature::EveryEnd) {
            return;
        }

        let skipped = i32::from(TaskState::Skipped);
        let reopens_skipped = !retry.failed_only
            && retry.tasks.is_empty()
            && (retry.states.is_empty() || retry.states.contains(&skipped));
        self.owed.ended.retain(|end, content| {
            let is_reopened = end.task.is_none() || (reopens_skipped && content.state == skipped);
            end.job != retry.job_id || !is_reopened
        });
    }

    fn note_ends_of(&mut self, job: u64) {
        let Some(labels) = self.state.labels(job) else {
            return;
        };
        let has_webhook = labels.contains_key(WEBHOOK_LABEL);
        let task_count = if labels.contains_key(EVENTS_LABEL) {
            self.state.job(job).map_or(0, |job| job.task_count as u32)
        } else {
            0
        };

        for task in (0..task_count).map(Some).chain([None]) {
            let end = UnsentEnd { job, task };
            let has_ended = match task {
                Some(ordinal) => self.state.task_has_ended(job, ordinal),
                None => self.state.job_has_ended(job),
            };

            if !has_ended {
                self.owed.ended.remove(&end);
            } else if !self.owed.ended.contains_key(&end)
                && let Some(content) = Content::of(&self.state, end)
            {
                self.owed.ended.insert(end, content);
                for destination in Destination::ALL {
                    if destination != Destination::Webhooks || (has_webhook && task.is_none()) {
                        self.expect_end(destination, end, content);
                    }
                }
            }
        }
    }

    /// Requires a new end to have a new position in an outbox that takes it.
    fn expect_end(&mut self, destination: Destination, end: UnsentEnd, content: Content) {
        let before = &self.owed.before[destination as usize];
        let now = self.state.outbox(destination);

        let is_wanted = destination != Destination::Accounting
            || end.task.is_none()
            || (before.takes_all_tasks() && now.takes_all_tasks());
        if !is_wanted || !before.is_open() || now.dropped() > before.dropped() {
            return;
        }

        let added = now.since(before.next_position());
        let Some((position, _)) = added
            .filter(|(_, notice)| *notice == Notice::End(end))
            .last()
        else {
            return self.violated(
                "events",
                format!("{end:?} is never sent to {destination:?}"),
            );
        };

        let expected = ExpectedEnd {
            end,
            content,
            is_sent: false,
            changed_index: None,
            may_be_lost: false,
        };
        self.owed.waiting[destination as usize].insert(position, expected);
    }

    /// Checks that an entry has taken only sent ends out of an outbox, and has dropped none without need.
    fn follow_outbox(&mut self, destination: Destination) {
        let now = self.state.outbox(destination).clone();
        let before = std::mem::replace(&mut self.owed.before[destination as usize], now.clone());

        let added = now.next_position() - before.next_position();
        if now.dropped() > before.dropped() && before.waiting() + added < LEAST_CAPACITY {
            self.violated(
                "events",
                "an outbox that had room dropped an end".to_owned(),
            );
        }
        if now.waiting() == before.waiting() + added {
            return;
        }

        let waiting = &mut self.owed.waiting[destination as usize];
        let gone: Vec<_> = waiting
            .extract_if(.., |position, _| !now.holds(*position))
            .collect();
        if let Some((_, lost)) = gone.iter().find(|(_, one)| !one.is_sent) {
            self.violated(
                "events",
                format!("{:?} never reached {destination:?}", lost.end),
            );
        }
    }

    /// Checks an end that a member sends from its own `state`.
    pub(crate) fn sent(
        &mut self,
        state: &State,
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

        let waiting = &mut self.owed.waiting[destination as usize];
        let overtakes = waiting
            .range(..position)
            .any(|(_, one)| one.end == end && !one.is_sent);
        let Some(expected) = waiting.get_mut(&position).filter(|one| !one.is_sent) else {
            return;
        };
        expected.is_sent = true;
        figures.sent += 1;

        figures.sent_after_change +=
            u64::from(expected.changed_index.is_some() && !expected.may_be_lost);

        let is_true = expected.may_be_lost || tells_truth(state, destination, position, expected);
        let is_accounted_late = destination == Destination::Accounting
            && end.task.is_none()
            && self.state.was_removed(end.job);
        let fault = if overtakes {
            "before an earlier end"
        } else if !is_true {
            "with the facts of another end, or none"
        } else if is_accounted_late {
            "after the job's removal"
        } else {
            return;
        };
        let detail = format!("{expected:?} is sent to {destination:?} {fault}");
        self.violated("events", detail);
    }

    /// Checks that no end is unsent; call it when the outboxes have drained.
    pub(crate) fn check_sent(&mut self) {
        for destination in Destination::ALL {
            let mut waiting = self.owed.waiting[destination as usize].values();
            if let Some(unsent) = waiting.find(|one| !one.is_sent) {
                let detail = format!("{:?} never reached {destination:?}", unsent.end);
                self.violated("events", detail);
            }
        }
    }
}

/// Whether a sender finds the content of an end: in a copy, or else in the job itself. Jobs in the history never change.
fn tells_truth(
    state: &State,
    destination: Destination,
    position: u64,
    expected: &ExpectedEnd,
) -> bool {
    let end = expected.end;

    let found = match state.outbox(destination).copy_for(end.job, position) {
        Some(copy) if copy.archived().is_some() => return true,
        Some(copy) => state
            .copied(copy)
            .and_then(|copied| Content::of(&copied, end)),
        None if state.gone(end.job).is_some() => return true,
        None => Content::of(state, end),
    };
    found == Some(expected.content)
}
