//! Submits: the jobs of a request are accepted all together or not at all.

mod admission;
mod blobs;
mod dependencies;

pub(super) use admission::admit_labels;
pub(super) use blobs::valid_hashes;

use std::sync::Arc;

use imbl::OrdMap;
use proto::{
    internal::{Dependency, JobSubmission, SubmitJobs, dependency::On},
    template,
    v1::{DependencyCondition, IndexRange},
};

use super::{Transition, owner_of};
use crate::{
    Feature, Outcome, State,
    job::{
        Array, Counts, Edge, HasJobTerms, Indexed, Job, JobSettings, OptionalTime, RareFields,
        Runs, TaskPhase, Tasks, Text, backoff_of,
    },
    sharing::queue::DEFAULT,
    submission::blobs::Hash,
};

impl Transition<'_> {
    pub fn submit(&mut self, submit: &SubmitJobs) -> Outcome {
        let owner = self.state.indexes.owner(owner_of(&submit.request));
        let jobs = self
            .state
            .jobs_in(submit)
            .expect("the parts were looked at");

        let first_id = self.state.jobs.len() + 1;
        for job in jobs.iter() {
            self.accept(owner.clone(), first_id, job);
        }

        // The blobs that held the submit's parts are no longer needed.
        if self.state.has(Feature::MemoryLimit) {
            for hash in valid_hashes(&submit.parts) {
                self.state.blobs.expire_soon(hash, self.state.time_ms);
            }
        }

        Outcome::Jobs {
            first: first_id,
            count: jobs.len() as u32,
            duplicate: false,
        }
    }

    /// Adds an admitted job under the next id, and evaluates its dependencies. `first_id` is the id of the first job
    /// of the same submit.
    pub(super) fn accept(&mut self, owner: Arc<str>, first_id: u64, submission: &JobSubmission) {
        let id = self.state.jobs.len() + 1;
        let settings = self.state.intern_submitted_settings(owner, submission);
        let job = self
            .state
            .job_from_submission(id, first_id, settings, submission);
        let count = job.tasks.count();
        let starts_blocked = job.counts.blocked > 0;

        for hash in valid_hashes(&submission.blobs) {
            self.state.blobs.take_up(&hash);
        }
        self.state.insert_submitted_job(id, job);

        // Jobs of the same submit come in order, so that what this one waits for is settled.
        self.touch_range(id, 0, count);
        self.settle();

        self.weigh_dependencies(id);
        if starts_blocked {
            self.weigh_twins(id, 0, count);
        }
        self.settle();
    }
}

impl State {
    /// The settings of a submitted job, shared with all jobs that have the same.
    fn intern_submitted_settings(
        &mut self,
        owner: Arc<str>,
        submission: &JobSubmission,
    ) -> Arc<JobSettings> {
        let stored_queue = self.queues.get_key_value(queue_of(submission));
        let (queue, _) = stored_queue.expect("its queue was looked up");
        let requirements = self.indexes.intern_requirements(submission.requirements());
        let (min_backoff_ms, max_backoff_ms) = backoff_of(submission);

        self.indexes.intern(JobSettings {
            min_backoff_ms,
            max_backoff_ms,
            ..submission.settings(owner, queue.clone(), requirements)
        })
    }

    /// The record of a job that is submitted now. It is released unless it has a dependency or a start time.
    fn job_from_submission(
        &self,
        id: u64,
        first_id: u64,
        settings: Arc<JobSettings>,
        submission: &JobSubmission,
    ) -> Job {
        let index_count: u64 = submission.ranges.iter().map(IndexRange::count).sum();
        let count = u32::try_from(index_count).expect("an array's size was looked at");

        let mut counts = Counts::default();
        let tasks = if waits_by_task(submission) {
            counts.blocked = count;
            Tasks::new(count, TaskPhase::Blocked)
        } else {
            counts.pending = count;
            Tasks::new(count, TaskPhase::Pending)
        };

        let name = name_of(&submission.name, id, self.rules);
        let mut job = Job {
            // The spec is copied: a slice would keep the whole entry in memory.
            text: Text::new(&name, &submission.spec),
            settings,
            tasks,
            records: OrdMap::new(),
            counts,
            created_ms: self.wall_ms,
            started_ms: OptionalTime::NONE,
            ended_ms: OptionalTime::NONE,
            ended_s: 0,
            highest_attempt: 0,
            runs: Runs::default(),
            held: submission.hold,
            released: submission.after.is_empty() && submission.not_before_ms.is_none(),
            extra: rare_fields_of(submission, first_id),
            indexed: Indexed::default(),
        };

        if job.released {
            job.start_limits(self.time_ms);
        }
        job
    }

