//! The validation of a submit: each job on its own, then all of them against the limits of the grid, owner and queues.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::{JobSubmission, SubmitJobs},
    ranges::{self, Effort},
};

use super::queue_of;
use crate::{
    Code, Feature, Rejection, State, limits,
    retention::{
        memory::footprint,
        owners::{self, Holdings},
    },
};

impl State {
    pub(crate) fn admit_submit(&self, submit: &SubmitJobs) -> Result<(), Rejection> {
        let jobs = self.jobs_in(submit)?;
        self.admit_jobs(
            submit.request.as_ref().map_or("", |request| &request.owner),
            &jobs,
        )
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
        let count = jobs.len();
        if count == 0 {
            return Err(Rejection::invalid(
                "specs",
                "there is no job in the request",
            ));
        }
        if count > limits::JOBS_IN_A_SUBMIT {
            let message = format!(
                "the request has {count} jobs, {} at most",
                limits::JOBS_IN_A_SUBMIT
            );
            return Err(
                Rejection::invalid("specs", message).hint("submit them in several requests")
            );
        }
        if owner.len() > limits::NAME_BYTES {
            return Err(Rejection::invalid(
                "owner",
                format!("the owner's name has {} bytes", owner.len()),
            ));
        }
        if !self.has(Feature::OwnerShares) && self.jobs.here() + count as u64 > limits::JOBS {
            let message = format!(
                "the grid is full: {} jobs of {}",
                self.jobs.here(),
                limits::JOBS
            );
            return Err(Rejection::exhausted(
                ErrorReason::TooManyJobs,
                "specs",
                message,
            ));
        }
        let mut tasks = 0;
        let mut spec_bytes = 0;
        let mut job_bytes = 0;
        let mut output_tasks = 0;
        let mut memory_bytes = 0;
        let mut by_queue: BTreeMap<&str, u64> = BTreeMap::new();
        let mut sizes = Vec::with_capacity(count);
        for job in jobs {
            let tasks_of_job = self.admit_job(owner, job, &sizes)?;
            self.admit_preemptible(job)?;
            sizes.push(tasks_of_job);
            tasks += tasks_of_job;
            spec_bytes += job.spec.len() as u64;
            job_bytes += owners::bytes_asked(job);
            output_tasks += if job.has_outputs { tasks_of_job } else { 0 };
            memory_bytes += footprint::of_submission(job);
            *by_queue.entry(queue_of(job)).or_default() += tasks_of_job;
        }
        if self.has(Feature::OwnerShares) {
            let jobs = count as u64;
            self.admit_share(
                owner,
                Holdings {
                    jobs,
                    tasks,
                    job_bytes,
                    output_tasks,
                    memory_bytes,
                    ..Holdings::default()
                },
            )?;
        } else {
            self.admit_sums(tasks, spec_bytes)?;
        }
        for (name, more) in by_queue {
            let queue = self.queues.get(name).expect("its queue was looked up");
            if queue.draining {
                let message = format!("queue `{name}` is drained: it takes no new jobs");
                return Err(Rejection::conflict(ErrorReason::QueueDraining, message)
                    .field("queue")
                    .hint("submit to another queue, or open it with `millgrid queue resume`"));
            }
            self.admit_waiting(owner, name, more)?;
        }
        Ok(())
    }

    /// Refuses tasks that would wait beyond what the queue, or an owner in it, may have.
    pub(in crate::apply) fn admit_waiting(
        &self,
        owner: &str,
        name: &str,
        more: u64,
    ) -> Result<(), Rejection> {
        let queue = self.queues.get(name).expect("its queue was looked up");
        let queued = queue.load.queued;
        let most = queue.limits.max_queued;
        if most > 0 && queued + more > most {
            let message =
                format!("queue `{name}` is full: {queued} of {most} tasks, {more} more asked");
            let hint = format!(
                "retry later or raise its limit with `millgrid queue set {name} --max-queued`"
            );
            return Err(Rejection::exhausted(ErrorReason::QueueFull, "queue", message).hint(hint));
        }
        let most = queue.quotas.of(owner).limits.max_queued;
        let queued = if most > 0 {
            queue.load_of(owner).queued
        } else {
            0
        };
        if most > 0 && queued + more > most {
            let message = format!(
                "`{owner}` has {queued} of {most} tasks waiting in queue `{name}`, {more} more asked"
            );
            let hint =
                format!("submit them when some have started; see `millgrid queue show {name}`");
            return Err(Rejection::exhausted(ErrorReason::OwnerQuota, "queue", message).hint(hint));
        }
        Ok(())
    }

