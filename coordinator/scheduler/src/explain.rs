//! Explanations of why a task waits, why it failed or where it runs, from the planner's own predicates.

mod feasibility;
mod gangs;
mod infeasibility;
mod parent;
mod pauses;
mod place;
mod preemption;
mod reservations;
mod summary;
mod workers;

use prost_types::Timestamp;
use proto::v1::{self, Capacity, JobState, Reason, TaskState, WaitReason};

use self::feasibility::feasible;
pub use self::infeasibility::AbsentWorker;
pub(crate) use self::summary::describe_end;
use crate::{
    State,
    job::{Edge, Job, Phase, Record, TaskPhase},
    resources::requirements::Requirements,
    state::indexes::turn_of,
    view::state_of,
};

/// The largest instance that a pool could ever launch: configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// The pool's name.
    pub name: String,
    /// The capacity of that instance.
    pub largest: Capacity,
}

/// What is known about a wait. It is empty for a job or task that doesn't wait.
#[derive(Default)]
struct Wait {
    reasons: Vec<Reason>,
    /// The job's position in its queue.
    position: Option<u64>,
    /// The job just before it.
    ahead: Option<u64>,
    /// Clauses for the end of the summary.
    remarks: String,
    estimated_start_time: Option<Timestamp>,
}

impl State {
    /// Says why a job or one of its tasks waits, why it failed, or where it runs; `None` if it doesn't exist.
    pub fn explain(
        &self,
        id: u64,
        ordinal: Option<u32>,
        pools: &[Pool],
    ) -> Option<v1::Explanation> {
        let job = self.jobs.get(id)?;
        if ordinal.is_some_and(|ordinal| ordinal >= job.tasks.count()) {
            return None;
        }

        let wait = if is_waiting(job, ordinal) {
            self.explain_wait(id, job, ordinal, pools)
        } else {
            Wait::default()
        };

        let mut summary = match ordinal {
            Some(ordinal) => self.task_summary(id, job, ordinal, &wait.reasons),
            None => self
                .gang_summary(id, job)
                .unwrap_or_else(|| self.job_summary(id, job, &wait.reasons)),
        };
        summary += &wait.remarks;
        summary += &preemption::remark_on_evictions(job, ordinal);

        let concerns_failures =
            ordinal.is_none_or(|ordinal| job.tasks.place(ordinal) == TaskPhase::Failed);
        let worker_failures = concerns_failures
            .then(|| self.worker_failures(id))
            .flatten();
        if let Some(failures) = &worker_failures {
            summary += "; ";
            summary += &failures.describe(job.counts.failed.into());
        }

        let state = match ordinal {
            Some(ordinal) => state_of(job, ordinal),
            None => task_state_of(job.state()),
        };
        let shown_task = self.task_with_attempts(id, job, ordinal);
        let attempts_index = shown_task
            .as_ref()
            .and_then(|(ordinal, _)| job.index_of(*ordinal));
        let attempts = shown_task
            .map(|(_, task)| task.attempts)
            .unwrap_or_default();
        let claimant = job.extra.as_deref().map(|extra| extra.evicted_for);

        Some(v1::Explanation {
            job_id: id,
            index: ordinal.and_then(|ordinal| job.index_of(ordinal)),
            state: state as i32,
            summary,
            reasons: wait.reasons,
            position: wait.position,
            ahead: wait.ahead,
            estimated_start_time: wait.estimated_start_time,
            job_state: job.state() as i32,
            out_of_date: None,
            attempts,
            attempts_index,
            worker_failures,
            evicted_for: claimant.filter(|claimant| *claimant != 0),
        })
    }

    fn explain_wait(&self, id: u64, job: &Job, ordinal: Option<u32>, pools: &[Pool]) -> Wait {
        let requirements = self.requirements_of(job, ordinal);
        let mut reasons = self.reasons(id, job, ordinal, pools);
        if !reasons.is_empty()
            && let Some(reason) = self.reason_of_parent(job, &requirements)
        {
            reasons.insert(0, reason);
        }

        let mut why_not_preempting = None;
        let waits_only_for_workers = !reasons.is_empty() && reasons.iter().all(is_about_workers);
        if let Some(reason) = self.reason_of_evictions(id) {
            reasons.insert(0, reason);
        } else if waits_only_for_workers
            && self.has_eviction_right(job)
            && self.awaits_trial_to_evict(id, &requirements)
        {
            why_not_preempting = Some("it preempts nothing until a trial has failed".to_owned());
        } else if waits_only_for_workers {
            match self.reason_of_preemption(id, job, &requirements) {
                Some(reason) => reasons.insert(0, reason),
                None => why_not_preempting = self.why_not_preempting(job),
            }
        }

        let mut remarks = self.remark_on_reservation(id).unwrap_or_default();
        remarks.extend(self.add_next_trial(id, &requirements, &mut reasons));
        if let Some(why) = why_not_preempting {
            remarks += "; ";
            remarks += &why;
        }

        let estimated_start_time = if self.waits_for_queue_alone(id, &reasons) {
            self.estimated_start(id, job)
        } else {
            None
        };
        let (position, ahead) = self.position(id, job);

        Wait {
            reasons,
            position,
            ahead,
            remarks,
            estimated_start_time,
        }
    }

