//! Changes to the priority and limits of a job that has not ended. They apply at once, also to running tasks.

use proto::{ErrorReason, internal::SetJob};

use super::{Transition, revisions::limit_running_revisions};
use crate::{
    Event, Outcome, Rejection, State,
    job::{JobSettings, Phase, admit_max_cost, admit_time_limit},
    limits,
    resources::requirements::Requirements,
};

impl State {
    pub(crate) fn admit_set_job(&self, set: &SetJob) -> Result<(), Rejection> {
        if self.has_ended("job_id", set.job_id)? {
            let message = format!("job {} has ended and can't be changed", set.job_id);
            return Err(Rejection::conflict(ErrorReason::JobEnded, message));
        }
        if self.nodes_of(set.job_id) > 0 && set.max_running.max(set.max_failures) > Some(0) {
            let field = if set.max_running > Some(0) {
                "max_running"
            } else {
                "max_failures"
            };
            return Err(Rejection::invalid(
                field,
                "the nodes of a multi-node job start and stop together",
            ));
        }
        if set.max_cost_nanos > Some(0) {
            admit_max_cost(
                self.jobs
                    .get(set.job_id)
                    .is_some_and(|job| job.settings.at_most_once),
            )?;
        }
        set.priority.map_or(Ok(()), |priority| {
            Rejection::within("priority", priority, limits::PRIORITY)
        })?;
        let limits = [
            ("time_limit", set.time_limit_ms),
            ("queue_time_limit", set.queue_time_limit_ms),
            ("total_time_limit", set.total_time_limit_ms),
        ];
        limits.into_iter().try_for_each(|(field, limit)| {
            limit.map_or(Ok(()), |limit| admit_time_limit(field, limit))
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
        let time_limit_ms = set
            .time_limit_ms
            .unwrap_or(before.requirements.time_limit_ms);
        let requirements = self.state.indexes.intern_requirements(Requirements {
            time_limit_ms,
            ..Requirements::clone(&before.requirements)
        });
        let settings = JobSettings {
            requirements,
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
            ..JobSettings::clone(&before)
        };
        let limits_changed = (settings.queue_time_limit_ms, settings.total_time_limit_ms)
            != (before.queue_time_limit_ms, before.total_time_limit_ms);
        self.replace_settings(id, settings);
        self.costly_jobs.extend(set.max_cost_nanos.map(|_| id));
        let now_ms = self.state.time_ms;
        let job = self.state.jobs.get_mut(id).expect("it was looked up");
        if limits_changed && job.released {
            // A job that had no such limit before starts counting now.
            let since = job.extra.as_deref().and_then(|extra| extra.released_ms);
            job.start_limits(since.unwrap_or(now_ms));
        }
        let reaches_former = set
            .time_limit_ms
            .is_some_and(|limit_ms| limit_running_revisions(job, limit_ms));
        if time_limit_ms != before.requirements.time_limit_ms || reaches_former {
            self.events.push(Event::TimeLimitChanged {
                job: id,
                time_limit_ms,
            });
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
        let grown: Vec<(u32, u64)> = job
            .records
            .iter()
            .filter(|(_, record)| matches!(record.phase, Phase::Pending) && record.memory_mib > 0)
            .map(|(ordinal, record)| (*ordinal, record.memory_mib))
            .collect();
        indexes.set_ready(id, job, false);
        for (ordinal, memory_mib) in &grown {
            indexes.set_grown(id, job, *ordinal, *memory_mib, false);
        }
        let before = *job.settings.shape();
        if *settings.shape() != before {
            let leased: Vec<u32> = job
                .records
                .iter()
                .filter(|(_, one)| one.lease().is_some())
                .map(|(at, _)| *at)
                .collect();
            for ordinal in leased {
                if let Some(lease) = job
                    .records
                    .get_mut(&ordinal)
                    .and_then(|record| record.lease_mut())
                {
                    // The lease must release the resources that it took, not the new ones.
                    lease.pinned.get_or_insert_with(|| Box::new(before));
                }
            }
        }
        indexes.release_settings(&job.settings);
        job.settings = indexes.intern(settings);
        indexes.use_settings(&job.settings);
        indexes.note_replaced_settings();
        for (ordinal, memory_mib) in grown {
            indexes.set_grown(id, job, ordinal, memory_mib, true);
        }
        // Settling updates the ready index, the deadlines and the counts.
        self.touch(id);
    }
}
