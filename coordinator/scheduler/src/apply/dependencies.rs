//! Dependencies between jobs. A job that can no longer run is skipped, and so are the jobs that need its success.

use std::{iter::zip, ops::Range};

use imbl::OrdSet;
use proto::v1::JobState;

use super::{Transition, cancel::end_waiting_tasks};
use crate::{
    Feature, State,
    job::{DependencyState, Edge, Job, Span, TaskPhase},
};

/// The state of a blocked task's dependencies on single tasks: its *twins*, which are the tasks at the same ordinal in
/// the arrays that it waits for, and its predecessor in a sequential array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskDependency {
    Open,
    Met,
    Impossible(SkipCause),
}

/// The task that didn't succeed, so that a blocked task is skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SkipCause {
    Twin { job: u64 },
    Predecessor,
}

impl SkipCause {
    fn reason(self) -> String {
        match self {
            Self::Twin { job } => {
                format!("tasks whose twins in job {job} didn't succeed were skipped")
            }
            Self::Predecessor => "the tasks after one that didn't succeed were skipped".to_owned(),
        }
    }
}

/// The result for a blocked task, and for those after it that share it.
struct BlockedVerdict {
    dependency: TaskDependency,
    /// The number of consecutive tasks with this result, at least 1.
    count: u32,
}

impl State {
    /// Whether a dependency is met, still open, or impossible.
    pub(super) fn bearing(&self, edge: &Edge) -> DependencyState {
        if edge.met {
            return DependencyState::Met;
        }
        match (self.jobs.get(edge.job), self.jobs.remains(edge.job)) {
            (Some(job), _) => edge.bearing(job.state(), job.exit_code()),
            (None, Some(gone)) => edge.bearing(gone.state, gone.end_code()),
            (None, None) => DependencyState::Open,
        }
    }

    /// The state of a dependency as far as the whole job waits for it. An edge between tasks holds up only single
    /// tasks, and stays open.
    fn edge_state_for_whole_job(&self, edge: &Edge) -> DependencyState {
        if edge.is_by_task() {
            DependencyState::Open
        } else {
            self.bearing(edge)
        }
    }

    /// The state of a job, even if the job has moved to the history.
    pub(super) fn state_of_job(&self, id: u64) -> JobState {
        if let Some(job) = self.jobs.get(id) {
            return job.state();
        }

        match self.jobs.remains(id) {
            Some(gone) => gone.state,
            None => JobState::Unspecified,
        }
    }

    /// A job that still waits for its dependencies or its start time.
    fn unreleased_job(&self, id: u64) -> Option<&Job> {
        self.jobs
            .get(id)
            .filter(|job| !job.released && !job.ended())
    }

    pub(super) fn is_sequential(&self, id: u64) -> bool {
        self.jobs.get(id).is_some_and(|job| job.settings.sequential)
    }

    /// Evaluates the first task of a run of blocked tasks. The verdict covers no task from `end` on, unless a failed
    /// predecessor makes the whole run impossible.
    fn verdict_on_blocked(&self, job: &Job, run: Range<u32>, end: u32) -> BlockedVerdict {
        let of_twins = self.verdict_of_twins(job, run.start..run.end.min(end));
        if !job.settings.sequential {
            return of_twins;
        }

        match predecessor_of(job, run.start) {
            DependencyState::Impossible => BlockedVerdict {
                dependency: TaskDependency::Impossible(SkipCause::Predecessor),
                count: run.end - run.start,
            },
            // The second task's predecessor is the first one, so the verdict doesn't carry over.
            DependencyState::Met => BlockedVerdict {
                count: 1,
                ..of_twins
            },
            DependencyState::Open if of_twins.dependency == TaskDependency::Met => BlockedVerdict {
                dependency: TaskDependency::Open,
                ..of_twins
            },
            DependencyState::Open => of_twins,
        }
    }

