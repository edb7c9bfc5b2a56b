//! The start of a multi-node job: the grant of all its nodes at once, and the barrier that holds them until all are ready.

mod admission;
mod decision;
mod ends;

use core::net::IpAddr;
use std::{collections::BTreeSet, sync::Arc};

use proto::{
    internal::{GrantGang, GrantRun, OrdinalRange, ReserveGang},
    v1::{AttemptKey, NodeReady},
};

use super::Transition;
use crate::{
    Event, Feature, GangReservation, Outcome, State,
    job::{Gang, Job},
    resources::session::Session,
};

impl State {
    /// The number of nodes of a job that its queue's limits, its owner's quota and the licenses allow now.
    pub(crate) fn capacity_for_nodes(&self, job: &Job) -> u64 {
        let Some(queue) = self.queues.get(&job.settings.queue) else {
            return 0;
        };
        let owner = &job.settings.owner;
        let shape = job.settings.shape();
        let by_quota = queue
            .quotas
            .remaining_capacity(owner, &queue.load_of(owner), shape);
        queue
            .remaining_capacity(&queue.load, shape)
            .min(by_quota)
            .min(
                self.licenses
                    .remaining_capacity(&job.settings.requirements.licenses),
            )
    }

    /// Whether every node of a job can start on its session. This covers all that the grant of a single task checks.
    fn can_grant_gang(&self, grant: &GrantGang) -> bool {
        let Some(job) = self.jobs.get(grant.job_id).filter(|job| job.ready()) else {
            return false;
        };
        let Some(first) = grant.sessions.first().and_then(|id| self.sessions.get(id)) else {
            return false;
        };
        let requirements = &job.settings.requirements;
        let nodes = job.settings.nodes() as usize;
        let has_capacity = |session: &Session| {
            session.accepts()
                && (&session.descriptor.pool, session.descriptor.zone())
                    == (&first.descriptor.pool, first.descriptor.zone())
                && requirements.unmet(&session.descriptor).is_none()
                && requirements
                    .shape()
                    .fits(&session.capacity_for(grant.job_id))
        };
        grant.sessions.len() == nodes
            && grant.sessions.iter().collect::<BTreeSet<_>>().len() == nodes
            && grant
                .sessions
                .iter()
                .all(|id| self.sessions.get(id).is_some_and(has_capacity))
            && self
                .queues
                .get(&job.settings.queue)
                .is_some_and(|queue| !queue.paused)
            && self.capacity_for_nodes(job) >= nodes as u64
            && !(requirements.has_outputs && self.holds_up_outputs(&job.settings.owner))
    }

    fn release_gang_reservation(&mut self, job: u64) {
        let pool = self
            .gang_reservations
            .iter()
            .find(|(_, kept)| kept.job == job)
            .map(|(pool, _)| pool.clone());
        if let Some(pool) = pool {
            self.gang_reservations.remove(&pool);
        }
    }
}

impl Transition<'_> {
    pub fn grant_gang(&mut self, grant: &GrantGang) -> Outcome {
        if !self.state.can_grant_gang(grant) {
            return Outcome::Count(0);
        }
        let job_id = grant.job_id;
        for (rank, session) in (0..).zip(grant.sessions.iter().copied()) {
            let run = GrantRun {
                session,
                job_id,
                tasks: Some(OrdinalRange::run(rank, 1)),
                ..GrantRun::default()
            };
            assert_eq!(
                self.grant_run(&run),
                1,
                "node {rank} of job {job_id} was checked"
            );
        }
        self.state.release_gang_reservation(job_id);
        let now_ms = self.state.time_ms;
        let job = self.state.jobs.get_mut(job_id).expect("it was found");
        let gang = Gang {
            addresses: vec![String::new(); grant.sessions.len()],
            port: 0,
            ready_by_ms: now_ms + job.settings.ready_time_ms,
            first_failure: None,
            stopped: None,
        };
        job.extra_mut().gang = Some(Arc::new(gang));
        Outcome::Count(job.settings.nodes())
    }

    pub fn reserve_gang(&mut self, reserve: &ReserveGang) -> Outcome {
        let state = &mut *self.state;
        if reserve.job_id == 0 || state.has(Feature::Reservations) {
            return Outcome::Count(
                state
                    .gang_reservations
                    .remove(reserve.pool.as_str())
                    .is_some()
                    .into(),
            );
        }
        let is_there = |session: &Session| {
            session.descriptor.pool == reserve.pool && session.descriptor.zone() == reserve.zone
        };
        let waits = |job: &Job| {
            job.awaits_nodes() && reserve.sessions.len() <= job.settings.nodes() as usize
        };
        if !state.jobs.get(reserve.job_id).is_some_and(waits)
            || !reserve
                .sessions
                .iter()
                .all(|id| state.sessions.get(id).is_some_and(is_there))
        {
            return Outcome::Count(0);
        }
        state.release_gang_reservation(reserve.job_id);
        let zone = reserve.zone.as_str().into();
        let sessions = reserve.sessions.clone();
        let reservation = GangReservation {
            job: reserve.job_id,
            zone,
            sessions,
        };
        state
            .gang_reservations
            .insert(reserve.pool.as_str().into(), reservation);
        Outcome::Count(1)
    }

    /// Notes that a node has staged its inputs; the last one starts all. Returns false if the session has no such node.
    pub(super) fn node_ready(&mut self, session: u64, key: &AttemptKey, ready: &NodeReady) -> bool {
        let id = key.job_id;
        let rank = key.ordinal;
        let gang = self
            .state
            .jobs
            .get(id)
            .and_then(Job::gang)
            .filter(|_| self.state.holds(session, key));
        let Some(gang) = gang else { return false };
        // A restarted agent stages again and repeats its report, perhaps with another port.
        if gang.is_stopping() || !gang.addresses[rank as usize].is_empty() {
            return true;
        }
        // The address ends up in the other nodes' host files and environments, so it must be nothing but an address.
        let has_port = rank > 0 || u16::try_from(ready.port).is_ok_and(|port| port > 0);
        if ready.address.parse::<IpAddr>().is_err() || !has_port {
            self.fail_unready(id, &[rank]);
            return true;
        }
        let gang = self.gang_mut(id);
        gang.addresses[rank as usize].clone_from(&ready.address);
        if rank == 0 {
            gang.port = ready.port;
        }
        if gang.has_started() {
            let records = &self.state.jobs.get(id).expect("it was found").records;
            self.events
                .extend(records.iter().filter_map(|(ordinal, record)| {
                    let session = record.lease().filter(|lease| lease.kill.is_none())?.session;
                    Some(Event::NodeStarts {
                        session,
                        key: AttemptKey {
                            ordinal: *ordinal,
                            ..*key
                        },
                    })
                }));
        }
        self.touch(id);
        true
    }

    /// Stops an attempt whose nodes were not all ready in time.
    pub(super) fn end_barrier(&mut self, id: u64) {
        let addresses = (0..).zip(&self.gang_mut(id).addresses);
        let late: Vec<u32> = addresses
            .filter(|(_, address)| address.is_empty())
            .map(|(rank, _)| rank)
            .collect();
        self.fail_unready(id, &late);
    }

    fn gang_mut(&mut self, id: u64) -> &mut Gang {
        let job = self.state.jobs.get_mut(id).expect("a node is of a job");
        Arc::make_mut(
            job.extra_mut()
                .gang
                .as_mut()
                .expect("a node belongs to an attempt"),
        )
    }
}
