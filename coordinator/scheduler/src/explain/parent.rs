//! Explains a deadlock: a job that a task submitted can't start while submitting tasks hold all the capacity.

use std::collections::BTreeMap;

use proto::v1::{ParentTask, Reason, WaitReason};

use super::reason;
use crate::{
    State,
    job::{Job, Lease},
    resources::{requirements::Requirements, shape::Shape},
};

/// The most open jobs of the owner, newest first, that are searched for parent tasks.
const MAX_SEARCHED_JOBS: usize = 10_000;
/// The most bytes of specs that are searched for parent tasks.
const MAX_SEARCHED_BYTES: usize = 16 << 20;

impl State {
    /// The reason to wait, if a job needs capacity that is held by tasks that submitted jobs. If these tasks wait for
    /// their jobs, that is a deadlock.
    pub(super) fn reason_of_parent(
        &self,
        job: &Job,
        requirements: &Requirements,
    ) -> Option<Reason> {
        let parent = proto::parent::of(job.text.spec())?;
        self.lease_of(&parent)?;
        // The capacity that parent tasks hold, by session. A task counts once, however many jobs it has submitted.
        let mut held: BTreeMap<u64, Shape> = BTreeMap::new();
        let mut parents: Vec<ParentTask> = self
            .open_jobs_of(&job.settings.owner)
            .filter_map(parent_of)
            .collect();
        parents.sort_unstable_by_key(|one| (one.job_id, one.index));
        parents.dedup();
        let mut holders = 0;
        for (lease, shape) in parents.iter().filter_map(|parent| self.lease_of(parent)) {
            holders += 1;
            held.entry(lease.session).or_default().add(&shape);
        }
        let none = Shape::default();
        let mut large_enough = false;
        for (number, session) in self.sessions.iter() {
            if !session.in_service() || requirements.unmet(&session.descriptor).is_some() {
                continue;
            }
            let capacity = &session.descriptor.capacity;
            let left = capacity.less(held.get(number).unwrap_or(&none));
            if requirements.shapes.iter().any(|shape| shape.fits(&left)) {
                return None;
            }
            large_enough |= requirements.shapes.iter().any(|shape| shape.fits(capacity));
        }
        if !large_enough {
            return None;
        }
        let ParentTask { job_id, index, .. } = parent;
        let detail = match holders {
            1 => format!(
                "task {job_id}.{index} submitted it, and holds the capacity that it needs: if that task waits for \
                 it, they deadlock"
            ),
            _ => format!(
                "task {job_id}.{index} submitted it, and {holders} tasks that have submitted jobs hold all the \
                 capacity: if they wait for those jobs, they deadlock"
            ),
        };
        let advice = format!(
            "let task {job_id}.{index} end without waiting, add a worker, or run fewer such tasks at once (`--max-running`)"
        );
        Some(reason(WaitReason::Parent, 0, detail, advice))
    }

    fn open_jobs_of(&self, owner: &str) -> impl Iterator<Item = &Job> {
        let line = self.indexes.open.get(owner).into_iter();
        let newest = line.flat_map(|line| line.before((0, u64::MAX)).rev());
        let jobs = newest
            .take(MAX_SEARCHED_JOBS)
            .filter_map(|(_, id)| self.jobs.get(id));
        jobs.scan(0, |bytes, job| {
            *bytes += job.text.size();
            (*bytes <= MAX_SEARCHED_BYTES).then_some(job)
        })
    }

    /// The lease of a task that runs still, and what it takes of its worker.
    fn lease_of(&self, parent: &ParentTask) -> Option<(&Lease, Shape)> {
        let (job, lease) = self
            .running_parent(parent)
            .filter(|(_, lease)| lease.holds_slot())?;
        Some((lease, lease.shape(job.settings.shape())))
    }
}

fn parent_of(job: &Job) -> Option<ParentTask> {
    proto::parent::of(job.text.spec())
}