    /// Evaluates the twins of the first of these tasks.
    fn verdict_of_twins(&self, job: &Job, tasks: Range<u32>) -> BlockedVerdict {
        let mut dependency = TaskDependency::Met;
        let mut count = tasks.end - tasks.start;

        for edge in job.after().iter().filter(|edge| edge.is_by_task()) {
            let Some(other) = self.jobs.get(edge.job) else {
                // The other job left the state before this submit, which was accepted only if all its tasks succeeded.
                continue;
            };

            let (phase, run_length) = other.tasks.run_at(tasks.start);
            count = count.min(run_length);

            match dependency_on(phase) {
                DependencyState::Impossible => {
                    dependency = TaskDependency::Impossible(SkipCause::Twin { job: edge.job });
                }
                DependencyState::Open if dependency == TaskDependency::Met => {
                    dependency = TaskDependency::Open;
                }
                DependencyState::Open | DependencyState::Met => {}
            }
        }

        BlockedVerdict { dependency, count }
    }
}

impl Transition<'_> {
    /// Re-evaluates the jobs that depend on a job that has ended.
    pub(super) fn update_dependents(&mut self, ended: u64) {
        let dependents: Vec<u64> =
            jobs_waiting_for(&self.state.indexes.dependents, ended).collect();
        let has_fast_path = self.state.has(Feature::SingleEdgeEvaluation);

        for id in dependents {
            let is_up_to_date = has_fast_path && self.meet_edges(id, ended);
            if !is_up_to_date {
                self.weigh_dependencies(id);
            }
        }
    }

    /// Marks only the edges to `ended` as met, if other edges are still open: a fast path, since thousands of jobs may
    /// each wait for thousands. Returns false, and changes nothing, if all edges must be evaluated.
    fn meet_edges(&mut self, id: u64, ended: u64) -> bool {
        let Some(job) = self.state.unreleased_job(id) else {
            return true;
        };

        let mut newly_met = Vec::new();
        let mut waits_for_others = false;
        for (position, edge) in job.after().iter().enumerate() {
            if edge.met || edge.is_by_task() {
                continue;
            }

            if edge.job != ended {
                waits_for_others = true;
            } else if self.state.bearing(edge) == DependencyState::Met {
                newly_met.push(position);
            } else {
                // The job may have to be skipped.
                return false;
            }
        }

        if !waits_for_others {
            // The job may have to be released.
            return false;
        }

        if !newly_met.is_empty() {
            let job = self.state.jobs.get_mut(id).expect("it was found");
            for position in newly_met {
                job.extra_mut().after[position].met = true;
            }
            self.touch(id);
        }

        true
    }

    /// Evaluates the dependencies of a job that still waits as a whole, and records which are met.
    ///
    /// The job is skipped if one can't be met any more. It is released, which starts its time limits, once all are met
    /// and it has no start time left; [`Self::end_delays`] clears that. Edges between tasks don't hold up the release:
    /// [`Self::weigh_twins`] enforces them for each task.
    pub(super) fn weigh_dependencies(&mut self, id: u64) {
        let Some(job) = self.state.unreleased_job(id) else {
            return;
        };

        let edges = job.after();
        let states: Vec<DependencyState> = edges
            .iter()
            .map(|edge| self.state.edge_state_for_whole_job(edge))
            .collect();
        let met: Vec<bool> = states
            .iter()
            .map(|state| *state == DependencyState::Met)
            .collect();
        let first_impossible = states
            .iter()
            .position(|state| *state == DependencyState::Impossible);

        let edges_changed = zip(edges, &met).any(|(edge, is_met)| edge.met != *is_met);
        let waits_for_job = zip(edges, &met).any(|(edge, is_met)| !is_met && !edge.is_by_task());
        let waits_for_start_time = job.not_before_ms().is_some();
        let releases = !waits_for_job && !waits_for_start_time;
        if !edges_changed && !releases && first_impossible.is_none() {
            return;
        }

        let job = self.state.jobs.get_mut(id).expect("it was found");
        if edges_changed {
            // An edge with this flag always evaluates as met, so a retry of this job waits only for the others.
            for (edge, is_met) in zip(&mut job.extra_mut().after, met) {
                edge.met = is_met;
            }
        }

        if let Some(position) = first_impossible {
            self.skip_for_edge(id, position);
        } else if releases {
            job.start_limits(self.state.time_ms);
            job.released = true;
            let count = job.tasks.count();
            self.touch_range(id, 0, count);
        } else {
            self.touch(id);
        }
    }

    /// Skips all waiting tasks of a job, because its edge at this position can't be met any more.
    fn skip_for_edge(&mut self, id: u64, position: usize) {
        let edge = &self.state.jobs.get(id).expect("it was found").after()[position];
        let condition = edge.word();
        let other = edge.job;
        let outcome = state_word(self.state.state_of_job(other));
        let reason = format!("it waited for {condition} of job {other}, which {outcome}");

        let before = self.state.before_ends(id);
        let job = self.state.jobs.get_mut(id).expect("it was found");
        let count = job.tasks.count();
        let all_tasks = Span::run(0, count);
        end_waiting_tasks(job, &all_tasks, TaskPhase::Skipped);

        let extra = job.extra_mut();
        extra.reason = Some(reason.into());
        extra.stopped_ms = Some(self.state.wall_ms);

        self.state.post_ends_since(before, all_tasks);
        self.touch_range(id, 0, count);
    }

    /// Re-evaluates the tasks of `first..end` that wait for their twins in other arrays, or for their predecessors.
    pub(super) fn weigh_twins(&mut self, id: u64, first: u32, end: u32) {
        let mut position = first;

        while let Some(job) = self.state.jobs.get(id)
            && let Some((run_first, run_length)) = job.tasks.next(position, TaskPhase::Blocked)
            && run_first < end
        {
            let run = run_first..run_first + run_length;
            let verdict = self.state.verdict_on_blocked(job, run, end);
            let tasks = run_first..run_first + verdict.count;
            position = tasks.end;

            match verdict.dependency {
                TaskDependency::Open => {}
                TaskDependency::Met => self.queue_blocked_tasks(id, tasks),
                TaskDependency::Impossible(cause) => self.skip_blocked_tasks(id, tasks, cause),
            }
        }
    }

    fn queue_blocked_tasks(&mut self, id: u64, tasks: Range<u32>) {
        let Range { start, end } = tasks;
        let job = self.state.jobs.get_mut(id).expect("it was found");

        let moved = job
            .tasks
            .shift(start, end, TaskPhase::Blocked, TaskPhase::Pending);
        job.counts.blocked -= moved;
        job.counts.pending += moved;

        self.touch_tasks(id, start, end - start);
    }

    /// Skips blocked tasks. The cause becomes the job's reason, unless the job has one already.
    fn skip_blocked_tasks(&mut self, id: u64, tasks: Range<u32>, cause: SkipCause) {
        let Range { start, end } = tasks;
        let job = self.state.jobs.get_mut(id).expect("it was found");

        let moved = job
            .tasks
            .shift(start, end, TaskPhase::Blocked, TaskPhase::Skipped);
        job.counts.blocked -= moved;
        job.counts.skipped += moved;

        let extra = job.extra_mut();
        extra.stopped_ms = Some(self.state.wall_ms);
        extra.reason.get_or_insert_with(|| cause.reason().into());

        self.touch_tasks(id, start, end - start);
    }
}