    /// Whether the pace of a job's queue predicts its start. That pace says nothing about reserved room.
    fn waits_for_queue_alone(&self, id: u64, reasons: &[Reason]) -> bool {
        let is_kept_out = reasons
            .iter()
            .any(|one| one.reason() == WaitReason::Priority && one.workers > 0);
        let is_reserved = is_kept_out || self.reservations().iter().any(|one| one.job_id == id);

        !is_reserved && reasons.iter().all(is_about_capacity)
    }

    /// The task of [`Self::task_to_look_at`] with its ordinal, if it has attempts to show.
    fn task_with_attempts(
        &self,
        id: u64,
        job: &Job,
        ordinal: Option<u32>,
    ) -> Option<(u32, v1::Task)> {
        let ordinal = self.task_to_look_at(job, ordinal)?;
        let task = self.task(id, ordinal, true)?;

        (!task.attempts.is_empty()).then_some((ordinal, task))
    }

    /// The task whose attempts are shown: the requested task if it has failed before, or the job's first such task.
    fn task_to_look_at(&self, job: &Job, ordinal: Option<u32>) -> Option<u32> {
        let failed = |ordinal: u32| {
            job.newest_fact(ordinal)
                .is_some_and(|fact| fact.place != TaskPhase::Succeeded)
        };
        match ordinal {
            Some(ordinal) => failed(ordinal).then_some(ordinal),
            None => {
                let ended = job
                    .tasks
                    .next(0, TaskPhase::Failed)
                    .map(|(ordinal, _)| ordinal);
                let was_retried = |one: &Record| one.failures > 0 || one.evictions > 0;
                let again = || {
                    job.records
                        .iter()
                        .find(|(_, one)| was_retried(one))
                        .map(|(ordinal, _)| *ordinal)
                };
                job.failed_node()
                    .or(ended)
                    .or_else(again)
                    .filter(|ordinal| failed(*ordinal))
            }
        }
    }

    /// All reasons that keep the queued tasks of a job, or one of them, from being granted now.
    fn reasons(&self, id: u64, job: &Job, ordinal: Option<u32>, pools: &[Pool]) -> Vec<Reason> {
        let mut reasons = self.reasons_of_dependencies(job, ordinal);
        reasons.extend(job.reason_of_delay());
        reasons.extend(self.reasons_of_spending(id, job));
        if job.held {
            let advice = format!("release it with `millgrid job release {id}`");
            reasons.push(reason(WaitReason::Held, 0, "the job is held", advice));
        }

        // Pools shrink under a spent budget, so a lack of workers is a consequence and not a reason.
        if job.is_blocked_by_budget() || job.is_at_max_cost() {
            return reasons;
        }

        let requirements = self.requirements_of(job, ordinal);
        reasons.extend(self.reason_of_backoff(id, job, ordinal));
        reasons.extend(reason_of_max_running(id, job));
        reasons.extend(self.reason_of_paused_queue(job));
        reasons.extend(self.reason_of_queue_limits(job, &requirements));
        reasons.extend(self.reason_of_quota(job, &requirements));
        reasons.extend(self.reason_of_node_limits(job));
        reasons.extend(self.reasons_of_missing_licenses(&requirements));
        reasons.extend(self.reason_of_unpublished_outputs(job, &requirements));

        let barriers = self.barriers(id, turn_of(&job.settings, id), &requirements);
        reasons.extend(self.reasons_of_placement(id, &requirements, pools, &barriers));
        reasons.extend(self.reason_of_memory(job));

        let is_paused = reasons
            .iter()
            .any(|one| one.reason() == WaitReason::QueuePaused);
        let may_start = !job.held && job.released && !is_paused;
        if may_start {
            reasons.extend(self.reason_of_share(job));
        }

        // Nothing blocks the job, so either other jobs come first or its grant is about to be planned.
        if reasons.is_empty() {
            reasons.extend(self.reason_of_earlier_jobs(id, job));
        }
        reasons
    }

    fn reason_of_backoff(&self, id: u64, job: &Job, ordinal: Option<u32>) -> Option<Reason> {
        let until_ms = self.backoff_until(id, job, ordinal)?;
        let seconds = until_ms.saturating_sub(self.time_ms).div_ceil(1000);

        let mut detail = format!("the next attempt may start in {seconds} s");
        if let Some(why) = self.why_backed_off(job, ordinal) {
            detail += "; the last one ended: ";
            detail += &why;
        }
        Some(reason(WaitReason::RetryBackoff, 0, detail, ""))
    }

