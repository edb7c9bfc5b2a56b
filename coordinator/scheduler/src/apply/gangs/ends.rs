//! The end of a multi-node job's attempt. The first failure stops the other nodes, and nothing is decided until every
//! node has ended or lost its session. That wait lets a lost node outrank the errors that its loss caused on the others,
//! and it keeps two attempts from running at once.

use std::sync::Arc;

use proto::{
    internal::Reservation,
    v1::{AttemptKey, Cause, Ended},
};

use crate::{
    Event, Feature, GangReservation, State,
    apply::{Transition, ends::Ending},
    job::{Job, Kill, NodeEnd, Phase, Record},
};

impl Transition<'_> {
    /// Handles the end of a lease: decides on a task at once, and on a node together with the other nodes.
    pub(in crate::apply) fn end_attempt(&mut self, ending: Ending) {
        if self.state.nodes_of(ending.key.job_id) == 0 {
            self.conclude(ending);
        } else {
            self.end_node(ending);
        }
    }

    /// Keeps a node's end in its record, and stops the other nodes if that end finishes the attempt. The last node's
    /// end decides the attempt.
    fn end_node(&mut self, ending: Ending) {
        let id = ending.key.job_id;
        let rank = ending.key.ordinal;
        let node = NodeEnd {
            fact: ending.fact,
            killed: ending.killed,
            retryable: ending.retryable,
            manifest: ending.manifest,
        };
        let has_failed = !node.is_success();

        let job = self.state.attempt_job_mut(&ending.key);
        job.records[&rank].phase = Phase::Ended(Arc::new(node));
        // A node counts as running until its attempt is decided.
        job.counts.running += 1;
        let ran_the_only_command = rank == 0 && job.settings.launches_first;
        let is_last = job.records.values().all(|record| record.lease().is_none());
        self.touch_range(id, rank, 1);

        if has_failed {
            self.fail_gang(id, rank, ending.killed);
        } else if ran_the_only_command {
            // This cause tells the idle nodes to finish as a success.
            self.kill_all_nodes(id, Cause::ExitCode);
        }

        if is_last {
            self.decide_gang(id, ending.key.attempt);
        }
    }

    /// Stops the attempts that have a node on a machine that is being reclaimed, while node 0 can still save a checkpoint.
    pub(in crate::apply) fn stop_gangs_on(&mut self, session_id: u64) {
        let leases = self.state.sessions[&session_id].holds.leases();
        let nodes: Vec<(u64, u32)> = leases
            .iter()
            .copied()
            .filter(|(id, _)| self.state.nodes_of(*id) > 0)
            .collect();

        for (id, rank) in nodes {
            let is_new_stop = self.kill_node(id, rank, Cause::SpotReclaimed);
            if is_new_stop {
                self.fail_gang(id, rank, None);
                self.touch(id);
            }
        }
    }

    /// Ends a multi-node job for good once its nodes have stopped. Returns the number of nodes that this concerns, which
    /// is 0 for a repeat; `None` if the job has no such attempt.
    pub(in crate::apply) fn stop_gang(&mut self, id: u64, cause: Cause) -> Option<u32> {
        let gang = self.state.jobs.get(id)?.gang()?;
        if gang.stopped.is_some() {
            return Some(0);
        }

        self.gang_mut(id).stopped = Some(cause);
        self.kill_all_nodes(id, cause);
        self.touch(id);
        Some(self.state.nodes_of(id))
    }

    /// Stops an attempt because the nodes of these ranks, at least one and in ascending order, can't be started.
    pub(super) fn fail_unready(&mut self, id: u64, ranks: &[u32]) {
        for rank in ranks {
            self.kill_node(id, *rank, Cause::StageIn);
        }

        self.fail_gang(id, ranks[0], None);
        self.touch(id);
    }

    /// Stops all nodes of an attempt at its first failure, and does nothing at later ones. `killed` is the reason why the
    /// failed node was asked to stop before it ended, if it was.
    fn fail_gang(&mut self, id: u64, rank: u32, killed: Option<Cause>) {
        let gang = self.gang_mut(id);
        if gang.first_failure.is_some() {
            return;
        }
        gang.first_failure = Some(rank);

        self.kill_all_nodes(id, Cause::Gang);

        // A job that was evicted or requeued is meant to give up its workers.
        if killed != Some(Cause::Preempted) {
            self.state.reserve_survivors(id);
        }
    }

    fn kill_all_nodes(&mut self, id: u64, cause: Cause) {
        for rank in 0..self.state.nodes_of(id) {
            self.kill_node(id, rank, cause);
        }
    }

    /// Asks a node to stop. Returns false if it has ended or was asked before.
    fn kill_node(&mut self, id: u64, rank: u32, cause: Cause) -> bool {
        let job = self.state.jobs.get_mut(id).expect("a node is of a job");
        let record = job.records.get_mut(&rank).expect("a node has a record");
        let key = AttemptKey {
            job_id: id,
            ordinal: rank,
            attempt: record.attempt,
        };

        let Some(lease) = record.lease_mut() else {
            return false;
        };
        if lease.kill.is_some() {
            return false;
        }

        lease.kill = Some(Kill {
            index: self.state.index,
            cause,
        });
        self.events.push(Event::KillAsked {
            session: lease.session,
            key,
            cause,
        });
        true
    }
}