/// The jobs that wait for a job, in ascending order. `pairs` is an index of jobs and the jobs that wait for them.
pub(super) fn jobs_waiting_for(
    pairs: &OrdSet<(u64, u64)>,
    id: u64,
) -> impl DoubleEndedIterator<Item = u64> {
    pairs
        .range((id, 0)..=(id, u64::MAX))
        .map(|(_, waiting)| *waiting)
}

/// The state of a task's dependency on the task before it, in a sequential array.
fn predecessor_of(job: &Job, ordinal: u32) -> DependencyState {
    match ordinal.checked_sub(1) {
        Some(predecessor) => dependency_on(job.tasks.place(predecessor)),
        None => DependencyState::Met,
    }
}

/// The state of a dependency on the success of a task that is in this phase.
fn dependency_on(phase: TaskPhase) -> DependencyState {
    match phase {
        TaskPhase::Succeeded => DependencyState::Met,
        TaskPhase::Pending | TaskPhase::Active | TaskPhase::Blocked => DependencyState::Open,
        TaskPhase::Failed | TaskPhase::Cancelled | TaskPhase::Skipped => {
            DependencyState::Impossible
        }
    }
}

/// A job's state as a verb phrase for messages.
pub(crate) fn state_word(state: JobState) -> &'static str {
    match state {
        JobState::Succeeded => "succeeded",
        JobState::Failed => "failed",
        JobState::Cancelled => "was cancelled",
        JobState::Skipped => "was skipped",
        JobState::Waiting => "waits",
        JobState::Queued => "is queued",
        JobState::Running => "runs",
        JobState::Unspecified => "is unknown",
    }
}
