//! What a retry means for the jobs that depend on the retried one, and whether its tasks have a worker.

use std::collections::BTreeSet;

use proto::{
    internal::OrdinalRange,
    v1::{Dependents, JobState, Resources},
};

use crate::{
    State,
    job::{DependencyState, Edge, Job, TaskPhase},
    limits,
    resources::shape::Shape,
};

impl State {
    /// The dependents of a job that has just been retried; `None` if it has none.
    pub fn dependents(&self, id: u64) -> Option<Dependents> {
        let job = self.jobs.get(id)?;
        let most = limits::DEPENDENTS_LOOKED_AT;
        let mut dependents = Dependents {
            out_of_date: self.dependents_out_of_date(id, job),
            truncated: self.direct_dependents(id).nth(most).is_some(),
            ..Dependents::default()
        };

        for (other_id, other) in self.direct_dependents(id).take(most) {
            if other.settings.owner != job.settings.owner {
                let has_finished_tasks = other.counts.unended() < other.counts.total();
                dependents.of_other_owners += u64::from(has_finished_tasks);
            } else if edges_met_by_success(other, id).next().is_some() {
                dependents.direct.push(other_id);
            }
        }

        let extra = job.extra.as_deref();
        if let Some(archived) = extra.and_then(|extra| extra.archived_dependents.as_deref()) {
            dependents.archived_succeeded = self.still_in_history(&archived.succeeded);
            dependents.archived_unsuccessful = self.still_in_history(&archived.unsuccessful);
        }

        (dependents != Dependents::default()).then_some(dependents)
    }

    /// The jobs that a job depends on.
    pub fn dependencies(&self, id: u64) -> Vec<u64> {
        let edges = self.jobs.get(id).map(Job::after).unwrap_or_default();
        edges.iter().map(|edge| edge.job).collect()
    }

    /// The tasks of an array whose twins in the `retried` jobs run again, or have run again since the task did.
    ///
    /// `None` if all its tasks are affected, because it waits for one of those jobs as a whole or is sequential, and if it
    /// has too many tasks to compare.
    pub fn tasks_behind_retried_twins(
        &self,
        id: u64,
        retried: &[u64],
    ) -> Option<Vec<OrdinalRange>> {
        let job = self.jobs.get(id)?;
        let retried: BTreeSet<u64> = retried.iter().copied().collect();
        let after = job.after().iter();
        let edges: Vec<&Edge> = after.filter(|edge| retried.contains(&edge.job)).collect();

        let is_by_task = !edges.is_empty() && edges.iter().all(|edge| edge.is_by_task());
        let pairs = u64::from(job.tasks.count()) * edges.len() as u64;
        if !is_by_task || job.settings.sequential || pairs > limits::COMPARED_TWINS {
            return None;
        }

        let twins: Vec<&Job> = edges
            .iter()
            .filter_map(|edge| self.jobs.get(edge.job))
            .collect();
        let mut ranges: Vec<OrdinalRange> = Vec::new();
        for ordinal in 0..job.tasks.count() {
            if !twins.iter().any(|twin| is_behind(job, twin, ordinal)) {
                continue;
            }

            match ranges.last_mut() {
                Some(last) if last.end() == u64::from(ordinal) => last.count += 1,
                _ => ranges.push(OrdinalRange::run(ordinal, 1)),
            }
        }

        Some(ranges)
    }

    /// Whether a connected worker is large enough for any of these resources.
    pub fn has_worker_for(&self, choices: &[Resources]) -> bool {
        self.sessions.values().any(|session| {
            let mut shapes = choices.iter().map(Shape::from);
            shapes.any(|shape| shape.fits(&session.descriptor.capacity))
        })
    }

    fn direct_dependents(&self, id: u64) -> impl Iterator<Item = (u64, &Job)> {
        let pairs = self.indexes.dependents.range((id, 0)..=(id, u64::MAX));
        pairs.filter_map(|(_, other)| Some((*other, self.jobs.get(*other)?)))
    }

    /// The owner's jobs with succeeded tasks that waited, directly or not, for tasks of this job which are unfinished.
    fn dependents_out_of_date(&self, id: u64, job: &Job) -> Vec<u64> {
        let mut found = BTreeSet::new();
        let mut to_visit = if job.ended() { Vec::new() } else { vec![id] };
        let mut edges_left = limits::DEPENDENTS_LOOKED_AT;
        let mut runs_left = limits::LIST_SCAN;

        while let Some(awaited) = to_visit.pop() {
            for (other_id, other) in self.direct_dependents(awaited).take(edges_left) {
                edges_left -= 1;
                if other.counts.succeeded == 0 || other.settings.owner != job.settings.owner {
                    continue;
                }

                let is_affected = edges_met_by_success(other, awaited).any(|edge| {
                    let concerns_all_tasks = awaited != id || !edge.is_by_task();
                    concerns_all_tasks || has_unfinished_twin(other, job, &mut runs_left)
                });
                if is_affected && found.insert(other_id) {
                    to_visit.push(other_id);
                }
            }
        }

        found.into_iter().collect()
    }

    /// Those of these jobs that have not been removed, in ascending order.
    fn still_in_history(&self, ids: &[u64]) -> Vec<u64> {
        let mut kept = ids.to_vec();
        kept.retain(|id| self.jobs.gone(*id).is_some());
        kept.sort_unstable();
        kept
    }
}

/// A job's dependencies on `awaited` that a success would meet. A handler of failures has none.
fn edges_met_by_success(job: &Job, awaited: u64) -> impl Iterator<Item = &Edge> {
    job.after().iter().filter(move |edge| {
        edge.job == awaited && edge.bearing(JobState::Succeeded, Some(0)) == DependencyState::Met
    })
}

/// Whether the twin of any succeeded task is unfinished. Looks at `runs_left` runs of tasks at most, and then assumes so.
fn has_unfinished_twin(job: &Job, twins: &Job, runs_left: &mut usize) -> bool {
    let mut position = 0;

    while let Some((first, succeeded)) = job.tasks.next(position, TaskPhase::Succeeded) {
        let (phase, alike) = twins.tasks.run_at(first);
        if *runs_left == 0 || !TaskPhase::ENDS.contains(&phase) {
            return true;
        }

        *runs_left -= 1;
        position = first + succeeded.min(alike);
    }

    false
}

/// Whether a task's twin is unfinished, or has succeeded in an attempt that began after the task's last one.
fn is_behind(job: &Job, twins: &Job, ordinal: u32) -> bool {
    let granted_ms = |of: &Job| of.newest_fact(ordinal).map(|fact| fact.granted_wall_ms);
    let has_ended = TaskPhase::ENDS.contains(&job.tasks.place(ordinal));

    match twins.tasks.place(ordinal) {
        TaskPhase::Pending | TaskPhase::Active | TaskPhase::Blocked => true,
        TaskPhase::Succeeded => has_ended && granted_ms(twins) > granted_ms(job),
        TaskPhase::Failed | TaskPhase::Cancelled | TaskPhase::Skipped => false,
    }
}
