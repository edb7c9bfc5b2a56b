//! Explanations of multi-node jobs.

use std::collections::BTreeMap;

use proto::v1::{Reason, WaitReason};

use super::{Pool, reason};
use crate::{State, job::Job, requirements::Requirements, session::Session};

/// The workers of one pool and zone that could run a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Count {
    /// Those that have room for it now.
    free: u32,
    usable: u32,
}

impl State {
    /// The reasons why workers can't start a job, whether it has one task or several nodes.
    pub(super) fn reasons_of_placement(&self, id: u64, ask: &Requirements, pools: &[Pool]) -> Vec<Reason> {
        let mut reasons = self.reasons_of_workers(id, ask, pools);
        if ask.nodes > 0 {
            reasons.splice(0..0, self.reason_of_sites(id, ask));
        }
        reasons
    }

    /// The reason to wait if limits allow some nodes of a job, but not all.
    pub(super) fn reason_of_node_limits(&self, job: &Job) -> Option<Reason> {
        let (nodes, room, name) = (job.terms.nodes(), self.room_for_nodes(job), &job.terms.queue);
        (1..u64::from(nodes)).contains(&room).then(|| {
            let detail = format!("the limits of queue `{name}`, quotas and licenses allow {room} of {nodes} nodes now");
            reason(WaitReason::Gang, 0, detail, format!("see `millgrid queue show {name}`"))
        })
    }

    /// Whether some pool and zone has room for all nodes now.
    pub(super) fn has_room_for_gang(&self, ask: &Requirements) -> bool {
        self.sites(0, ask).values().any(|count| count.free >= ask.nodes)
    }

    fn reason_of_sites(&self, id: u64, ask: &Requirements) -> Option<Reason> {
        let (nodes, sites) = (ask.nodes, self.sites(id, ask));
        if sites.values().any(|count| count.free >= nodes) {
            return None;
        }
        let holder = |pool: &str| self.gang_reservation(pool).map(|kept| (kept.job, &*kept.zone));
        let best = sites
            .into_iter()
            .max_by_key(|((pool, zone), count)| (holder(pool) == Some((id, *zone)), count.usable >= nodes, *count));
        let Some(((pool, zone), Count { free, usable })) = best else {
            return Some(reason(WaitReason::Gang, 0, format!("no worker could run any of its {nodes} nodes"), ""));
        };
        let place = if zone.is_empty() { format!("pool `{pool}`") } else { format!("pool `{pool}`, zone `{zone}`") };
        let mut detail = format!("room for {free} of {nodes} nodes in {place}");
        if usable < nodes {
            detail += &format!(", which lacks {} worker(s)", nodes - usable);
        }
        match holder(pool) {
            Some((job, _)) if job == id => detail += "; it has reserved workers there",
            Some((job, _)) => detail += &format!("; job {job} has the pool's reservation"),
            None => {}
        }
        let advice = match nodes.saturating_sub(usable) {
            0 => "it starts when running tasks end",
            missing if missing <= self.machines_to_come(pool, zone, ask) => "",
            _ => "all nodes must be in one pool and zone: add workers there, or ask for fewer nodes",
        };
        Some(reason(WaitReason::Gang, usable, detail, advice))
    }

    /// The workers that could run a node of job `id`, by pool and zone.
    fn sites(&self, id: u64, ask: &Requirements) -> BTreeMap<(&str, &str), Count> {
        let reservations = self.reservations_by_session();
        let has_room = |number: &u64, session: &Session| {
            let kept = reservations.get(number).filter(|job| self.is_kept_from(id, **job));
            let kept = kept.and_then(|job| self.jobs.get(*job)).map(|job| *job.terms.shape()).unwrap_or_default();
            ask.shape().fits(&session.room_for(id).less(&kept))
        };
        let mut sites: BTreeMap<_, Count> = BTreeMap::new();
        for (number, session) in self.sessions.iter().filter(|(_, session)| session.could_run_node(ask)) {
            let count = sites.entry((session.about.pool.as_str(), session.about.zone())).or_default();
            count.usable += 1;
            count.free += u32::from(has_room(number, session));
        }
        sites
    }

    /// The job that each reserved worker is kept for. A queue's reservation comes before a pool's, and the first queue's
    /// before the others.
    pub(super) fn reservations_by_session(&self) -> BTreeMap<u64, u64> {
        let of_pools = self.gang_reservations.keys().filter_map(|pool| self.gang_reservation(pool));
        let of_queues = self.queues.values().rev().filter_map(|queue| queue.reservation.as_ref());
        let all = of_pools.map(|kept| (kept.job, &kept.sessions[..]));
        let all = all.chain(of_queues.map(|kept| (kept.job, &kept.sessions[..])));
        all.flat_map(|(job, sessions)| sessions.iter().map(move |session| (*session, job))).collect()
    }

    /// One sentence about a multi-node job that has workers or has failed; `None` for any other job.
    pub(super) fn gang_summary(&self, id: u64, job: &Job) -> Option<String> {
        if let Some(rank) = job.failed_node() {
            let node = self.task(id, rank, false)?;
            let end = super::describe_end(node.cause(), node.exit_code, node.signal, &node.detail);
            return Some(format!("job {id} failed: node {rank} on worker `{}` ended by {end}", node.worker));
        }
        let (gang, nodes) = (job.gang()?, job.terms.nodes());
        let left = job.records.values().filter(|record| record.lease().is_some()).count();
        let unready = (0..).zip(&gang.addresses).filter(|(_, address)| address.is_empty()).map(|(rank, _)| rank);
        let unready: Vec<u32> = unready.collect();
        Some(match (gang.first_failure.filter(|_| gang.stopped.is_none()), unready.first()) {
            (Some(rank), _) => format!("job {id} is stopping because of node {rank}: {left} of {nodes} nodes are left"),
            _ if gang.is_stopping() => format!("job {id} is stopping: {left} of {nodes} nodes are left"),
            (None, Some(rank)) => format!(
                "job {id} waits for {} of {nodes} nodes to stage their inputs, such as node {rank}, for up to {} s more",
                unready.len(),
                gang.ready_by_ms.saturating_sub(self.time_ms).div_ceil(1_000)
            ),
            (None, None) => format!("job {id} runs on {left} of its {nodes} nodes"),
        })
    }
}