    fn reason_of_paused_queue(&self, job: &Job) -> Option<Reason> {
        let name = &job.settings.queue;
        if !self.queues.get(name)?.paused {
            return None;
        }

        let detail = format!("queue `{name}` is paused");
        let advice = format!("resume it with `millgrid queue resume {name}`");
        Some(reason(WaitReason::QueuePaused, 0, detail, advice))
    }

    fn reason_of_queue_limits(&self, job: &Job, requirements: &Requirements) -> Option<Reason> {
        let name = &job.settings.queue;
        let queue = self.queues.get(name)?;
        let mut shapes = requirements.shapes.iter();
        if shapes.any(|shape| queue.remaining_capacity(&queue.load, shape) != 0) {
            return None;
        }

        let detail = format!("queue `{name}` has reached its limits");
        let advice = format!("raise them with `millgrid queue set {name}`");
        Some(reason(WaitReason::QueueLimit, 0, detail, advice))
    }

    fn reasons_of_missing_licenses(&self, requirements: &Requirements) -> Vec<Reason> {
        let mut reasons = Vec::new();
        for (name, count) in &requirements.licenses {
            let free = self.licenses.free(name);
            if free >= u64::from(*count) {
                continue;
            }

            let license = self.licenses.by_name.get(&**name);
            let total = license.map_or(0, |license| license.total);
            let detail = format!("license {name}: {count} asked, {free} of {total} free");
            let advice = "it starts when other tasks release their licenses";
            reasons.push(reason(WaitReason::ResourcesLicense, 0, detail, advice));
        }
        reasons
    }

    fn reason_of_unpublished_outputs(
        &self,
        job: &Job,
        requirements: &Requirements,
    ) -> Option<Reason> {
        if !requirements.has_outputs {
            return None;
        }

        let count = self.too_many_unpublished(&job.settings.owner)?;
        let detail = format!("{count} ended tasks wait for their outputs to be published");
        let advice =
            "it starts when more of them are published; check their workers' logs for the cause";
        Some(reason(WaitReason::NoCapacity, 0, detail, advice))
    }

    fn reason_of_earlier_jobs(&self, id: u64, job: &Job) -> Option<Reason> {
        let (_, ahead) = self.position(id, job);
        let ahead = ahead?;

        let detail =
            format!("jobs before it in its queue are served first, the last of them job {ahead}");
        let advice = format!("`millgrid job reprioritize {id} --priority N` moves it forward");
        Some(reason(WaitReason::Priority, 0, detail, advice))
    }

    /// The reason to wait, if the owner's quota in the queue is used up.
    fn reason_of_quota(&self, job: &Job, requirements: &Requirements) -> Option<Reason> {
        let name = &job.settings.queue;
        let owner = &job.settings.owner;
        let queue = self
            .queues
            .get(name)
            .filter(|queue| !queue.quotas.is_empty())?;
        let load = queue.load_of(owner);
        if requirements
            .shapes
            .iter()
            .any(|shape| queue.quotas.remaining_capacity(owner, &load, shape) > 0)
        {
            return None;
        }
        let why = queue.quotas.why_full(owner, &load, requirements.shape());
        let detail = format!("`{owner}` has reached their quota in queue `{name}`: {why}");
        let advice = format!("an operator can raise it: `millgrid queue quota {name} {owner}`");
        Some(reason(WaitReason::Quota, 0, detail, advice))
    }

    fn reasons_of_dependencies(&self, job: &Job, ordinal: Option<u32>) -> Vec<Reason> {
        let blocked = match ordinal {
            Some(ordinal) => job.tasks.place(ordinal) == TaskPhase::Blocked,
            None => job.counts.blocked > 0 && job.counts.blocked == job.counts.unended(),
        };
        let holds_up = |edge: &&Edge| {
            if edge.is_by_task() {
                blocked
            } else {
                !edge.met
            }
        };
        let open = job.after().iter().filter(holds_up);
        let dependency = |edge: &Edge| {
            let detail = match (edge.is_by_task(), ordinal) {
                (true, Some(ordinal)) => {
                    let index = self.index_of(edge.job, ordinal);
                    format!(
                        "waits for the success of task {}.{}",
                        edge.job,
                        index.unwrap_or_default()
                    )
                }
                (true, None) => {
                    format!(
                        "each task waits for the success of the task with the same index in job {}",
                        edge.job
                    )
                }
                (false, _) => format!("waits for {} of job {}", edge.word(), edge.job),
            };
            reason(
                WaitReason::Dependency,
                0,
                detail,
                format!("see `millgrid explain {}`", edge.job),
            )
        };
        let in_sequence = (blocked && job.settings.sequential).then(|| {
            reason(
                WaitReason::Dependency,
                0,
                "each task waits for the success of the one before it",
                "",
            )
        });
        open.take(10).map(dependency).chain(in_sequence).collect()
    }

