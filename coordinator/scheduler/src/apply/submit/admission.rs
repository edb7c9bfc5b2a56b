//! The validation of a submit: the admission of all runnable work, and the checks of what only a new job has, such as
//! its indexes and dependencies.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::{JobSubmission, SubmitJobs},
    ranges::{self, Effort},
};

use super::queue_of;
use crate::{
    Feature, Rejection, State,
    apply::{admission::WorkKind, owner_of},
    limits,
    retention::{
        memory::footprint,
        owners::{self, Holdings},
    },
};

/// The sums over the jobs of one submit.
#[derive(Default)]
struct SubmitTotals<'j> {
    /// The amounts that the jobs add to their owner's holdings.
    holdings: Holdings,
    spec_bytes: u64,
    tasks_by_queue: BTreeMap<&'j str, u64>,
}

impl<'j> SubmitTotals<'j> {
    fn add(&mut self, job: &'j JobSubmission, tasks: u64) {
        self.holdings.jobs += 1;
        self.holdings.tasks += tasks;
        self.holdings.job_bytes += owners::bytes_asked(job);
        self.holdings.memory_bytes += footprint::of_submission(job);
        if job.has_outputs {
            self.holdings.output_tasks += tasks;
        }

        self.spec_bytes += job.spec.len() as u64;
        *self.tasks_by_queue.entry(queue_of(job)).or_default() += tasks;
    }
}

impl State {
    pub(crate) fn admit_submit(&self, submit: &SubmitJobs) -> Result<(), Rejection> {
        let jobs = self.jobs_in(submit)?;
        self.admit_jobs(owner_of(&submit.request), &jobs)
    }

    /// Refuses what a submit of these jobs would be refused for, except missing blobs, which it removes from them.
    pub fn check_submit(&self, owner: &str, jobs: &mut [JobSubmission]) -> Result<(), Rejection> {
        for job in jobs.iter_mut() {
            admit_blob_count(job)?;
            job.blobs.clear();
        }
        self.admit_jobs(owner, jobs)
    }

    /// Validates all jobs of one submit.
    pub(in crate::apply) fn admit_jobs(
        &self,
        owner: &str,
        jobs: &[JobSubmission],
    ) -> Result<(), Rejection> {
        admit_job_count(jobs.len())?;
        admit_owner_name(owner)?;
        if !self.has(Feature::OwnerShares) {
            self.admit_job_count_without_shares(jobs.len() as u64)?;
        }

        let mut totals = SubmitTotals::default();
        let mut sizes = Vec::with_capacity(jobs.len());
        for job in jobs {
            let tasks = self.admit_job(owner, job, &sizes)?;
            sizes.push(tasks);
            totals.add(job, tasks);
        }

        if !self.has(Feature::OwnerShares) {
            self.admit_totals_without_shares(&totals)?;
        }
        self.admit_room(
            WorkKind::Submit,
            owner,
            totals.holdings,
            &totals.tasks_by_queue,
        )
    }

    /// Checks the grid-wide number of jobs, under rules that have no shares per owner.
    fn admit_job_count_without_shares(&self, more: u64) -> Result<(), Rejection> {
        let count = self.jobs.here();
        if count + more <= limits::JOBS {
            return Ok(());
        }

        let message = format!("the grid is full: {count} jobs of {}", limits::JOBS);
        Err(Rejection::exhausted(
            ErrorReason::TooManyJobs,
            "specs",
            message,
        ))
    }

    /// Checks the grid-wide number of tasks and size of specs, under rules that have no shares per owner.
    fn admit_totals_without_shares(&self, totals: &SubmitTotals) -> Result<(), Rejection> {
        let unended = self.indexes.owners.all.tasks;
        let more = totals.holdings.tasks;
        let most = limits::UNENDED_TASKS;
        if unended + more > most {
            let message = format!(
                "the grid is full: {unended} of {most} tasks have not ended, {more} more asked"
            );
            let hint = "retry when some have ended";
            return Err(
                Rejection::exhausted(ErrorReason::TooManyTasks, "array", message).hint(hint),
            );
        }

        let spec_bytes = self.indexes.spec_bytes;
        if spec_bytes + totals.spec_bytes > limits::SPECS_BYTES {
            let message =
                format!("the specs of all jobs take {spec_bytes} bytes, the most there may be");
            return Err(Rejection::exhausted(
                ErrorReason::SpecsFull,
                "specs",
                message,
            ));
        }

        Ok(())
    }

    /// Validates one job and returns its number of tasks. `earlier_sizes` has the task counts of the submit's earlier
    /// jobs.
    fn admit_job(
        &self,
        owner: &str,
        job: &JobSubmission,
        earlier_sizes: &[u64],
    ) -> Result<u64, Rejection> {
        self.admit_terms(WorkKind::Submit, owner, job)?;

        let tasks = admit_ranges(job)?;
        self.admit_dependencies(job, tasks, earlier_sizes)?;

        admit_blob_count(job)?;
        self.admit_stored(&job.blobs)?;
        self.admit_queue_policy(WorkKind::Submit, job)?;

        Ok(tasks)
    }
}

fn admit_job_count(count: usize) -> Result<(), Rejection> {
    if count == 0 {
        let message = "there is no job in the request";
        return Err(Rejection::invalid("specs", message));
    }

    let most = limits::JOBS_IN_A_SUBMIT;
    if count > most {
        let message = format!("the request has {count} jobs, {most} at most");
        return Err(Rejection::invalid("specs", message).hint("submit them in several requests"));
    }

    Ok(())
}

pub(super) fn admit_owner_name(owner: &str) -> Result<(), Rejection> {
    if owner.len() <= limits::NAME_BYTES {
        return Ok(());
    }

    let message = format!("the owner's name has {} bytes", owner.len());
    Err(Rejection::invalid("owner", message))
}

/// Validates the indexes of a job's tasks, and returns their number.
fn admit_ranges(job: &JobSubmission) -> Result<u64, Rejection> {
    // The effort of comparing the ranges was bounded before the command was proposed.
    let tasks = ranges::validate_within(&mut Effort::unbounded(), &job.ranges)
        .map_err(|why| Rejection::invalid("array.ranges", why.to_string()))?;

    let is_plain_job = !job.is_array && job.nodes == 0;
    let has_only_index_0 = tasks == 1 && job.ranges[0].first == 0;
    if is_plain_job && !has_only_index_0 {
        let message = "a job that isn't an array has the index 0 alone";
        return Err(Rejection::invalid("array.ranges", message));
    }

    Ok(tasks)
}

fn admit_blob_count(job: &JobSubmission) -> Result<(), Rejection> {
    Rejection::at_most(
        "array.rows",
        job.blobs.len(),
        limits::BLOBS_OF_A_JOB,
        "the job refers to {} blobs",
    )
}

pub(in crate::apply) fn admit_labels(labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
    Rejection::at_most(
        "labels",
        labels.len(),
        limits::LABELS,
        "there are {} labels",
    )?;

    let most = limits::LABEL_BYTES;
    for (name, value) in labels {
        if name.is_empty() || name.len() > most || value.len() > most {
            let message =
                format!("the label `{name:.40}` has an empty name, or more than {most} bytes");
            return Err(Rejection::invalid("labels", message));
        }
    }

    Ok(())
}
