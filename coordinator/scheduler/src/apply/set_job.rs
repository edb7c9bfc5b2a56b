//! Changes to the priority and limits of a job that has not ended. They apply at once, also to running tasks.

use std::sync::Arc;

use bytes::Bytes;
use proto::{ErrorReason, internal::SetJob};

use super::{
    Transition,
    admission::{ChangedJob, WorkKind},
    revisions::limit_running_revisions,
};
use crate::{
    Event, Outcome, Rejection, State,
    job::{Job, JobSettings, Phase},
    resources::requirements::Requirements,
};

/// A task that is queued again with more memory than its job asks for.
struct GrownTask {
    ordinal: u32,
    memory_mib: u64,
}

impl State {
    pub(crate) fn admit_set_job(&self, set: &SetJob) -> Result<(), Rejection> {
        let id = set.job_id;
        if self.has_ended("job_id", id)? {
            let message = format!("job {id} has ended and can't be changed");
            return Err(Rejection::conflict(ErrorReason::JobEnded, message));
        }

        let job = self.jobs.get(id).expect("it has not ended");
        self.admit_changed_job(&ChangedJob {
            kind: WorkKind::NewLimits,
            job,
            settings: changed_settings(&job.settings, set),
            new_spec: Bytes::new(),
            queued_tasks: 0,
        })
    }
}

impl Transition<'_> {
    pub fn set_job(&mut self, set: &SetJob) -> Outcome {
        let id = set.job_id;
        let before = self
            .state
            .jobs
            .get(id)
            .expect("it was looked up")
            .settings
            .clone();
        let settings = changed_settings(&before, set);
        let time_limit_ms = settings.requirements.time_limit_ms;
        let changes_deadlines = settings.queue_time_limit_ms != before.queue_time_limit_ms
            || settings.total_time_limit_ms != before.total_time_limit_ms;

        self.replace_settings(id, settings);
        if set.max_cost_nanos.is_some() {
            self.costly_jobs.push(id);
        }

        let job = self.state.jobs.get_mut(id).expect("it was looked up");
        if changes_deadlines && job.released {
            // A job that had no such limit before starts counting now.
            let since_ms = job.extra.as_deref().and_then(|extra| extra.released_ms);
            job.start_limits(since_ms.unwrap_or(self.state.time_ms));
        }

        if set.time_limit_ms.is_some() {
            let changes_current = time_limit_ms != before.requirements.time_limit_ms;
            let reaches_former = limit_running_revisions(job, time_limit_ms);
            if changes_current || reaches_former {
                self.events.push(Event::TimeLimitChanged {
                    job: id,
                    time_limit_ms,
                });
            }
        }

        self.touch(id);
        Outcome::Job(id)
    }

    /// Replaces a job's settings, and moves its queued tasks to the matching buckets.
    pub(super) fn replace_settings(&mut self, id: u64, settings: JobSettings) {
        let State { jobs, indexes, .. } = &mut *self.state;
        let job = jobs.get_mut(id).expect("it was looked up");
        if *job.settings == settings {
            return;
        }

        // The buckets follow from the settings, so the tasks leave them while the old settings still hold.
        let grown = grown_tasks(job);
        indexes.set_ready(id, job, false);
        for task in &grown {
            indexes.set_grown(id, job, task.ordinal, task.memory_mib, false);
        }

        if settings.shape() != job.settings.shape() {
            pin_leases(job);
        }

        indexes.release_settings(&job.settings);
        let requirements = indexes.intern_requirements(Arc::unwrap_or_clone(settings.requirements));
        job.settings = indexes.intern(JobSettings {
            requirements,
            ..settings
        });
        indexes.use_settings(&job.settings);
        indexes.note_replaced_settings();

        for task in &grown {
            indexes.set_grown(id, job, task.ordinal, task.memory_mib, true);
        }
        // Settling updates the ready index, the deadlines and the counts.
        self.touch(id);
    }
}

/// A job's settings with the fields that a command sets.
fn changed_settings(before: &JobSettings, set: &SetJob) -> JobSettings {
    let mut requirements = Requirements::clone(&before.requirements);
    if let Some(time_limit_ms) = set.time_limit_ms {
        requirements.time_limit_ms = time_limit_ms;
    }

    JobSettings {
        requirements: Arc::new(requirements),
        priority: set.priority.unwrap_or(before.priority),
        max_running: set.max_running.unwrap_or(before.max_running),
        max_failures: set.max_failures.unwrap_or(before.max_failures),
        queue_time_limit_ms: set
            .queue_time_limit_ms
            .unwrap_or(before.queue_time_limit_ms),
        total_time_limit_ms: set
            .total_time_limit_ms
            .unwrap_or(before.total_time_limit_ms),
        max_cost_nanos: set.max_cost_nanos.unwrap_or(before.max_cost_nanos),
        ..before.clone()
    }
}

fn grown_tasks(job: &Job) -> Vec<GrownTask> {
    job.records
        .iter()
        .filter(|(_, record)| matches!(record.phase, Phase::Pending) && record.memory_mib > 0)
        .map(|(ordinal, record)| GrownTask {
            ordinal: *ordinal,
            memory_mib: record.memory_mib,
        })
        .collect()
}

/// Writes a job's current shape into its leases that have none of their own. After the shape has changed, a lease must
/// still release the resources that it took.
fn pin_leases(job: &mut Job) {
    let shape = *job.settings.shape();
    let leased: Vec<u32> = job
        .records
        .iter()
        .filter(|(_, record)| record.lease().is_some())
        .map(|(ordinal, _)| *ordinal)
        .collect();

    for ordinal in leased {
        let record = job.records.get_mut(&ordinal).expect("it was listed");
        let lease = record.lease_mut().expect("it was listed for its lease");
        lease.pinned.get_or_insert_with(|| Box::new(shape));
    }
}
