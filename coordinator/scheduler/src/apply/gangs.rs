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
    resources::session::{Session, WorkerDescriptor},
};

impl State {
    /// The number of nodes of a job that its queue's limits, its owner's quota and the licenses allow now.
    pub(crate) fn capacity_for_nodes(&self, job: &Job) -> u64 {
        let Some(queue) = self.queues.get(&job.settings.queue) else {
            return 0;
        };
        let owner = &job.settings.owner;
        let shape = job.settings.shape();
        let licenses = &job.settings.requirements.licenses;

        let by_limits = queue.remaining_capacity(&queue.load, shape);
        let by_quota = queue
            .quotas
            .remaining_capacity(owner, &queue.load_of(owner), shape);
        let by_licenses = self.licenses.remaining_capacity(licenses);
        by_limits.min(by_quota).min(by_licenses)
    }

    /// Whether every node of a job can start on its session. This covers all that the grant of a single task checks.
    fn can_grant_gang(&self, grant: &GrantGang) -> bool {
        let Some(job) = self.jobs.get(grant.job_id) else {
            return false;
        };
        let Some(queue) = self.queues.get(&job.settings.queue) else {
            return false;
        };

        job.ready()
            && !queue.paused
            && self.has_session_for_each_node(job, grant)
            && self.capacity_for_nodes(job) >= u64::from(job.settings.nodes())
            && !self.is_grant_held_up_by_outputs(job)
    }

    /// Whether a grant gives each node a session of its own that can start it now, all in one pool and zone.
    fn has_session_for_each_node(&self, job: &Job, grant: &GrantGang) -> bool {
        let nodes = job.settings.nodes() as usize;
        let distinct: BTreeSet<&u64> = grant.sessions.iter().collect();
        if grant.sessions.len() != nodes || distinct.len() != nodes {
            return false;
        }

        let Some(first) = grant.sessions.first().and_then(|id| self.sessions.get(id)) else {
            return false;
        };
        let pool = &first.descriptor.pool;
        let zone = first.descriptor.zone();

        grant.sessions.iter().all(|id| {
            let Some(session) = self.sessions.get(id) else {
                return false;
            };
            is_in(&session.descriptor, pool, zone) && can_start_node(session, grant.job_id, job)
        })
    }

    /// Whether a reservation is for a job that waits for nodes, and names at most one session for each of them, all in
    /// the reservation's pool and zone.
    fn can_reserve_gang(&self, reserve: &ReserveGang) -> bool {
        let Some(job) = self.jobs.get(reserve.job_id) else {
            return false;
        };
        if !job.awaits_nodes() || reserve.sessions.len() > job.settings.nodes() as usize {
            return false;
        }

        reserve.sessions.iter().all(|id| {
            let session = self.sessions.get(id);
            session.is_some_and(|session| is_in(&session.descriptor, &reserve.pool, &reserve.zone))
        })
    }

    /// Removes a job's reservation of the kind that exists before [`Feature::Reservations`].
    fn release_gang_reservation(&mut self, job: u64) {
        let pool = self
            .gang_reservations
            .iter()
            .find(|(_, reservation)| reservation.job == job)
            .map(|(pool, _)| pool.clone());

        if let Some(pool) = pool {
            self.gang_reservations.remove(&pool);
        }
    }
}