    /// Checks the grid-wide totals, under rules that have no shares per owner.
    fn admit_sums(&self, tasks: u64, spec_bytes: u64) -> Result<(), Rejection> {
        let unended = self.indexes.owners.all.tasks;
        if unended + tasks > limits::UNENDED_TASKS {
            let message = format!(
                "the grid is full: {unended} of {} tasks have not ended, {tasks} more asked",
                limits::UNENDED_TASKS
            );
            return Err(
                Rejection::exhausted(ErrorReason::TooManyTasks, "array", message)
                    .hint("retry when some have ended"),
            );
        }
        if self.indexes.spec_bytes + spec_bytes > limits::SPECS_BYTES {
            let message = format!(
                "the specs of all jobs take {} bytes, the most there may be",
                self.indexes.spec_bytes
            );
            return Err(Rejection::exhausted(
                ErrorReason::SpecsFull,
                "specs",
                message,
            ));
        }
        Ok(())
    }

    /// Validates one job and returns its number of tasks. `sizes` has the task counts of the submit's earlier jobs.
    fn admit_job(&self, owner: &str, job: &JobSubmission, sizes: &[u64]) -> Result<u64, Rejection> {
        if job.spec.len() > limits::SPEC_BYTES {
            let message = format!(
                "the spec has {} bytes, {} at most",
                job.spec.len(),
                limits::SPEC_BYTES
            );
            return Err(
                Rejection::invalid("spec", message).hint("put large values into blobs or on S3")
            );
        }
        Rejection::at_most(
            "name",
            job.name.len(),
            limits::NAME_BYTES,
            "the name has {} bytes",
        )?;
        if !self.queues.contains_key(queue_of(job)) {
            let message = format!("there is no queue `{}`", job.queue);
            return Err(Rejection::new(
                Code::NotFound,
                ErrorReason::QueueNotFound,
                "queue",
                message,
            )
            .hint("list them with `millgrid queue ls`"));
        }
        admit_labels(&job.labels)?;
        Rejection::within("priority", job.priority, limits::PRIORITY)?;
        self.admit_needs(job)?;
        self.admit_newer_settings(job)?;
        self.admit_gang(owner, queue_of(job), job)?;
        // The effort of comparing the ranges was bounded before the command was proposed.
        let tasks = ranges::validate_within(&mut Effort::unbounded(), &job.ranges)
            .map_err(|why| Rejection::invalid("array.ranges", why.to_string()))?;
        if !job.is_array && job.nodes == 0 && (tasks != 1 || job.ranges[0].first != 0) {
            return Err(Rejection::invalid(
                "array.ranges",
                "a job that isn't an array has the index 0 alone",
            ));
        }
        self.admit_dependencies(job, tasks, sizes)?;
        admit_blob_count(job)?;
        self.admit_stored(&job.blobs)?;
        Ok(tasks)
    }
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
    let bad = |text: &str| text.len() > limits::LABEL_BYTES;
    match labels
        .iter()
        .find(|(name, value)| name.is_empty() || bad(name) || bad(value))
    {
        None => Ok(()),
        Some((name, _)) => {
            let most = limits::LABEL_BYTES;
            let start: String = name.chars().take(40).collect();
            let message =
                format!("the label `{start}` has an empty name, or more than {most} bytes");
            Err(Rejection::invalid("labels", message))
        }
    }
}
