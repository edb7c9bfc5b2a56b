//! Counts why workers can't start a job's task, using the planner's predicates.

use std::{cell::LazyCell, collections::BTreeMap};

use proto::v1::{Reason, WaitReason};

use super::{Pool, feasible, reason};
use crate::{
    Feature, State,
    plan::{Barrier, Barriers},
    resources::{
        requirements::{Requirements, UnmetRequirement},
        session::Session,
        shape::Resource,
    },
};

/// The reason why one worker can't start a task.
enum Obstacle {
    /// The worker could start a task now.
    None,
    Draining,
    Cordoned,
    Quarantined,
    /// A disk is full; the text names it and its free space.
    DiskFull(String),
    /// The task needs a GPU, and the worker reports this fault.
    GpuFault(String),
    Silent,
    /// The worker doesn't meet this constraint.
    Constraint(String),
    /// The worker serves only another queue.
    OtherQueue,
    /// The worker's release lacks a feature of the job.
    OldWorker,
    /// The worker waits until its old keeper has no tasks.
    Upgrading,
    /// The worker's free capacity is reserved for another job.
    Kept(Barrier),
    /// The worker's free capacity belongs to the job with this id, for which tasks were evicted.
    Claimed(u64),
    Lacking(Vec<Resource>),
}

impl State {
    fn obstacle(
        &self,
        id: u64,
        session: &Session,
        kept: Option<Barrier>,
        requirements: &Requirements,
    ) -> Obstacle {
        if session.draining.is_some() {
            return Obstacle::Draining;
        }
        if session.health.quarantined.is_some() {
            return Obstacle::Quarantined;
        }
        if session.cordoned.is_some() {
            return Obstacle::Cordoned;
        }
        if let Some(disk) = &session.full_disk {
            return if &**disk == proto::legacy::OLD_KEEPER {
                Obstacle::Upgrading
            } else {
                Obstacle::DiskFull(disk.to_string())
            };
        }
        if session.silent_since_ms.is_some() {
            return Obstacle::Silent;
        }
        match requirements.unmet(&session.descriptor) {
            Some(UnmetRequirement::Constraint(constraint)) => {
                return Obstacle::Constraint(constraint.describe());
            }
            Some(UnmetRequirement::Queue) => return Obstacle::OtherQueue,
            Some(UnmetRequirement::OldWorker) => return Obstacle::OldWorker,
            Some(UnmetRequirement::GpuFault) => {
                let fault = session.descriptor.gpu_fault.as_deref().unwrap_or_default();
                return Obstacle::GpuFault(fault.to_owned());
            }
            None => {}
        }
        let free = session.free();
        if !requirements.shapes.iter().any(|shape| shape.fits(&free)) {
            return Obstacle::Lacking(requirements.shape().lacking(&free).collect());
        }
        if !requirements
            .shapes
            .iter()
            .any(|shape| shape.fits(&session.capacity_for(id)))
        {
            return Obstacle::Claimed(session.claims[0].job);
        }
        kept.map_or(Obstacle::None, Obstacle::Kept)
    }

    /// The constraint that rules out the machines of every pool, such as `images=on` for pools of containers.
    fn unmet_by_pools(&self, requirements: &Requirements) -> Option<String> {
        let groups = self
            .pools
            .iter()
            .flat_map(|(name, pool)| pool.groups.iter().map(move |group| (name, pool, group)));
        let mut unmet = groups.map(|(name, pool, group)| {
            match requirements.unmet(&pool.next_worker(name, group)) {
                Some(UnmetRequirement::Constraint(constraint)) => Some(constraint.describe()),
                Some(
                    UnmetRequirement::Queue
                    | UnmetRequirement::OldWorker
                    | UnmetRequirement::GpuFault,
                )
                | None => None,
            }
        });
        let first = unmet.next()??;
        unmet
            .all(|other| other.as_ref() == Some(&first))
            .then(|| first.trim_end_matches("|mount:*").to_owned())
    }

