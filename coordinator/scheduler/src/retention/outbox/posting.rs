//! Decides which ends enter which outbox.

use std::{iter::once, sync::Arc};

use proto::v1::{Destination, WebhookState, WebhookStatus};

use super::{Notice, Outbox, UnsentEnd};
use crate::{
    Feature, State,
    apply::ordinals_in,
    job::{Job, Span, TaskPhase, Tasks},
    limits,
};

/// The label, name and value, with which a job asks for events about its tasks.
const TASKS_LABEL: (&str, &str) = ("events", "tasks");

/// A job's tasks before a change that ends some of a range.
pub(crate) struct TasksBeforeChange {
    job: u64,
    tasks: Tasks,
    unended: u32,
}

impl Outbox {
    fn takes_tasks_of(&self, job: &Job) -> bool {
        self.open
            && match self.destination {
                Destination::Events => job
                    .settings
                    .labels
                    .get(TASKS_LABEL.0)
                    .is_some_and(|value| value == TASKS_LABEL.1),
                Destination::Accounting => self.all_tasks,
                Destination::Webhooks => false,
            }
    }

    /// Tasks may fill half of the `capacity`, so that they leave room for jobs.
    fn add_tasks(
        &mut self,
        job: u64,
        owner: Option<&Arc<str>>,
        ordinals: impl Iterator<Item = u32>,
        count: u32,
        capacity: usize,
    ) {
        let ends = ordinals.map(|ordinal| UnsentEnd {
            job,
            task: Some(ordinal),
        });
        self.add(
            owner,
            ends,
            count as usize,
            limits::UNSENT_TASK_ENDS.min(capacity / 2),
        );
    }

    pub(super) fn add_webhook(&mut self, job: u64, owner: Option<&Arc<str>>, capacity: usize) {
        let position = self.next;
        self.add(
            owner,
            once(UnsentEnd { job, task: None }),
            1,
            limits::UNSENT_WEBHOOKS.min(capacity),
        );
        let (state, detail) = match self.holds(position) {
            true => (WebhookState::Pending, ""),
            false => (
                WebhookState::Failed,
                "too many webhooks were waiting to be sent",
            ),
        };
        self.deliveries.record(
            job,
            position,
            &WebhookStatus {
                state: state.into(),
                detail: detail.to_owned(),
            },
        );
    }
}

impl State {
    pub(crate) fn post_job_end(&mut self, id: u64) {
        let Some(job) = self.jobs.get(id) else { return };
        let owner = self
            .has(Feature::OutboxShares)
            .then_some(&job.settings.owner);
        let capacity = self.outbox_capacity();
        for outbox in self
            .outboxes
            .by_destination
            .iter_mut()
            .filter(|outbox| outbox.open)
        {
            match outbox.destination {
                Destination::Events | Destination::Accounting => {
                    outbox.add(
                        owner,
                        once(UnsentEnd {
                            job: id,
                            task: None,
                        }),
                        1,
                        capacity,
                    );
                }
                Destination::Webhooks if job.settings.has_webhook => {
                    outbox.add_webhook(id, owner, capacity)
                }
                Destination::Webhooks => {}
            }
        }
    }

    pub(crate) fn post_skipped_slot(&mut self, schedule: u64, run: u32) {
        if self.outbox(Destination::Events).open {
            let owner = self
                .schedule_by_id(schedule)
                .map(|schedule| self.indexes.owner(&schedule.owner));
            let capacity = self.outbox_capacity();
            self.outbox_mut(Destination::Events).add(
                owner.as_ref(),
                once(Notice::Slot { schedule, run }),
                1,
                capacity,
            );
        }
    }

    /// Posts the ends of a run of tasks that have all just moved to one place, if that place is an end.
    pub(crate) fn post_task_ends(&mut self, id: u64, run: Span) {
        if self.may_post_task_ends()
            && let Some(job) = self.jobs.get(id)
        {
            let capacity = self.outbox_capacity();
            for outbox in self
                .outboxes
                .by_destination
                .iter_mut()
                .filter(|outbox| outbox.takes_tasks_of(job))
            {
                if TaskPhase::ENDS.contains(&job.tasks.place(run.first)) {
                    outbox.add_tasks(
                        id,
                        Some(&job.settings.owner),
                        run.first..run.end,
                        run.end - run.first,
                        capacity,
                    );
                }
            }
        }
    }

    /// The baseline that [`Self::post_ends_since`] compares with; absent if the ends of this job's tasks aren't sent.
    pub(crate) fn before_ends(&self, id: u64) -> Option<TasksBeforeChange> {
        let job = self.jobs.get(id).filter(|_| self.may_post_task_ends())?;
        let is_taken = self
            .outboxes
            .by_destination
            .iter()
            .any(|outbox| outbox.takes_tasks_of(job));
        is_taken.then(|| TasksBeforeChange {
            job: id,
            tasks: job.tasks.clone(),
            unended: job.counts.unended(),
        })
    }

    /// Posts the tasks that have ended since `before`, all of which lie in `span`.
    pub(crate) fn post_ends_since(&mut self, before: Option<TasksBeforeChange>, span: Span) {
        let Some(TasksBeforeChange {
            job: id,
            tasks,
            unended,
        }) = before
        else {
            return;
        };
        let job = self.jobs.get(id).expect("the job was there before");
        let count = unended - job.counts.unended();
        let capacity = self.outbox_capacity();
        for outbox in self
            .outboxes
            .by_destination
            .iter_mut()
            .filter(|outbox| outbox.takes_tasks_of(job))
        {
            outbox.add_tasks(
                id,
                Some(&job.settings.owner),
                job.tasks.ended_since(&tasks, span),
                count,
                capacity,
            );
        }
    }

    /// Under rules 6: posts all ended tasks of a changed range, also those that had ended before.
    pub(crate) fn post_changed_tasks(&mut self, id: u64, changed: Span) {
        if self.has(Feature::OutboxShares) {
            return;
        }
        let outbox = &mut self.outboxes.by_destination[Destination::Events as usize];
        let Some(job) = self.jobs.get(id).filter(|job| outbox.takes_tasks_of(job)) else {
            return;
        };
        let spans = [changed];
        for place in TaskPhase::ENDS {
            let count = job.tasks.count_of(&changed, place);
            outbox.add_tasks(
                id,
                None,
                ordinals_in(job, &spans, place),
                count,
                limits::UNSENT_ENDS,
            );
        }
    }

    /// Whether any outbox takes tasks as they end. Most grids thus skip the lookup of the job.
    fn may_post_task_ends(&self) -> bool {
        self.has(Feature::OutboxShares)
            && (self.outbox(Destination::Events).open
                || self.outbox(Destination::Accounting).all_tasks)
    }
}
