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

impl State {
    /// The reason why an attempt was stopped: `asked` by the grid, or `WorkerLost` if a restarted agent stopped its node.
    pub(in crate::apply) fn stop_cause(
        &self,
        key: &AttemptKey,
        ended: &Ended,
        asked: Option<Cause>,
    ) -> Option<Cause> {
        let was_restarted = ended.agent_restarted
            && ended.cause() == Cause::WorkerLost
            && self.nodes_of(key.job_id) > 0
            && self.has(Feature::TighterStops);
        match asked {
            None | Some(Cause::Gang | Cause::ExitCode) if was_restarted => Some(Cause::WorkerLost),
            asked => asked,
        }
    }
}

impl Transition<'_> {
    /// Handles the end of a lease: decides on a task at once, and on a node together with the other nodes.
    pub(in crate::apply) fn end_attempt(&mut self, ending: Ending) {
        if self.state.nodes_of(ending.key.job_id) == 0 {
            self.conclude(ending);
            return;
        }
        let Ending {
            key,
            fact,
            killed,
            retryable,
            manifest,
        } = ending;
        let id = key.job_id;
        let rank = key.ordinal;
        let end = NodeEnd {
            fact,
            killed,
            retryable,
            manifest,
        };
        let job = self.state.jobs.get_mut(id).expect("a node is of a job");
        let succeeded = end.is_success();
        let finishes_all = rank == 0 && job.settings.launches_first;
        job.records
            .get_mut(&rank)
            .expect("a node has a record")
            .phase = Phase::Ended(Arc::new(end));
        job.counts.running += 1;
        let is_last = job.records.values().all(|record| record.lease().is_none());
        self.touch_range(id, rank, 1);
        if !succeeded {
            self.fail_gang(id, rank, killed);
        } else if finishes_all {
            self.kill_nodes(id, Cause::ExitCode, |_| true);
        }
        if is_last {
            self.decide_gang(id, key.attempt);
        }
    }

    /// Stops the attempts that have a node on a machine that is being reclaimed, while node 0 can still save a checkpoint.
    pub(in crate::apply) fn stop_gangs_on(&mut self, session: u64) {
        let leases = &self
            .state
            .sessions
            .get(&session)
            .expect("it was looked up")
            .holds
            .leases;
        let nodes: Vec<(u64, u32)> = leases
            .iter()
            .copied()
            .filter(|(id, _)| self.state.nodes_of(*id) > 0)
            .collect();
        for (id, rank) in nodes {
            if self.kill_nodes(id, Cause::SpotReclaimed, |other| other == rank) {
                self.fail_gang(id, rank, None);
                self.touch(id);
            }
        }
    }

    /// Ends a multi-node job for good once its nodes have stopped. Returns the number of nodes that this concerns, which
    /// is 0 for a repeat; `None` if the job has no such attempt.
    pub(in crate::apply) fn stop_gang(&mut self, id: u64, cause: Cause) -> Option<u32> {
        if self.state.jobs.get(id)?.gang()?.stopped.is_some() {
            return Some(0);
        }
        self.gang_mut(id).stopped = Some(cause);
        self.kill_nodes(id, cause, |_| true);
        self.touch(id);
        Some(self.state.nodes_of(id))
    }

    /// Stops an attempt because the nodes of these ranks, at least one, can't be started.
    pub(super) fn fail_unready(&mut self, id: u64, ranks: &[u32]) {
        self.kill_nodes(id, Cause::StageIn, |rank| ranks.contains(&rank));
        self.fail_gang(id, ranks[0], None);
        self.touch(id);
    }

    fn fail_gang(&mut self, id: u64, rank: u32, killed: Option<Cause>) {
        if self.gang_mut(id).first_failure.is_some() {
            return;
        }
        self.gang_mut(id).first_failure = Some(rank);
        self.kill_nodes(id, Cause::Gang, |_| true);
        if killed != Some(Cause::Preempted) {
            self.reserve_survivors(id);
        }
    }

    /// Asks the selected nodes to stop that weren't asked before. Returns whether there were any.
    fn kill_nodes(&mut self, id: u64, cause: Cause, selects: impl Fn(u32) -> bool) -> bool {
        let State { jobs, index, .. } = &mut *self.state;
        let job = jobs.get_mut(id).expect("a node is of a job");
        let mut any = false;
        for ordinal in (0..job.settings.nodes()).filter(|rank| selects(*rank)) {
            let record = job.records.get_mut(&ordinal).expect("a node has a record");
            let key = AttemptKey {
                job_id: id,
                ordinal,
                attempt: record.attempt,
            };
            let Some(lease) = record.lease_mut().filter(|lease| lease.kill.is_none()) else {
                continue;
            };
            lease.kill = Some(Kill {
                index: *index,
                cause,
            });
            self.events.push(Event::KillAsked {
                session: lease.session,
                key,
                cause,
            });
            any = true;
        }
        any
    }

    /// Keeps a failed attempt's workers until it is known whether a machine was lost.
    fn reserve_survivors(&mut self, id: u64) {
        let state = &mut *self.state;
        let Some(job) = state.jobs.get(id).filter(|job| job.awaits_nodes()) else {
            return;
        };
        let session_of = |record: &Record| match &record.phase {
            Phase::Ended(end) => Some(end.fact.session),
            _ => record.lease().map(|lease| lease.session),
        };
        let survives = |id: &u64| {
            state
                .sessions
                .get(id)
                .is_some_and(|session| session.could_run_node(&job.settings.requirements))
        };
        let sessions: Vec<u64> = job
            .records
            .values()
            .filter_map(session_of)
            .filter(survives)
            .collect();
        let Some(descriptor) = sessions
            .first()
            .and_then(|id| state.sessions.get(id))
            .map(|first| &first.descriptor)
        else {
            return;
        };
        let waits =
            |kept: &GangReservation| state.jobs.get(kept.job).is_some_and(Job::awaits_nodes);
        if state.has(Feature::Reservations) {
            let pool = descriptor.pool.clone();
            let zone = descriptor.zone().to_owned();
            state.add_reservation(Reservation {
                job_id: id,
                sessions,
                pool,
                zone,
                ..Reservation::default()
            });
        } else if !state
            .gang_reservations
            .get(&*descriptor.pool)
            .is_some_and(waits)
        {
            let reservation = GangReservation {
                job: id,
                zone: descriptor.zone().into(),
                sessions,
            };
            state
                .gang_reservations
                .insert(descriptor.pool.as_str().into(), reservation);
        }
    }
}
