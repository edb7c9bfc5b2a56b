//! Dependencies between jobs. A job that can no longer run is skipped, and so are the jobs that need its success.

use super::Transition;
use proto::v1::JobState;

use crate::{
    Feature, State,
    job::{DependencyState, Edge, Job, Span, TaskPhase},
};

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

    /// The state of a job, even if the job has moved to the history.
    pub(super) fn state_of_job(&self, id: u64) -> JobState {
        let here = self.jobs.get(id).map(Job::state);
        here.or_else(|| Some(self.jobs.remains(id)?.state))
            .unwrap_or(JobState::Unspecified)
    }

    pub(super) fn is_sequential(&self, id: u64) -> bool {
        self.jobs.get(id).is_some_and(|job| job.settings.sequential)
    }

    /// Evaluates a task's twins (the tasks at the same ordinal in the arrays that it waits for). Returns the result,
    /// the number of consecutive tasks that share it, and the job that makes it impossible, if any.
    fn twins_of(&self, job: &Job, ordinal: u32) -> (DependencyState, u32, u64) {
        let mut all = DependencyState::Met;
        let mut length = u32::MAX;
        let mut blame = 0;
        for edge in job.after().iter().filter(|edge| edge.is_by_task()) {
            let Some(other) = self.jobs.get(edge.job) else {
                // The other job left the state before this submit, which was accepted only if all its tasks succeeded.
                continue;
            };
            let (place, run) = other.tasks.run_at(ordinal);
            length = length.min(run);
            match place {
                TaskPhase::Succeeded => {}
                TaskPhase::Pending | TaskPhase::Active | TaskPhase::Blocked
                    if all == DependencyState::Met =>
                {
                    all = DependencyState::Open
                }
                TaskPhase::Pending | TaskPhase::Active | TaskPhase::Blocked => {}
                TaskPhase::Failed | TaskPhase::Cancelled | TaskPhase::Skipped => {
                    (all, blame) = (DependencyState::Impossible, edge.job)
                }
            }
        }
        (all, length, blame)
    }
}

