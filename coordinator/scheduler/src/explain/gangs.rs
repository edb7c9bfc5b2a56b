//! Explanations of multi-node jobs.

use std::collections::BTreeMap;

use proto::v1::{Reason, WaitReason};

use super::{Pool, reason};
use crate::{
    State,
    job::Job,
    plan::Barriers,
    resources::{requirements::Requirements, session::Session},
};

/// The workers of one pool and zone that could run a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Count {
    /// Those that have room for it now.
    free: u32,
    usable: u32,
}

impl State {
    /// The reasons why workers can't start a job, whether it has one task or several nodes.
    pub(super) fn reasons_of_placement(
        &self,
        id: u64,
        requirements: &Requirements,
        pools: &[Pool],
        barriers: &Barriers,
    ) -> Vec<Reason> {
        let barriers = &self.for_all_nodes(id, requirements, barriers.clone());
        let mut reasons = self.reasons_of_workers(id, requirements, pools, barriers);
        if requirements.nodes > 0 {
            reasons.splice(0..0, self.reason_of_sites(id, requirements, barriers));
            // Some workers may have room, while the reserved ones would make up the rest.
            if reasons.len() == 1 && !barriers.by_session.is_empty() {
                reasons.extend(
                    self.reasons_of_reserved_workers(barriers.by_session.values().copied()),
                );
            }
        }
        if !reasons.is_empty() {
            reasons.extend(barriers.of_places.map(|barrier| {
                barrier.reason(WaitReason::PoolAtMax, 0, "the pool's free places are")
            }));
            reasons.extend(barriers.of_shared_limit.map(|barrier| {
                barrier.reason(
                    WaitReason::PoolAtMax,
                    0,
                    "the free cpus of the shared limit are",
                )
            }));
        }
        let limit = "what is left of its queue's limits, its quota or its licenses is";
        reasons.extend(
            barriers
                .of_limit
                .map(|barrier| barrier.reason(WaitReason::QueueLimit, 0, limit)),
        );
        reasons
    }

    /// A time limit helps a multi-node job only if it opens enough workers of one zone.
    fn for_all_nodes(
        &self,
        id: u64,
        requirements: &Requirements,
        mut barriers: Barriers,
    ) -> Barriers {
        if let Some(least_ms) = barriers
            .by_session
            .values()
            .map(|one| one.backfill_ms)
            .min()
            .filter(|_| requirements.nodes > 1)
        {
            let helps = self
                .sites(id, requirements, &Barriers::default())
                .values()
                .any(|count| count.free >= requirements.nodes);
            barriers
                .by_session
                .values_mut()
                .for_each(|one| one.backfill_ms = if helps { least_ms } else { 0 });
        }
        barriers
    }

    /// The reason to wait if limits allow some nodes of a job, but not all.
    pub(super) fn reason_of_node_limits(&self, job: &Job) -> Option<Reason> {
        let nodes = job.settings.nodes();
        let capacity = self.capacity_for_nodes(job);
        let name = &job.settings.queue;
        (1..u64::from(nodes)).contains(&capacity).then(|| {
            let detail = format!("the limits of queue `{name}`, quotas and licenses allow {capacity} of {nodes} nodes now");
            reason(WaitReason::Gang, 0, detail, format!("see `millgrid queue show {name}`"))
        })
    }

    /// Whether some pool and zone has room for all nodes now.
    pub(super) fn has_capacity_for_gang(
        &self,
        requirements: &Requirements,
        barriers: &Barriers,
    ) -> bool {
        self.sites(0, requirements, barriers)
            .values()
            .any(|count| count.free >= requirements.nodes)
    }

    fn reason_of_sites(
        &self,
        id: u64,
        requirements: &Requirements,
        barriers: &Barriers,
    ) -> Option<Reason> {
        let nodes = requirements.nodes;
        let sites = self.sites(id, requirements, barriers);
        if sites.values().any(|count| count.free >= nodes) {
            return None;
        }
        let reservations = self.reservations();
        let reserved = reservations
            .iter()
            .find(|one| one.job_id == id)
            .map(|one| (&*one.pool, &*one.zone));
        let best = sites
            .into_iter()
            .max_by_key(|(site, count)| (reserved == Some(*site), count.usable >= nodes, *count));
        let Some(((pool, zone), Count { free, usable })) = best else {
            return Some(reason(
                WaitReason::Gang,
                0,
                format!("no worker could run any of its {nodes} nodes"),
                "",
            ));
        };
        let place = if zone.is_empty() {
            format!("pool `{pool}`")
        } else {
            format!("pool `{pool}`, zone `{zone}`")
        };
        let mut detail = format!("room for {free} of {nodes} nodes in {place}");
        if usable < nodes {
            detail += &format!(", which lacks {} worker(s)", nodes - usable);
        }

        let advice = match nodes.saturating_sub(usable) {
            0 => "it starts when running tasks end",
            missing if missing <= self.machines_to_come(pool, zone, requirements) => "",
            _ => {
                "all nodes must be in one pool and zone: add workers there, or ask for fewer nodes"
            }
        };
        Some(reason(WaitReason::Gang, usable, detail, advice))
    }

    /// The workers that could run a node of job `id`, by pool and zone.
    fn sites(
        &self,
        id: u64,
        requirements: &Requirements,
        barriers: &Barriers,
    ) -> BTreeMap<(&str, &str), Count> {
        let has_capacity = |number: &u64, session: &Session| {
            requirements.shape().fits(&session.capacity_for(id))
                && !barriers.by_session.contains_key(number)
        };
        let mut sites: BTreeMap<_, Count> = BTreeMap::new();
        for (number, session) in self
            .sessions
            .iter()
            .filter(|(_, session)| session.could_run_node(requirements))
        {
            let count = sites
                .entry((session.descriptor.pool.as_str(), session.descriptor.zone()))
                .or_default();
            count.usable += 1;
            count.free += u32::from(has_capacity(number, session));
        }
        sites
    }

    /// One sentence about a multi-node job that has workers or has failed; `None` for any other job.
    pub(super) fn gang_summary(&self, id: u64, job: &Job) -> Option<String> {
        if let Some(rank) = job.failed_node() {
            let node = self.task(id, rank, false)?;
            let end = super::describe_end(node.cause(), node.exit_code, node.signal, &node.detail);
            return Some(format!(
                "job {id} failed: node {rank} on worker `{}` ended by {end}",
                node.worker
            ));
        }
        let gang = job.gang()?;
        let nodes = job.settings.nodes();
        let left = job
            .records
            .values()
            .filter(|record| record.lease().is_some())
            .count();
        let unready = (0..)
            .zip(&gang.addresses)
            .filter(|(_, address)| address.is_empty())
            .map(|(rank, _)| rank);
        let unready: Vec<u32> = unready.collect();
        Some(
            match (
                gang.first_failure.filter(|_| gang.stopped.is_none()),
                unready.first(),
            ) {
                (Some(rank), _) => format!(
                    "job {id} is stopping because of node {rank}: {left} of {nodes} nodes are left"
                ),
                _ if gang.is_stopping() => {
                    format!("job {id} is stopping: {left} of {nodes} nodes are left")
                }
                (None, Some(rank)) => format!(
                    "job {id} waits for {} of {nodes} nodes to stage their inputs, such as node {rank}, for up to {} s more",
                    unready.len(),
                    gang.ready_by_ms
                        .saturating_sub(self.time_ms)
                        .div_ceil(1_000)
                ),
                (None, None) => format!("job {id} runs on {left} of its {nodes} nodes"),
            },
        )
    }
}