impl State {
    /// The reason why an attempt was stopped: `asked` by the grid, or `WorkerLost` if a restarted agent stopped its node.
    pub(in crate::apply) fn stop_cause(
        &self,
        key: &AttemptKey,
        ended: &Ended,
        asked: Option<Cause>,
    ) -> Option<Cause> {
        // A stop that only follows from another node's end must not hide the restart.
        let has_no_stop_of_its_own = matches!(asked, None | Some(Cause::Gang | Cause::ExitCode));

        if has_no_stop_of_its_own && self.is_node_lost_to_restart(key, ended) {
            Some(Cause::WorkerLost)
        } else {
            asked
        }
    }

    /// Whether a worker reports that the restart of its agent ended a node. Older rules ignore that.
    fn is_node_lost_to_restart(&self, key: &AttemptKey, ended: &Ended) -> bool {
        ended.agent_restarted
            && ended.cause() == Cause::WorkerLost
            && self.nodes_of(key.job_id) > 0
            && self.has(Feature::TighterStops)
    }

    /// Reserves a failed attempt's workers for its job, until it is known whether a machine was lost.
    fn reserve_survivors(&mut self, id: u64) {
        let Some(job) = self.jobs.get(id).filter(|job| job.awaits_nodes()) else {
            return;
        };
        let sessions = self.surviving_node_sessions(job);
        let Some(first) = sessions.first().and_then(|id| self.sessions.get(id)) else {
            return;
        };

        // All nodes are in one pool and zone.
        let descriptor = &first.descriptor;
        let reservation = Reservation {
            job_id: id,
            sessions,
            pool: descriptor.pool.clone(),
            zone: descriptor.zone().to_owned(),
            ..Reservation::default()
        };

        if self.has(Feature::Reservations) {
            self.add_reservation(reservation);
        } else {
            self.add_legacy_gang_reservation(reservation);
        }
    }

    /// The sessions of a job's nodes that could run a node again, by rank.
    fn surviving_node_sessions(&self, job: &Job) -> Vec<u64> {
        let requirements = &job.settings.requirements;
        job.records
            .values()
            .filter_map(session_of_node)
            .filter(|id| {
                let session = self.sessions.get(id);
                session.is_some_and(|session| session.could_run_node(requirements))
            })
            .collect()
    }

    /// Before [`Feature::Reservations`] a pool has one reservation, which a job keeps as long as it waits for nodes.
    fn add_legacy_gang_reservation(&mut self, reservation: Reservation) {
        if let Some(existing) = self.gang_reservations.get(&*reservation.pool)
            && self.jobs.get(existing.job).is_some_and(Job::awaits_nodes)
        {
            return;
        }

        let legacy = GangReservation {
            job: reservation.job_id,
            zone: reservation.zone.into(),
            sessions: reservation.sessions,
        };
        self.gang_reservations
            .insert(reservation.pool.into(), legacy);
    }
}

/// The session on which a node runs or has ended.
fn session_of_node(record: &Record) -> Option<u64> {
    match &record.phase {
        Phase::Leased(lease) => Some(lease.session),
        Phase::Ended(end) => Some(end.fact.session),
        Phase::Pending | Phase::Backoff { .. } | Phase::Publishing(_) => None,
    }
}
