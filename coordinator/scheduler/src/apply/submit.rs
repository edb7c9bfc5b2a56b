//! Submits: the jobs of a request are accepted all together or not at all.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use imbl::OrdMap;
use proto::{
    ErrorReason,
    internal::{Dependency, JobSubmission, JobSubmissions, PutBlob, SubmitJobs, dependency::On},
    ranges::{self, Effort},
    template,
    v1::{DependencyCondition, JobState},
};

use super::{Transition, dependencies::state_word};
use crate::{
    Code, Event, Feature, Outcome, Rejection, State,
    job::{
        Array, Counts, Edge, HasJobTerms, Indexed, Job, JobSettings, OptionalTime, RareFields,
        Runs, TaskPhase, Tasks, Text, backoff_of,
    },
    limits,
    retention::{
        memory::footprint,
        owners::{self, Holdings},
    },
    sharing::queue::DEFAULT,
    submission::blobs::Hash,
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
    pub(super) fn admit_jobs(&self, owner: &str, jobs: &[JobSubmission]) -> Result<(), Rejection> {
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
    pub(super) fn admit_waiting(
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

    pub(super) fn admit_stored(&self, blobs: &[Bytes]) -> Result<(), Rejection> {
        for hash in blobs {
            let known =
                Hash::try_from(&hash[..]).is_ok_and(|hash| self.blobs.stored.contains_key(&hash));
            if !known {
                let message = "the job refers to a blob that isn't stored, or isn't any more";
                return Err(Rejection::conflict(ErrorReason::BlobNotFound, message)
                    .hint("upload it again: a blob that no job refers to is kept for an hour"));
            }
        }
        Ok(())
    }

    fn admit_dependencies(
        &self,
        job: &JobSubmission,
        tasks: u64,
        sizes: &[u64],
    ) -> Result<(), Rejection> {
        let position = sizes.len();
        if job.after.len() > limits::DEPENDENCIES {
            let message = format!(
                "the job waits for {} others, {} at most",
                job.after.len(),
                limits::DEPENDENCIES
            );
            return Err(Rejection::invalid("after", message)
                .hint("let a job in between wait for some of them"));
        }
        for dependency in &job.after {
            if dependency.condition() == DependencyCondition::Unspecified {
                return Err(Rejection::invalid(
                    "after",
                    "a dependency doesn't say on what: success, any end, failure, exit codes or element",
                ));
            }
            admit_exit_codes(dependency)?;
            let size = match dependency.on {
                Some(On::JobId(id)) => match (self.jobs.get(id), self.jobs.gone(id)) {
                    (Some(other), _) => u64::from(other.tasks.count()),
                    (None, Some(gone)) => {
                        admit_gone(id, gone.state, dependency)?;
                        // The outcome of a job in the history applies to all tasks alike, so sizes don't matter.
                        continue;
                    }
                    (None, None) => return Err(Rejection::job_not_found("after", id)),
                },
                Some(On::Position(other)) if (other as usize) < position => sizes[other as usize],
                Some(On::Position(other)) => {
                    let message = format!(
                        "job {position} of the request can't wait for job {other}, which isn't before it"
                    );
                    return Err(Rejection::invalid("edges", message));
                }
                None => return Err(Rejection::invalid("after", "a dependency names no job")),
            };
            if dependency.condition() == DependencyCondition::Element && size != tasks {
                let message =
                    format!("an array of {tasks} tasks can't wait task by task for one of {size}");
                return Err(
                    Rejection::invalid("after", message).hint("make both arrays of one size")
                );
            }
        }
        Ok(())
    }

    /// The jobs of a submit; those of one that was too large for an entry are read from the blobs that hold its parts.
    fn jobs_in<'a>(&self, submit: &'a SubmitJobs) -> Result<Cow<'a, [JobSubmission]>, Rejection> {
        if submit.parts.is_empty() {
            return Ok(Cow::Borrowed(submit.jobs.as_slice()));
        }
        let mut jobs = Vec::new();
        for hash in &submit.parts {
            let blob = Hash::try_from(&hash[..])
                .ok()
                .and_then(|hash| self.blobs.stored.get(&hash));
            let Some(blob) = blob else {
                let message = "a part of the request isn't stored, or isn't any more";
                return Err(
                    Rejection::conflict(ErrorReason::PartNotFound, message).hint("submit it again")
                );
            };
            let part = JobSubmissions::decode(blob.data.clone())
                .map_err(|_| Rejection::invalid("parts", "a part of the request can't be read"))?;
            jobs.extend(part.jobs);
            if jobs.len() > limits::JOBS_IN_A_SUBMIT {
                break;
            }
        }
        Ok(Cow::Owned(jobs))
    }

    pub(crate) fn admit_blob(&self, put: &PutBlob) -> Result<(), Rejection> {
        let length = put.data.len();
        if length == 0 || length > limits::BLOB_BYTES {
            let message = format!(
                "the blob has {length} bytes, not 1 to {}",
                limits::BLOB_BYTES
            );
            return Err(Rejection::invalid("data", message).hint("cut it into chunks"));
        }
        if put.owner.len() > limits::NAME_BYTES {
            return Err(Rejection::invalid(
                "owner",
                format!("the owner's name has {} bytes", put.owner.len()),
            ));
        }
        let is_stored = || {
            self.blobs
                .stored
                .contains_key(blake3::hash(&put.data).as_bytes())
        };
        if self.has(Feature::OwnerShares) {
            let admitted = self.admit_share(
                &put.owner,
                Holdings {
                    blob_bytes: length as u64,
                    ..Holdings::default()
                },
            );
            return if admitted.is_err() && is_stored() {
                Ok(())
            } else {
                admitted
            };
        }
        if self.blobs.bytes + length as u64 > limits::BLOBS_BYTES && !is_stored() {
            let message = format!(
                "all blobs together take {} bytes of {}",
                self.blobs.bytes,
                limits::BLOBS_BYTES
            );
            return Err(
                Rejection::exhausted(ErrorReason::BlobsFull, "data", message)
                    .hint("put the data on S3 instead"),
            );
        }
        Ok(())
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

/// Refuses a task-by-task dependency on a job in the history unless it succeeded: only its overall outcome is known.
fn admit_gone(id: u64, state: JobState, dependency: &Dependency) -> Result<(), Rejection> {
    if dependency.condition() != DependencyCondition::Element || state == JobState::Succeeded {
        return Ok(());
    }
    let message = format!(
        "job {id} {}, and has moved to the history: no task can wait for one of its tasks",
        state_word(state)
    );
    Err(Rejection::conflict(ErrorReason::JobMoved, message)
        .field("after")
        .hint("wait for its success, failure or end as a whole"))
}

fn admit_exit_codes(dependency: &Dependency) -> Result<(), Rejection> {
    let codes = &dependency.exit_codes;
    if dependency.condition() != DependencyCondition::ExitCode {
        return match codes.is_empty() {
            true => Ok(()),
            false => Err(Rejection::invalid(
                "after",
                "exit codes belong to a dependency on exit codes",
            )),
        };
    }
    if codes.is_empty() || codes.len() > limits::EXIT_CODES || codes.iter().any(|code| *code > 255)
    {
        let message = format!(
            "a dependency on exit codes names 1 to {}, each from 0 to 255",
            limits::EXIT_CODES
        );
        return Err(Rejection::invalid("after", message));
    }
    Ok(())
}

pub(super) fn admit_labels(labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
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

/// The name with `{job}` filled in, the one placeholder that has a value for a whole job.
fn name_of(asked: &str, job: u64, rules: u32) -> String {
    let value = |name: &str| (name == "job").then(|| job.to_string());
    let expanded = match rules {
        rules if rules >= Feature::LiteralBraces.since() => template::expand(asked, value),
        _ => template::expand_halving(asked, value),
    };
    expanded.unwrap_or_else(|_| asked.to_owned())
}

fn queue_of(job: &JobSubmission) -> &str {
    if job.queue.is_empty() {
        DEFAULT
    } else {
        &job.queue
    }
}

impl Transition<'_> {
    pub fn submit(&mut self, submit: &SubmitJobs) -> Outcome {
        let owner = submit.request.as_ref().map_or("", |request| &request.owner);
        let owner = self.state.indexes.owner(owner);
        let first = self.state.jobs.len() + 1;
        let jobs = self
            .state
            .jobs_in(submit)
            .expect("the parts were looked at");
        for job in jobs.iter() {
            self.accept(owner.clone(), first, job);
        }
        if self.state.has(Feature::MemoryLimit) {
            for hash in submit
                .parts
                .iter()
                .filter_map(|hash| Hash::try_from(&hash[..]).ok())
            {
                self.state.blobs.expire_soon(hash, self.state.time_ms);
            }
        }
        let count = jobs.len() as u32;
        Outcome::Jobs {
            first,
            count,
            duplicate: false,
        }
    }

    pub(super) fn accept(&mut self, owner: Arc<str>, first: u64, asked: &JobSubmission) {
        let state = &mut *self.state;
        let queue = state
            .queues
            .get_key_value(queue_of(asked))
            .expect("its queue was looked up")
            .0
            .clone();
        let (min_backoff_ms, max_backoff_ms) = backoff_of(asked);
        let requirements = state.indexes.intern_requirements(asked.requirements());
        let settings = JobSettings {
            min_backoff_ms,
            max_backoff_ms,
            ..asked.settings(owner, queue, requirements)
        };
        let settings = state.indexes.intern(settings);
        let count: u64 = asked.ranges.iter().map(proto::v1::IndexRange::count).sum();
        let count = u32::try_from(count).expect("an array's size was looked at");
        let edges: Vec<Edge> = asked
            .after
            .iter()
            .map(|dependency| Edge {
                job: match dependency.on {
                    Some(On::JobId(id)) => id,
                    Some(On::Position(position)) => first + u64::from(position),
                    None => unreachable!("dependencies were looked at"),
                },
                condition: dependency.condition(),
                exit_codes: dependency.exit_codes.as_slice().into(),
                met: false,
            })
            .collect();
        let blobs: Vec<Hash> = asked
            .blobs
            .iter()
            .filter_map(|hash| Hash::try_from(&hash[..]).ok())
            .collect();
        for hash in &blobs {
            state.blobs.take_up(hash);
        }
        // Tasks with a task-by-task dependency start out blocked.
        let by_task = asked.sequential || edges.iter().any(Edge::is_by_task);
        let (place, counts) = match by_task {
            true => (
                TaskPhase::Blocked,
                Counts {
                    blocked: count,
                    ..Counts::default()
                },
            ),
            false => (
                TaskPhase::Pending,
                Counts {
                    pending: count,
                    ..Counts::default()
                },
            ),
        };
        let ranges = (asked.is_array || asked.nodes > 0).then(|| Array::new(asked.ranges.clone()));
        let not_before_ms = asked.not_before_ms;
        let extra =
            (ranges.is_some() || not_before_ms.is_some() || !edges.is_empty() || !blobs.is_empty())
                .then(|| {
                    Box::new(RareFields {
                        ranges,
                        after: edges,
                        blobs,
                        not_before_ms,
                        ..RareFields::default()
                    })
                });
        let id = state.jobs.len() + 1;
        let mut job = Job {
            // The spec is copied: a slice would keep the whole entry in memory.
            text: Text::new(&name_of(&asked.name, id, state.rules), &asked.spec),
            settings,
            tasks: Tasks::new(count, place),
            records: OrdMap::new(),
            counts,
            created_ms: state.wall_ms,
            started_ms: OptionalTime::NONE,
            ended_ms: OptionalTime::NONE,
            ended_s: 0,
            highest_attempt: 0,
            runs: Runs::default(),
            held: asked.hold,
            released: asked.after.is_empty() && not_before_ms.is_none(),
            extra,
            indexed: Indexed::default(),
        };
        if job.released {
            job.start_limits(state.time_ms);
        }
        let newest_before = state.indexes.newest.get(&job.settings.owner).copied();
        let twins: Vec<u64> = job
            .after()
            .iter()
            .filter(|edge| edge.is_by_task())
            .map(|edge| edge.job)
            .collect();
        state.indexes.add_job(id, &job);
        state.jobs.push(job);
        // The owner's previous newest job may now move to the history; jobs that this job needs task by task may not.
        for other in newest_before.into_iter().chain(twins) {
            state.weigh_for_history(other);
        }
        self.touch_range(id, 0, count);
        // Jobs of the same submit come in order, so that what this one waits for is settled.
        self.settle();
        self.weigh_dependencies(id);
        if by_task {
            self.weigh_twins(id, 0, count);
        }
        self.settle();
    }

    pub fn put_blob(&mut self, put: &PutBlob) -> Outcome {
        let hash = *blake3::hash(&put.data).as_bytes();
        let State {
            blobs,
            indexes,
            time_ms,
            ..
        } = &mut *self.state;
        let owner = indexes.owner(&put.owner);
        if !blobs.stored.contains_key(&hash) {
            self.events.push(Event::BlobStored { hash });
            indexes.owners.add(
                &owner,
                Holdings {
                    blob_bytes: put.data.len() as u64,
                    ..Holdings::default()
                },
            );
        }
        blobs.put(hash, &put.data, &owner, *time_ms);
        Outcome::Blob(hash)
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