    /// The obstacles of all workers, grouped and counted; empty if some worker could start a task now.
    pub(super) fn reasons_of_workers(
        &self,
        id: u64,
        requirements: &Requirements,
        pools: &[Pool],
        barriers: &Barriers,
    ) -> Vec<Reason> {
        let all = self.sessions.len() as u32;
        if all == 0 {
            let detail = match feasible(&requirements.shapes, pools) {
                Ok(()) => match self.unmet_by_pools(requirements) {
                    Some(constraint) => {
                        format!("no worker has joined, and no pool's machines have {constraint}")
                    }
                    None => "no worker has joined".to_owned(),
                },
                Err(most) => format!("no worker has joined, and {most}"),
            };
            let suits_no_pool = id != 0
                && !self.pools.is_empty()
                && !self.pools.keys().any(|pool| self.fits_machine(id, pool));
            let advice = if suits_no_pool {
                "no pool's machines meet its constraints and size: change them, or start a worker"
            } else {
                "start a worker"
            };
            return vec![reason(WaitReason::NoWorkers, 0, detail, advice)];
        }

        let mut lacking: BTreeMap<Resource, (u32, u64)> = BTreeMap::new();
        let mut constraints: BTreeMap<String, u32> = BTreeMap::new();
        let mut kept = Vec::new();
        let mut claimed: (u32, u64) = Default::default();
        let mut draining = 0;
        let mut cordoned = 0;
        let mut quarantined = 0;
        let mut silent = 0;
        let mut of_others = 0;
        let mut too_old = 0;
        let mut upgrading = 0;
        let mut full: (u32, String) = Default::default();
        let mut faulty: (u32, String) = Default::default();
        let mut awaited: (u32, u64) = Default::default();
        let kept_rooms = LazyCell::new(|| self.kept_rooms());
        for (number, session) in self.sessions.iter() {
            match self.obstacle(
                id,
                session,
                barriers.by_session.get(number).copied(),
                requirements,
            ) {
                Obstacle::None => {
                    let is_finishing = session.holds.is_finishing();
                    let room = is_finishing.then(|| kept_rooms.get(number)).flatten();
                    match room {
                        Some(room)
                            if !requirements
                                .shapes
                                .iter()
                                .any(|shape| shape.fits(&room.left)) =>
                        {
                            awaited = (awaited.0 + 1, room.dependent);
                        }
                        _ => return Vec::new(),
                    }
                }
                Obstacle::Draining => draining += 1,
                Obstacle::Cordoned => cordoned += 1,
                Obstacle::Quarantined => quarantined += 1,
                Obstacle::DiskFull(disk) => full = (full.0 + 1, disk),
                Obstacle::GpuFault(fault) => faulty = (faulty.0 + 1, fault),
                Obstacle::Silent => silent += 1,
                Obstacle::Constraint(text) => *constraints.entry(text).or_default() += 1,
                Obstacle::OtherQueue => of_others += 1,
                Obstacle::OldWorker => too_old += 1,
                Obstacle::Upgrading => upgrading += 1,
                Obstacle::Kept(barrier) => kept.push(barrier),
                Obstacle::Claimed(job) => claimed = (claimed.0 + 1, job),
                Obstacle::Lacking(resources) => {
                    for resource in resources {
                        let (workers, most) = lacking.entry(resource).or_default();
                        *workers += 1;
                        *most = (*most).max(session.free().amount(resource));
                    }
                }
            }
        }
        let of = |workers: u32| format!("{workers} of {all} workers");
        let mut reasons = Vec::new();
        let holds = |session: &Session| {
            session.in_service()
                && requirements
                    .shapes
                    .iter()
                    .any(|shape| shape.fits(&session.descriptor.capacity))
        };
        let large_enough = self.sessions.values().any(holds);
        for (resource, (workers, most)) in lacking {
            let asked = resource.amount(requirements.shape().amount(resource));
            let free = resource.amount(most);
            let detail = format!(
                "{}: {} {asked} asked, {free} free at most",
                of(workers),
                resource.name()
            );
            let advice = if large_enough {
                "it starts when running tasks end"
            } else {
                ""
            };
            reasons.push(reason(reason_of(resource), workers, detail, advice));
        }
        for (text, workers) in constraints {
            let detail = format!("{}: not {}", of(workers), text.trim_end_matches("|mount:*"));
            let advice = match text.split_once('=') {
                Some((proto::image::LABEL, "on")) => {
                    "an image needs a worker that runs as root, e.g. by `sudo millgrid dev` or `unshare -r millgrid dev`; \
                     a worker in a container can't run images"
                }
                Some((proto::labels::SANDBOX, "on")) => {
                    "the sandbox needs a worker that runs as root, outside a container"
                }
                Some((proto::gang::LABEL, "on")) => {
                    "a node needs a current worker with `multi_node = true`, on a network that is open between workers"
                }
                Some((
                    proto::archives::LABEL
                    | proto::results::LABEL
                    | proto::inputs::LABEL
                    | proto::stall::LABEL,
                    "on",
                )) => "upgrade the workers: their release is too old for this job's options",
                _ if text.starts_with(proto::mounts::LABEL_PREFIX) => {
                    "check the mount's name, or have an operator add it to the workers' `mounts` (`millgrid dev --mount`)"
                }
                _ => "add matching workers, or submit it without the constraint",
            };
            reasons.push(reason(WaitReason::Constraint, workers, detail, advice));
        }
        if of_others > 0 {
            let detail = format!("{}: restricted to another queue", of(of_others));
            reasons.push(reason(
                WaitReason::Constraint,
                of_others,
                detail,
                "add workers that serve this queue",
            ));
        }
        if too_old > 0 {
            let detail = format!(
                "{}: their release is too old for this job's options",
                of(too_old)
            );
            reasons.push(reason(
                WaitReason::Constraint,
                too_old,
                detail,
                "upgrade the workers",
            ));
        }
        if upgrading > 0 {
            let detail = format!("{}: being upgraded", of(upgrading));
            let advice =
                "they take new tasks when those started by the previous release have ended";
            reasons.push(reason(
                WaitReason::WorkerDraining,
                upgrading,
                detail,
                advice,
            ));
        }
        reasons.extend(self.reasons_of_reserved_workers(kept));
        if claimed.0 > 0 {
            let detail = format!(
                "{}: tasks were evicted there for other jobs, such as job {}",
                of(claimed.0),
                claimed.1
            );
            reasons.push(reason(WaitReason::Priority, claimed.0, detail, ""));
        }
        if awaited.0 > 0 {
            let detail = format!(
                "{}: a slot is kept for job {}, which starts once a task's outputs are published",
                of(awaited.0),
                awaited.1
            );
            reasons.push(reason(WaitReason::Priority, awaited.0, detail, ""));
        }
        if draining > 0 {
            let detail = format!("{}: drained, they get no further tasks", of(draining));
            reasons.push(reason(
                WaitReason::WorkerDraining,
                draining,
                detail,
                "restart a drained worker, or add one",
            ));
        }
        for (workers, what) in [
            (cordoned, "cordoned"),
            (quarantined, "quarantined after repeated failures"),
        ] {
            if workers > 0 {
                let detail = format!("{}: {what}", of(workers));
                let advice = "return one to service with `millgrid worker uncordon NAME`";
                reasons.push(reason(WaitReason::WorkerDraining, workers, detail, advice));
            }
        }
        if full.0 > 0 {
            let detail = format!("{}: a disk is full there, e.g. {}", of(full.0), full.1);
            let advice = "they take tasks again automatically once space is freed";
            reasons.push(reason(WaitReason::ResourcesScratch, full.0, detail, advice));
        }
        if faulty.0 > 0 {
            let detail = format!("{}: a GPU has a fault, e.g. {}", of(faulty.0), faulty.1);
            let advice = "a pool replaces such machines; check others with `nvidia-smi`";
            reasons.push(reason(WaitReason::ResourcesGpu, faulty.0, detail, advice));
        }
        if silent > 0 {
            let detail = format!(
                "{}: silent for more than half the session timeout",
                of(silent)
            );
            reasons.push(reason(
                WaitReason::NoWorkers,
                silent,
                detail,
                "check those machines and their network",
            ));
        }
        // A worker that is out of service has its own reason, and isn't too small.
        let has_size = |session: &Session| {
            let mut shapes = requirements.shapes.iter();
            shapes.any(|shape| shape.fits(&session.descriptor.capacity))
        };
        let is_only_out_of_service =
            self.has(Feature::SharedLimitReservations) && self.sessions.values().any(has_size);
        if !large_enough && !is_only_out_of_service {
            let detail = format!(
                "no worker is large enough for {}, even when idle",
                requirements.shape().describe()
            );
            let advice = "ask for less, or add larger workers";
            reasons.push(reason(WaitReason::NoCapacity, all, detail, advice));
        }
        reasons
    }
}

fn reason_of(resource: Resource) -> WaitReason {
    match resource {
        Resource::Cpu => WaitReason::ResourcesCpu,
        Resource::Memory => WaitReason::ResourcesMemory,
        Resource::Gpu => WaitReason::ResourcesGpu,
        Resource::Scratch => WaitReason::ResourcesScratch,
    }
}