impl Transition<'_> {
    /// Re-evaluates the jobs that depend on a job that has ended.
    pub(super) fn update_dependents(&mut self, ended: u64) {
        let waiting: Vec<u64> = self
            .state
            .indexes
            .dependents
            .range((ended, 0)..=(ended, u64::MAX))
            .map(|(_, waiting)| *waiting)
            .collect();
        let alone = self.state.has(Feature::SingleEdgeEvaluation);
        for id in waiting {
            if !alone || !self.meet_edges(id, ended) {
                self.weigh_dependencies(id);
            }
        }
    }

    /// Marks only the edges to `ended` as met, if other edges are still open: a fast path, since thousands of jobs may
    /// each wait for thousands. Returns false if all edges must be evaluated.
    fn meet_edges(&mut self, id: u64, ended: u64) -> bool {
        let Some(job) = self
            .state
            .jobs
            .get(id)
            .filter(|job| !job.released && !job.ended())
        else {
            return true;
        };
        let open = job
            .after()
            .iter()
            .enumerate()
            .filter(|(_, edge)| !edge.met && !edge.is_by_task());
        let mut met = Vec::new();
        let mut others = false;
        for (position, edge) in open {
            if edge.job != ended {
                others = true;
            } else if self.state.bearing(edge) == DependencyState::Met {
                met.push(position);
            } else {
                return false;
            }
        }
        if others && !met.is_empty() {
            let job = self.state.jobs.get_mut(id).expect("it was found");
            met.into_iter()
                .for_each(|position| job.extra_mut().after[position].met = true);
            self.touch(id);
        }
        others
    }

    /// Releases a job whose dependencies are all met; skips it when one can't be met any more.
    pub(super) fn weigh_dependencies(&mut self, id: u64) {
        let Some(job) = self
            .state
            .jobs
            .get(id)
            .filter(|job| !job.released && !job.ended())
        else {
            return;
        };
        // Edges between tasks hold up single tasks, not the job.
        let weigh = |edge: &Edge| {
            if edge.is_by_task() {
                DependencyState::Open
            } else {
                self.state.bearing(edge)
            }
        };
        let bearings: Vec<DependencyState> = job.after().iter().map(weigh).collect();
        // A met edge stays met, so a retry of this job waits only for the other edges.
        let met: Vec<bool> = bearings
            .iter()
            .map(|bearing| *bearing == DependencyState::Met)
            .collect();
        let changed = job
            .after()
            .iter()
            .zip(&met)
            .any(|(edge, met)| edge.met != *met);
        let impossible = bearings
            .iter()
            .position(|bearing| *bearing == DependencyState::Impossible);
        let released = job.not_before_ms().is_none()
            && job
                .after()
                .iter()
                .zip(&met)
                .all(|(edge, met)| *met || edge.is_by_task());
        if !(changed || released || impossible.is_some()) {
            return;
        }
        let job = self.state.jobs.get_mut(id).expect("it was found");
        if released {
            let since = self.state.time_ms;
            job.start_limits(since);
        }
        if changed {
            for (edge, met) in job.extra_mut().after.iter_mut().zip(met) {
                edge.met = met;
            }
        }
        job.released = released;
        let count = job.tasks.count();
        if let Some(position) = impossible {
            let edge = &self.state.jobs.get(id).expect("it was found").after()[position];
            let state = state_word(self.state.state_of_job(edge.job));
            let reason = format!(
                "it waited for {} of job {}, which {state}",
                edge.word(),
                edge.job
            );
            self.skip(id, reason);
        } else if released {
            self.touch_range(id, 0, count);
        } else {
            self.touch(id);
        }
    }

    /// Re-evaluates the tasks of `first..end` that wait for their twins in other arrays, or for their predecessors.
    pub(super) fn weigh_twins(&mut self, id: u64, first: u32, end: u32) {
        let mut at = first;
        while let Some((run, count)) = self
            .state
            .jobs
            .get(id)
            .and_then(|job| job.tasks.next(at, TaskPhase::Blocked))
        {
            if run >= end {
                return;
            }
            let job = self.state.jobs.get(id).expect("it was found");
            let (bearing, length, blame) = self.state.twins_of(job, run);
            let stop = (run + count.min(length)).min(end);
            let (bearing, stop, blame) = match predecessor_of(job, run) {
                Some(DependencyState::Impossible) => {
                    (DependencyState::Impossible, run + count, None)
                }
                Some(DependencyState::Open) if bearing == DependencyState::Met => {
                    (DependencyState::Open, stop, None)
                }
                Some(DependencyState::Met) => (bearing, run + 1, Some(blame)),
                Some(DependencyState::Open) | None => (bearing, stop, Some(blame)),
            };
            let place = match bearing {
                DependencyState::Open => TaskPhase::Blocked,
                DependencyState::Met => TaskPhase::Pending,
                DependencyState::Impossible => TaskPhase::Skipped,
            };
            if place != TaskPhase::Blocked {
                let wall_ms = self.state.wall_ms;
                let job = self.state.jobs.get_mut(id).expect("it was found");
                let moved = job.tasks.shift(run, stop, TaskPhase::Blocked, place);
                job.counts.blocked -= moved;
                if place == TaskPhase::Pending {
                    job.counts.pending += moved;
                } else {
                    job.counts.skipped += moved;
                    let extra = job.extra_mut();
                    extra.stopped_ms = Some(wall_ms);
                    let reason = || match blame {
                        Some(other) => {
                            format!("tasks whose twins in job {other} didn't succeed were skipped")
                                .into()
                        }
                        None => "the tasks after one that didn't succeed were skipped".into(),
                    };
                    extra.reason.get_or_insert_with(reason);
                }
                self.touch_tasks(id, run, stop - run);
            }
            at = stop;
        }
    }

    fn skip(&mut self, id: u64, reason: String) {
        let before = self.state.before_ends(id);
        let wall_ms = self.state.wall_ms;
        let job = self.state.jobs.get_mut(id).expect("it was found");
        let count = job.tasks.count();
        let skipped = job
            .tasks
            .shift(0, count, TaskPhase::Pending, TaskPhase::Skipped);
        job.counts.pending -= skipped;
        let blocked = job
            .tasks
            .shift(0, count, TaskPhase::Blocked, TaskPhase::Skipped);
        job.counts.blocked -= blocked;
        job.counts.skipped += skipped + blocked;
        let extra = job.extra_mut();
        extra.reason = Some(reason.into());
        extra.stopped_ms = Some(wall_ms);
        self.state.post_ends_since(before, Span::run(0, count));
        self.touch_range(id, 0, count);
    }
}

/// The state of a task's dependency on the task before it; `None` unless the array is sequential.
fn predecessor_of(job: &Job, ordinal: u32) -> Option<DependencyState> {
    job.settings.sequential.then(|| {
        match ordinal.checked_sub(1).map(|before| job.tasks.place(before)) {
            None | Some(TaskPhase::Succeeded) => DependencyState::Met,
            Some(TaskPhase::Pending | TaskPhase::Active | TaskPhase::Blocked) => {
                DependencyState::Open
            }
            Some(TaskPhase::Failed | TaskPhase::Cancelled | TaskPhase::Skipped) => {
                DependencyState::Impossible
            }
        }
    })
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