    /// Stores and indexes a new job, and updates which other jobs may move to the history.
    fn insert_submitted_job(&mut self, id: u64, job: Job) {
        let previous_newest = self.indexes.newest.get(&job.settings.owner).copied();
        let awaited_by_task: Vec<u64> = job
            .after()
            .iter()
            .filter(|edge| edge.is_by_task())
            .map(|edge| edge.job)
            .collect();

        self.indexes.add_job(id, &job);
        self.jobs.push(job);

        // The owner's previous newest job may now move to the history; jobs that this job needs task by task may not.
        if let Some(other) = previous_newest {
            self.weigh_for_history(other);
        }
        for other in awaited_by_task {
            self.weigh_for_history(other);
        }
    }
}

/// Whether a submitted job's tasks wait for single other tasks, and so start out blocked.
fn waits_by_task(submission: &JobSubmission) -> bool {
    let mut conditions = submission.after.iter().map(Dependency::condition);
    submission.sequential || conditions.any(|condition| condition == DependencyCondition::Element)
}

/// The rare fields of a submitted job; `None` if it needs none of them.
fn rare_fields_of(submission: &JobSubmission, first_id: u64) -> Option<Box<RareFields>> {
    let has_ranges = submission.is_array || submission.nodes > 0;
    let not_before_ms = submission.not_before_ms;
    let blobs: Vec<Hash> = valid_hashes(&submission.blobs).collect();
    let after: Vec<Edge> = submission
        .after
        .iter()
        .map(|dependency| edge_of(dependency, first_id))
        .collect();

    if !has_ranges && not_before_ms.is_none() && blobs.is_empty() && after.is_empty() {
        return None;
    }

    Some(Box::new(RareFields {
        ranges: has_ranges.then(|| Array::new(submission.ranges.clone())),
        after,
        blobs,
        not_before_ms,
        ..RareFields::default()
    }))
}

/// The edge of a dependency. A position within the submit counts from the job `first_id`.
fn edge_of(dependency: &Dependency, first_id: u64) -> Edge {
    let job = match dependency.on {
        Some(On::JobId(id)) => id,
        Some(On::Position(position)) => first_id + u64::from(position),
        None => unreachable!("dependencies were looked at"),
    };

    Edge {
        job,
        condition: dependency.condition(),
        exit_codes: dependency.exit_codes.as_slice().into(),
        met: false,
    }
}

/// The name with `{job}` filled in, the one placeholder that has a value for a whole job. A name that can't be expanded
/// stays as it is.
fn name_of(asked: &str, job: u64, rules: u32) -> String {
    let value_of = |placeholder: &str| (placeholder == "job").then(|| job.to_string());
    let expanded = if rules >= Feature::LiteralBraces.since() {
        template::expand(asked, value_of)
    } else {
        template::expand_halving(asked, value_of)
    };

    expanded.unwrap_or_else(|_| asked.to_owned())
}

pub(super) fn queue_of(job: &JobSubmission) -> &str {
    if job.queue.is_empty() {
        DEFAULT
    } else {
        &job.queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_by_the_rules_that_hold() {
        for (asked, older, newer) in [
            ("fit-{job}", "fit-41", "fit-41"),
            ("{{job}}", "{job}", "{job}"),
            ("{\"a\":{\"b\":1}}", "{\"a\":{\"b\":1}", "{\"a\":{\"b\":1}}"),
        ] {
            assert_eq!(
                [2, 3].map(|rules| name_of(asked, 41, rules)),
                [older, newer],
                "{asked}"
            );
        }
    }
}