impl Transition<'_> {
    /// Grants all nodes of a job or none, and returns their number.
    pub fn grant_gang(&mut self, grant: &GrantGang) -> Outcome {
        if !self.state.can_grant_gang(grant) {
            return Outcome::Count(0);
        }

        let job_id = grant.job_id;
        for (rank, &session) in (0..).zip(&grant.sessions) {
            let granted = self.grant_run(&GrantRun {
                session,
                job_id,
                tasks: Some(OrdinalRange::run(rank, 1)),
                ..GrantRun::default()
            });
            assert_eq!(granted, 1, "node {rank} of job {job_id} was checked");
        }
        self.state.release_gang_reservation(job_id);

        let job = self.state.jobs.get_mut(job_id).expect("it was found");
        let gang = Gang {
            addresses: vec![String::new(); grant.sessions.len()],
            port: 0,
            ready_by_ms: self.state.time_ms + job.settings.ready_time_ms,
            first_failure: None,
            stopped: None,
        };
        job.extra_mut().gang = Some(Arc::new(gang));
        Outcome::Count(job.settings.nodes())
    }

    /// Sets a pool's reservation for a multi-node job, or releases it if the job is 0. From [`Feature::Reservations`] on
    /// pools have no such reservation, and the command sets none.
    pub fn reserve_gang(&mut self, reserve: &ReserveGang) -> Outcome {
        let state = &mut *self.state;
        let pool = reserve.pool.as_str();

        if reserve.job_id == 0 || state.has(Feature::Reservations) {
            let released = state.gang_reservations.remove(pool);
            return Outcome::Count(released.is_some().into());
        }
        if !state.can_reserve_gang(reserve) {
            return Outcome::Count(0);
        }

        let reservation = GangReservation {
            job: reserve.job_id,
            zone: reserve.zone.as_str().into(),
            sessions: reserve.sessions.clone(),
        };
        state.release_gang_reservation(reserve.job_id);
        state.gang_reservations.insert(pool.into(), reservation);
        Outcome::Count(1)
    }

    /// Notes that a node has staged its inputs; the last one starts all. Returns false if the session has no such node.
    pub(super) fn node_ready(&mut self, session: u64, key: &AttemptKey, ready: &NodeReady) -> bool {
        let id = key.job_id;
        let rank = key.ordinal;
        let Some(gang) = self.state.jobs.get(id).and_then(Job::gang) else {
            return false;
        };
        if !self.state.holds(session, key) {
            return false;
        }

        if gang.is_stopping() {
            return true;
        }
        // A restarted agent stages again and repeats its report, perhaps with another port.
        let is_repeat = !gang.addresses[rank as usize].is_empty();
        if is_repeat {
            return true;
        }

        if !has_valid_endpoint(ready, rank) {
            self.fail_unready(id, &[rank]);
            return true;
        }

        let gang = self.gang_mut(id);
        gang.addresses[rank as usize].clone_from(&ready.address);
        if rank == 0 {
            gang.port = ready.port;
        }

        if gang.has_started() {
            self.start_nodes(id, key.attempt);
        }
        self.touch(id);
        true
    }

    /// Tells the workers to start all nodes of an attempt that weren't asked to stop.
    fn start_nodes(&mut self, id: u64, attempt: u32) {
        let job = self.state.jobs.get(id).expect("it was found");
        for (&ordinal, record) in &job.records {
            if let Some(lease) = record.lease()
                && lease.kill.is_none()
            {
                let key = AttemptKey {
                    job_id: id,
                    ordinal,
                    attempt,
                };
                self.events.push(Event::NodeStarts {
                    session: lease.session,
                    key,
                });
            }
        }
    }

    /// Stops an attempt whose nodes were not all ready in time.
    pub(super) fn end_barrier(&mut self, id: u64) {
        let late_ranks: Vec<u32> = (0..)
            .zip(&self.gang_mut(id).addresses)
            .filter(|(_, address)| address.is_empty())
            .map(|(rank, _)| rank)
            .collect();

        self.fail_unready(id, &late_ranks);
    }

    fn gang_mut(&mut self, id: u64) -> &mut Gang {
        let job = self.state.jobs.get_mut(id).expect("a node is of a job");
        let gang = job.extra_mut().gang.as_mut();
        Arc::make_mut(gang.expect("a node belongs to an attempt"))
    }
}

fn is_in(descriptor: &WorkerDescriptor, pool: &str, zone: &str) -> bool {
    descriptor.pool == pool && descriptor.zone() == zone
}

/// Whether a session takes tasks, meets a job's requirements, and has the free capacity for one of its nodes.
fn can_start_node(session: &Session, job_id: u64, job: &Job) -> bool {
    let requirements = &job.settings.requirements;

    session.accepts()
        && requirements.unmet(&session.descriptor).is_none()
        && requirements.shape().fits(&session.capacity_for(job_id))
}

/// Whether a node reports an IP address, and a port if it is node 0.
fn has_valid_endpoint(ready: &NodeReady, rank: u32) -> bool {
    // The address ends up in the other nodes' host files and environments, so it must be nothing but an address.
    let has_address = ready.address.parse::<IpAddr>().is_ok();
    let has_port = u16::try_from(ready.port).is_ok_and(|port| port > 0);

    has_address && (has_port || rank > 0)
}
