//! The validation of a submit: each job on its own, then all of them against the limits of the grid, owner and queues.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::{JobSubmission, SubmitJobs},
    ranges::{self, Effort},
};

use super::queue_of;
use crate::{
    Feature, Rejection, State,
    apply::{owner_of, queues::queue_not_found},
    limits,
    retention::{
        memory::footprint,
        owners::{self, Holdings},
    },
    sharing::queue::Queue,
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
            self.admit_preemptible(job)?;
            sizes.push(tasks);
            totals.add(job, tasks);
        }

        if self.has(Feature::OwnerShares) {
            self.admit_share(owner, totals.holdings)?;
        } else {
            self.admit_totals_without_shares(&totals)?;
        }

        for (queue, tasks) in totals.tasks_by_queue {
            self.admit_undrained_queue(queue)?;
            self.admit_waiting(owner, queue, tasks)?;
        }

        Ok(())
    }

    fn admit_undrained_queue(&self, name: &str) -> Result<(), Rejection> {
        let queue = self.queues.get(name).expect("its queue was looked up");
        if !queue.draining {
            return Ok(());
        }

        let message = format!("queue `{name}` is drained: it takes no new jobs");
        Err(Rejection::conflict(ErrorReason::QueueDraining, message)
            .field("queue")
            .hint("submit to another queue, or open it with `millgrid queue resume`"))
    }

    /// Refuses `more` tasks if they would wait beyond what the queue, or an owner in it, may have.
    pub(in crate::apply) fn admit_waiting(
        &self,
        owner: &str,
        name: &str,
        more: u64,
    ) -> Result<(), Rejection> {
        let queue = self.queues.get(name).expect("its queue was looked up");
        admit_queue_limit(name, queue, more)?;
        admit_owner_quota(name, queue, owner, more)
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
        admit_spec_size(job)?;
        Rejection::at_most(
            "name",
            job.name.len(),
            limits::NAME_BYTES,
            "the name has {} bytes",
        )?;

        let queue = queue_of(job);
        if !self.queues.contains_key(queue) {
            return Err(queue_not_found("queue", &job.queue));
        }

        admit_labels(&job.labels)?;
        Rejection::within("priority", job.priority, limits::PRIORITY)?;
        self.admit_needs(job)?;
        self.admit_newer_settings(job)?;
        self.admit_gang(owner, queue, job)?;

        let tasks = admit_ranges(job)?;
        self.admit_dependencies(job, tasks, earlier_sizes)?;

        admit_blob_count(job)?;
        self.admit_stored(&job.blobs)?;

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

/// Refuses `more` tasks beyond the queue's `max_queued`, where 0 means no limit.
fn admit_queue_limit(name: &str, queue: &Queue, more: u64) -> Result<(), Rejection> {
    let queued = queue.load.queued;
    let most = queue.limits.max_queued;
    if most == 0 || queued + more <= most {
        return Ok(());
    }

    let message = format!("queue `{name}` is full: {queued} of {most} tasks, {more} more asked");
    let hint =
        format!("retry later or raise its limit with `millgrid queue set {name} --max-queued`");
    Err(Rejection::exhausted(ErrorReason::QueueFull, "queue", message).hint(hint))
}

/// Refuses `more` tasks beyond the `max_queued` of an owner's quota in a queue, where 0 means no limit.
fn admit_owner_quota(name: &str, queue: &Queue, owner: &str, more: u64) -> Result<(), Rejection> {
    let most = queue.quotas.of(owner).limits.max_queued;
    if most == 0 {
        return Ok(());
    }

    let queued = queue.load_of(owner).queued;
    if queued + more <= most {
        return Ok(());
    }

    let message = format!(
        "`{owner}` has {queued} of {most} tasks waiting in queue `{name}`, {more} more asked"
    );
    let hint = format!("submit them when some have started; see `millgrid queue show {name}`");
    Err(Rejection::exhausted(ErrorReason::OwnerQuota, "queue", message).hint(hint))
}

fn admit_spec_size(job: &JobSubmission) -> Result<(), Rejection> {
    let length = job.spec.len();
    let most = limits::SPEC_BYTES;
    if length <= most {
        return Ok(());
    }

    let message = format!("the spec has {length} bytes, {most} at most");
    Err(Rejection::invalid("spec", message).hint("put large values into blobs or on S3"))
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
