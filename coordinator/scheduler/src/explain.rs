//! Explanations of why a task waits, why it failed or where it runs, from the planner's own predicates.

mod feasibility;
mod gangs;
mod infeasibility;
mod parent;
mod place;
mod preemption;
mod reservations;
mod summary;
mod workers;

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
        // A job is explained by the first of its tasks that waits, or else by itself.
        let waits = match ordinal {
            Some(ordinal) => matches!(
                state_of(job, ordinal),
                TaskState::Queued | TaskState::Waiting
            ),
            None => job.counts.queued() > 0,
        };
        let mut reasons = if waits {
            self.reasons(id, job, ordinal, pools)
        } else {
            Vec::new()
        };
        if !reasons.is_empty()
            && let Some(reason) = self.reason_of_parent(job, &self.requirements_of(job, ordinal))
        {
            reasons.insert(0, reason);
        }
        let (position, ahead) = if waits {
            self.position(id, job)
        } else {
            (None, None)
        };
        let mut no_preemption = None;
        if let Some(reason) = waits.then(|| self.reason_of_evictions(id)).flatten() {
            reasons.insert(0, reason);
        } else if waits && !reasons.is_empty() && reasons.iter().all(is_about_workers) {
            let reason = self.reason_of_preemption(id, job, &self.requirements_of(job, ordinal));
            no_preemption = reason
                .is_none()
                .then(|| self.why_not_preempting(job))
                .flatten();
            reasons.splice(..0, reason);
        }
        let mut summary = match ordinal {
            Some(ordinal) => self.task_summary(id, job, ordinal, &reasons),
            None => self
                .gang_summary(id, job)
                .unwrap_or_else(|| self.job_summary(id, job, &reasons)),
        };
        summary.extend(waits.then(|| self.remark_on_reservation(id)).flatten());
        summary.extend(no_preemption.map(|why| format!("; {why}")));
        summary += &preemption::remark_on_evictions(job, ordinal);
        let waits_for_capacity = |one: &Reason| {
            use WaitReason as R;
            let cpu = R::ResourcesCpu;
            let memory = R::ResourcesMemory;
            let gpu = R::ResourcesGpu;
            let scratch = R::ResourcesScratch;
            [
                cpu,
                memory,
                gpu,
                scratch,
                R::ResourcesLicense,
                R::Priority,
                R::FairShare,
            ]
            .contains(&one.reason())
        };
        // The queue's pace says nothing about reserved room.
        let is_reserved = reasons
            .iter()
            .any(|one| one.reason() == WaitReason::Priority && one.workers > 0)
            || self.reservations().iter().any(|one| one.job_id == id);
        let capacity_alone = waits && !is_reserved && reasons.iter().all(waits_for_capacity);
        let tried = self
            .task_to_look_at(job, ordinal)
            .map(|ordinal| (ordinal, self.task(id, ordinal, true)));
        let (attempts_index, attempts) = match tried {
            Some((ordinal, Some(task))) if !task.attempts.is_empty() => {
                (job.index_of(ordinal), task.attempts)
            }
            Some(_) | None => (None, Vec::new()),
        };
        Some(v1::Explanation {
            job_id: id,
            index: ordinal.and_then(|ordinal| job.index_of(ordinal)),
            state: ordinal.map_or(task_state_of(job.state()), |ordinal| state_of(job, ordinal))
                as i32,
            summary,
            reasons,
            position,
            ahead,
            estimated_start_time: if capacity_alone {
                self.estimated_start(id, job)
            } else {
                None
            },
            job_state: job.state() as i32,
            out_of_date: None,
            attempts,
            attempts_index,
            evicted_for: job
                .extra
                .as_deref()
                .map(|extra| extra.evicted_for)
                .filter(|claimant| *claimant != 0),
        })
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
        if let Some(until_ms) = self.backoff_until(id, job, ordinal) {
            let seconds = until_ms.saturating_sub(self.time_ms).div_ceil(1000);
            let last = self
                .why_backed_off(job, ordinal)
                .map(|why| format!("; the last one ended: {why}"));
            let detail = format!(
                "the next attempt may start in {seconds} s{}",
                last.unwrap_or_default()
            );
            reasons.push(reason(WaitReason::RetryBackoff, 0, detail, ""));
        }
        if job.remaining_capacity() == 0 {
            let active = job.counts.active();
            let most = job.settings.max_running;
            let detail = format!("{active} of its tasks are running, and its limit is {most}");
            let advice = format!("raise the limit with `millgrid job set {id} --max-running N`");
            reasons.push(reason(WaitReason::MaxRunning, 0, detail, advice));
        }
        let requirements = self.requirements_of(job, ordinal);
        if let Some(queue) = self.queues.get(&job.settings.queue) {
            let name = &job.settings.queue;
            if queue.paused {
                let advice = format!("resume it with `millgrid queue resume {name}`");
                reasons.push(reason(
                    WaitReason::QueuePaused,
                    0,
                    format!("queue `{name}` is paused"),
                    advice,
                ));
            }
            if requirements
                .shapes
                .iter()
                .all(|shape| queue.remaining_capacity(&queue.load, shape) == 0)
            {
                let detail = format!("queue `{name}` has reached its limits");
                let advice = format!("raise them with `millgrid queue set {name}`");
                reasons.push(reason(WaitReason::QueueLimit, 0, detail, advice));
            }
        }
        reasons.extend(self.reason_of_quota(job, &requirements));
        reasons.extend(self.reason_of_node_limits(job));
        for (name, count) in &requirements.licenses {
            let free = self.licenses.free(name);
            if free < u64::from(*count) {
                let total = self
                    .licenses
                    .by_name
                    .get(&**name)
                    .map_or(0, |license| license.total);
                let detail = format!("license {name}: {count} asked, {free} of {total} free");
                reasons.push(reason(
                    WaitReason::ResourcesLicense,
                    0,
                    detail,
                    "it starts when other tasks release their licenses",
                ));
            }
        }
        if requirements.has_outputs
            && let Some(count) = self.too_many_unpublished(&job.settings.owner)
        {
            let detail = format!("{count} ended tasks wait for their outputs to be published");
            let advice = "it starts when more of them are published; check their workers' logs for the cause";
            reasons.push(reason(WaitReason::NoCapacity, 0, detail, advice));
        }
        reasons.extend(self.reasons_of_placement(
            id,
            &requirements,
            pools,
            &self.barriers(id, turn_of(&job.settings, id), &requirements),
        ));
        reasons.extend(self.reason_of_memory(job));
        let may_start = !job.held
            && job.released
            && !reasons
                .iter()
                .any(|one| one.reason() == WaitReason::QueuePaused);
        if may_start {
            reasons.extend(self.reason_of_share(job));
        }
        // Nothing blocks the job, so either other jobs come first or its grant is about to be planned.
        if let (true, Some(ahead)) = (reasons.is_empty(), self.position(id, job).1) {
            let detail = format!(
                "jobs before it in its queue are served first, the last of them job {ahead}"
            );
            let advice = format!("`millgrid job reprioritize {id} --priority N` moves it forward");
            reasons.push(reason(WaitReason::Priority, 0, detail, advice));
        }
        reasons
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
