//! The invariants of each process that is started, and of each task that ends: I4, I11 and I12, by what really ran and
//! by what the log says.

use std::collections::BTreeMap;

use proto::v1::{Cause, DependencyCondition, JobSpec, JobState, TaskState};
use scheduler::{End, Event};
use worker_core::{Key, Task};

use super::{Oracle, is_over};
use crate::figures::Figures;

/// Attempts that the infrastructure may cost a task, apart from its retries.
const INFRASTRUCTURE_ATTEMPTS: usize = 10;

/// The ends of tasks, final unless a retry is asked for.
pub(super) type Ends = BTreeMap<(u64, u32), End>;

impl Oracle {
    /// A process was started.
    pub(crate) fn started(&mut self, task: &Task) {
        let key = task.key;
        if self.truths.insert(key, None).is_some() {
            self.violated("I4", format!("attempt {key} was started twice"));
        }
        self.check_start(task);
        self.check_barrier(key);
        self.check_revision(task);
        // A retry gives a task, and whatever waits for it, a new life.
        if self.retried.contains(&key.job) {
            return;
        }
        let requeue = task
            .job
            .spec
            .as_ref()
            .map(|spec| spec.requeue_exit as i32)
            .filter(|code| *code != 0);
        let earlier = self.truths.range(Key { attempt: 0, ..key }..key);
        let is_free = |key: &Key| {
            let is_requeue = requeue.is_some() && self.truths.get(key) == Some(&requeue);
            is_requeue || self.ended.get(key) == Some(&Cause::Preempted)
        };
        let free = earlier
            .filter(|(earlier, _)| self.peers(**earlier).iter().any(is_free))
            .count();
        let starts = self.starts(key.job, key.ordinal) - free;
        let retries = task
            .job
            .spec
            .as_ref()
            .and_then(|spec| spec.retry.as_ref())
            .map_or(0, |retry| retry.retries);
        if starts > 1 + retries as usize + INFRASTRUCTURE_ATTEMPTS {
            self.violated(
                "I12",
                format!("attempt {key} is start number {starts} with {retries} retries"),
            );
        }
        self.check_parents(key);
    }

    /// An attempt runs the spec of the revision that is recorded for it.
    fn check_revision(&mut self, task: &Task) {
        let key = task.key;
        let attempts = self
            .state
            .task(key.job, key.ordinal, true)
            .unwrap_or_default()
            .attempts;
        let Some(recorded) = attempts
            .iter()
            .find(|one| one.number == key.attempt && !one.worker.is_empty())
        else {
            return;
        };
        let ran = task.job.revision;
        let number = recorded.revision;
        let spec = self
            .state
            .spec_of_revision(key.job, number)
            .and_then(|spec| JobSpec::decode(spec).ok());
        if ran != number
            || spec.map(|spec| spec.env).as_ref() != task.job.spec.as_ref().map(|spec| &spec.env)
        {
            self.violated(
                "revision",
                format!("{key} runs a spec sent as revision {ran}, not that of revision {number}"),
            );
        }
    }

    /// The exit code that asks for another attempt fails no task, whatever is left of its retries.
    pub(super) fn check_requeue(
        &mut self,
        key: Key,
        exit_code: i32,
        end: End,
        figures: &mut Figures,
    ) {
        if self
            .state
            .submission(key.job)
            .is_some_and(|job| job.terms.requeue_exit as i32 == exit_code)
        {
            figures.requeues += 1;
            if end == End::Failed {
                self.violated(
                    "I12",
                    format!("attempt {key} asked for a requeue, and its task failed"),
                );
            }
        }
    }

    /// Whether a retry reopened a job: itself, or one that it waits for, directly or not.
    fn reopened(&self, job: u64) -> bool {
        let after = || {
            self.state
                .submission(job)
                .map(|job| job.after)
                .unwrap_or_default()
        };
        self.retried.contains(&job) || after().iter().any(|edge| self.reopened(edge.job_id))
    }

    /// No child runs before its parents have ended as it asks.
    fn check_parents(&mut self, key: Key) {
        let after = self
            .state
            .submission(key.job)
            .map(|job| job.after)
            .unwrap_or_default();
        for edge in after {
            let Some(parent) = self
                .state
                .job(edge.job_id)
                .filter(|_| !self.reopened(edge.job_id))
            else {
                continue;
            };
            let met = match edge.condition() {
                DependencyCondition::Success => parent.state() == JobState::Succeeded,
                DependencyCondition::Element => {
                    let twin = self.state.task(edge.job_id, key.ordinal, false);
                    twin.is_some_and(|twin| twin.state() == TaskState::Succeeded)
                }
                DependencyCondition::Any
                | DependencyCondition::Failure
                | DependencyCondition::ExitCode => is_over(parent.state()),
                DependencyCondition::Unsuccessful => {
                    is_over(parent.state()) && parent.state() != JobState::Succeeded
                }
                DependencyCondition::Unspecified => true,
            };
            if !met {
                let on = edge.condition();
                let state = parent.state();
                self.violated(
                    "I11",
                    format!(
                        "{key} was started, job {} before it ({on:?}) is {state:?}",
                        edge.job_id
                    ),
                );
            }
        }
    }

    /// Notes that a client's retry of an ended job, which is about to be sent, makes it wait for other jobs again.
    pub(crate) fn expect_waiting_again(&mut self, job: u64, dependencies: Vec<u64>) {
        self.awaited_again.insert(job, dependencies);
    }

    /// Such a job gets no grant until those jobs have ended again.
    pub(super) fn check_waiting_again(&mut self, events: &[Event], figures: &mut Figures) {
        for event in events {
            let Event::Granted { key, .. } = event else {
                continue;
            };
            let Some(dependencies) = self.awaited_again.remove(&key.job_id) else {
                continue;
            };

            figures.waited_again += 1;
            if let Some(open) = dependencies
                .iter()
                .find(|id| !self.state.job_has_ended(**id))
            {
                let detail = format!("job {} starts while job {open} runs again", key.job_id);
                self.violated("I11", detail);
            }
        }
    }

    pub(crate) fn was_started(&self, key: Key) -> bool {
        self.truths.contains_key(&key)
    }

    /// The total number of a task's starts.
    pub(crate) fn starts(&self, job: u64, ordinal: u32) -> usize {
        let low = Key {
            job,
            ordinal,
            attempt: 0,
        };
        let high = Key {
            job,
            ordinal,
            attempt: u32::MAX,
        };
        self.truths.range(low..=high).count()
    }

    /// A task has ended for good by the end of an attempt.
    pub(super) fn task_ended(&mut self, key: Key, end: End) {
        if matches!(end, End::Retried { .. } | End::Publishing) {
            return;
        }
        if let Some(before) = self.ends.insert((key.job, key.ordinal), end)
            && !self.retried.contains(&key.job)
        {
            self.violated(
                "I11",
                format!("{key} ended its task as {end:?}, which had ended as {before:?}"),
            );
        }
    }
}
