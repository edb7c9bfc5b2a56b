//! Where the nodes of a multi-node job can come from: groups that may grow, workers and booting machines.

use std::collections::BTreeSet;

use super::Offer;
use crate::{
    State,
    resources::{
        pools::{Group, Pool, ZONE_LABEL},
        session::WorkerDescriptor,
        shape::Shape,
    },
};

/// A group in one of its zones.
pub(super) struct Source<'s> {
    pub offer: &'s Offer,
    /// The offer's position in the order of preference.
    pub rank: usize,
    pub pool: &'s Pool,
    pub group: &'s Group,
    pub zone: &'s str,
    pub next: WorkerDescriptor,
    /// The group's size is unknown, and a machine that will reveal it boots.
    pub is_probing: bool,
}

/// A worker or a booting machine.
pub(super) struct Host<'s> {
    pub descriptor: &'s WorkerDescriptor,
    /// Absent for a machine that boots.
    pub session: Option<u64>,
    /// Absent if the fleet has chosen the zone of a booting machine: it may turn out to be any.
    pub zone: Option<&'s str>,
    pub free: Shape,
}

impl State {
    pub(super) fn sources<'s>(&'s self, offer: &'s Offer, rank: usize) -> Vec<Source<'s>> {
        let found = self
            .pools
            .get(&*offer.pool)
            .and_then(|pool| Some((pool, pool.group(&offer.group)?)));
        let Some((pool, group)) = found else {
            return Vec::new();
        };
        let machines = || {
            pool.machines
                .iter()
                .filter(|(_, machine)| machine.group == group.name && !machine.retired)
        };
        let mut zones: BTreeSet<&str> = offer.zones.iter().map(String::as_str).collect();
        if zones.is_empty() {
            let sessions = machines()
                .filter_map(|(name, machine)| self.sessions.get(&self.session_on(name, machine)?));
            zones.extend(
                sessions
                    .filter_map(|session| session.descriptor.labels.get(ZONE_LABEL))
                    .map(String::as_str),
            );
            zones.extend(
                machines()
                    .map(|(_, machine)| machine.zone())
                    .filter(|zone| !zone.is_empty()),
            );
        }
        // A scaling policy chooses the zones by itself.
        if pool.metrics && zones.len() > 1 {
            return Vec::new();
        }
        if zones.is_empty() {
            zones.insert("");
        }
        let is_probing = group.machine.is_none() && machines().any(|(_, machine)| machine.boots());
        let source = |zone| Source {
            offer,
            rank,
            pool,
            group,
            zone,
            next: pool.next_worker_in(&offer.pool, group, zone),
            is_probing,
        };
        zones.into_iter().map(source).collect()
    }
}

/// The booting machines whose zone is known, or doesn't matter.
pub(super) fn booting<'s>(sources: &'s [Source<'s>]) -> Vec<Host<'s>> {
    let mut hosts = Vec::new();
    for of_group in sources
        .chunk_by(|one, other| one.rank == other.rank)
        .filter(|of_group| !of_group[0].is_probing)
    {
        let first = &of_group[0];
        for machine in first
            .pool
            .machines
            .values()
            .filter(|one| one.boots() && one.group == first.group.name)
        {
            let source = match machine.zone() {
                "" => (machine.launch.is_some() || of_group.len() == 1).then_some(first),
                zone => of_group.iter().find(|source| source.zone == zone),
            };
            hosts.extend(source.map(|Source { next, .. }| Host {
                descriptor: next,
                session: None,
                zone: (!machine.zone().is_empty()).then(|| next.zone()),
                free: next.capacity,
            }));
        }
    }
    hosts
}