    /// The effective requirements, with the grown memory of a task that ran out of memory.
    fn requirements_of(&self, job: &Job, ordinal: Option<u32>) -> Requirements {
        let record = match ordinal {
            Some(ordinal) => job.records.get(&ordinal),
            // The job's only remaining tasks may be tasks whose memory has grown.
            None if job.counts.pending == 0 => {
                job.records.values().find(|record| record.memory_mib > 0)
            }
            None => None,
        };
        job.settings
            .requirements
            .grown(record.map_or(0, |record| record.memory_mib))
    }

    /// Describes the end that caused the back-off, e.g. that S3 didn't answer.
    fn why_backed_off(&self, job: &Job, ordinal: Option<u32>) -> Option<String> {
        let backs_off = |(ordinal, record): (&u32, &Record)| {
            matches!(record.phase, Phase::Backoff { .. }).then_some(*ordinal)
        };
        let ordinal = ordinal.or_else(|| job.records.iter().find_map(backs_off))?;
        let fact = job
            .newest_fact(ordinal)
            .filter(|fact| !fact.detail.is_empty())?;
        Some(describe_end(
            fact.cause,
            Some(fact.exit_code),
            fact.signal,
            &fact.detail,
        ))
    }

    /// The end of a task's back-off. For a job without pending tasks, the end of its earliest back-off.
    fn backoff_until(&self, id: u64, job: &Job, ordinal: Option<u32>) -> Option<u64> {
        match ordinal {
            Some(ordinal) => match job.records.get(&ordinal)?.phase {
                Phase::Backoff { until_ms } => Some(until_ms),
                Phase::Pending | Phase::Leased(_) | Phase::Publishing(_) | Phase::Ended(_) => None,
            },
            None if job.counts.pending > 0 || job.counts.backoff == 0 => None,
            None => self
                .indexes
                .timers
                .iter()
                .find(|(_, of, _)| *of == id)
                .map(|(until_ms, ..)| *until_ms),
        }
    }
}

/// Whether a task waits. A job waits while any of its tasks is queued.
fn is_waiting(job: &Job, ordinal: Option<u32>) -> bool {
    match ordinal {
        Some(ordinal) => matches!(
            state_of(job, ordinal),
            TaskState::Queued | TaskState::Waiting
        ),
        None => job.counts.queued() > 0,
    }
}

fn reason_of_max_running(id: u64, job: &Job) -> Option<Reason> {
    if job.remaining_capacity() != 0 {
        return None;
    }

    let active = job.counts.active();
    let most = job.settings.max_running;
    let detail = format!("{active} of its tasks are running, and its limit is {most}");
    let advice = format!("raise the limit with `millgrid job set {id} --max-running N`");
    Some(reason(WaitReason::MaxRunning, 0, detail, advice))
}

/// Whether a reason passes as other tasks end.
fn is_about_capacity(one: &Reason) -> bool {
    matches!(
        one.reason(),
        WaitReason::ResourcesCpu
            | WaitReason::ResourcesMemory
            | WaitReason::ResourcesGpu
            | WaitReason::ResourcesScratch
            | WaitReason::ResourcesLicense
            | WaitReason::Priority
            | WaitReason::FairShare
    )
}

/// Whether a reason describes workers, or other work that comes first, rather than a limit that holds the job back.
fn is_about_workers(one: &Reason) -> bool {
    one.workers > 0
        || matches!(
            one.reason(),
            WaitReason::FairShare | WaitReason::Parent | WaitReason::Gang
        )
}

/// A reason for people and programs.
fn reason(
    reason: WaitReason,
    workers: u32,
    detail: impl Into<String>,
    advice: impl Into<String>,
) -> Reason {
    Reason {
        reason: reason as i32,
        workers,
        detail: detail.into(),
        advice: advice.into(),
        ..Reason::default()
    }
}

/// The task state that corresponds to a job state.
fn task_state_of(state: JobState) -> TaskState {
    match state {
        JobState::Unspecified => TaskState::Unspecified,
        JobState::Waiting => TaskState::Waiting,
        JobState::Queued => TaskState::Queued,
        JobState::Running => TaskState::Running,
        JobState::Succeeded => TaskState::Succeeded,
        JobState::Failed => TaskState::Failed,
        JobState::Cancelled => TaskState::Cancelled,
        JobState::Skipped => TaskState::Skipped,
    }
}
