//! The end of a multi-node job's attempt. The first failure stops the other nodes, and nothing is decided until every
//! node has ended or lost its session. That wait lets a lost node outrank the errors that its loss caused on the others,
//! and it keeps two attempts from running at once.

use std::sync::Arc;

use bytes::Bytes;
use proto::{
    internal::Reservation,
    v1::{AttemptKey, Cause, Ended},
};

use crate::{
    Event, Feature, GangReservation, State,
    apply::{Transition, cancel::cut, ends::Ending},
    explain::describe_end,
    job::{EndedAttempt, Job, JobSettings, Kill, NodeEnd, Phase, Record},
    limits,
    state::outcome::End,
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

    /// Decides an attempt whose nodes have all ended. One node's end is charged to the budgets, and the others follow it.
    fn decide_gang(&mut self, id: u64, attempt: u32) {
        // A worker of an older release applies the time limit to an idle node too.
        let excuses_time_limit = self.state.has(Feature::TighterStops);
        let job = self.state.jobs.get_mut(id).expect("a node is of a job");
        let gang = job
            .extra_mut()
            .gang
            .take()
            .expect("a node belongs to an attempt");
        let settings = job.settings.clone();
        let mut ends = take_ends(job);
        let key = |ordinal| AttemptKey {
            job_id: id,
            ordinal,
            attempt,
        };
        if settings.launches_first && ends[0].is_success() && !settings.requirements.has_outputs {
            // The command ended before an eviction reached it, and the other nodes only served it. An evicted node
            // uploads no outputs, so a job that has some must run again.
            let is_excused = |cause| {
                cause == Cause::Preempted || (cause == Cause::TimeLimit && excuses_time_limit)
            };
            for end in ends.iter_mut().filter(|end| is_excused(end.fact.cause)) {
                (end.fact.cause, end.fact.exit_code, end.fact.signal) = (Cause::ExitCode, 0, 0);
            }
        }
        if gang.stopped != Some(Cause::Cancelled) && ends.iter().all(NodeEnd::is_success) {
            for (rank, NodeEnd { fact, manifest, .. }) in (0..).zip(ends) {
                // Only now may the checkpoint be deleted, and a publication is what tells a worker to do that.
                let manifest =
                    manifest.or_else(|| (rank == 0 && settings.has_checkpoint).then(Bytes::new));
                self.conclude(Ending {
                    key: key(rank),
                    fact,
                    killed: None,
                    retryable: false,
                    manifest,
                });
            }
            return;
        }
        for (end, address) in ends.iter_mut().zip(&gang.addresses) {
            blame_the_grid(end, address.is_empty(), &settings);
        }
        let order = |rank: &u32| {
            (
                precedence(&ends[*rank as usize], &settings),
                gang.first_failure != Some(*rank),
            )
        };
        let decisive = (0..settings.nodes())
            .min_by_key(order)
            .expect("a job has a node");
        let NodeEnd {
            fact,
            killed,
            retryable,
            ..
        } = ends[decisive as usize].clone();
        let is_requeue =
            killed == Some(Cause::WorkerLost) && gang.stopped.is_none() && !settings.at_most_once;
        // A requeue may have come after the first node's end.
        let asked = ends
            .iter()
            .filter_map(|end| end.killed)
            .find(|cause| *cause == Cause::Preempted);
        let killed = if self.state.has(Feature::TighterStops) {
            asked
        } else {
            killed
        };
        let killed = gang
            .stopped
            .or(killed.filter(|cause| *cause == Cause::Preempted));
        // A job that has ended itself waits for its turn again.
        if !matches!(fact.cause, Cause::WorkerLost | Cause::SpotReclaimed) {
            self.state.release_reservation(id);
        }
        if killed == Some(Cause::Preempted) && is_interruption(fact.cause) {
            let cpu_ms = ends
                .iter()
                .map(|end| end.fact.cpu_ms)
                .fold(0, u64::saturating_add);
            self.count_lost_cpu(&key(decisive), cpu_ms - fact.cpu_ms);
        }
        let ending = Ending {
            key: key(decisive),
            fact,
            killed,
            retryable,
            manifest: None,
        };
        let end = if is_requeue {
            self.requeue_node(ending)
        } else {
            self.conclude(ending)
        };
        for (rank, NodeEnd { fact, .. }) in (0..).zip(ends).filter(|(rank, _)| *rank != decisive) {
            let records = &mut self.state.jobs.get_mut(id).expect("it was found").records;
            if let Some(charged) = records.get(&decisive).cloned() {
                records.insert(
                    rank,
                    Record {
                        phase: Phase::Pending,
                        ..charged
                    },
                );
            }
            let cancelled = gang.stopped.filter(|cause| *cause == Cause::Cancelled);
            let fact = if cancelled.is_some() {
                fact
            } else {
                fact_of_follower(fact, decisive)
            };
            self.record_end(
                Ending {
                    key: key(rank),
                    fact,
                    killed: cancelled,
                    retryable,
                    manifest: None,
                },
                end,
            );
        }
    }

    /// Charges an agent's restart to the requeues while they last, since a rolling upgrade may hit each node in turn.
    fn requeue_node(&mut self, mut ending: Ending) -> End {
        let job = self
            .state
            .jobs
            .get_mut(ending.key.job_id)
            .expect("a node is of a job");
        let record = job
            .records
            .get_mut(&ending.key.ordinal)
            .expect("a node has a record");
        if record.requeues >= limits::REQUEUES {
            return self.conclude(ending);
        }
        record.requeues += 1;
        let end = End::Retried {
            not_before_ms: self.state.time_ms,
        };
        self.settle_eviction(&mut ending);
        self.record_end(ending, end);
        end
    }
}

/// Takes the ends of all nodes, by rank. Their records stay pending until they are decided.
fn take_ends(job: &mut Job) -> Vec<NodeEnd> {
    let nodes = job.settings.nodes();
    job.counts.running -= nodes;
    let take = |rank| {
        let record = job.records.get_mut(&rank).expect("a node has a record");
        match std::mem::replace(&mut record.phase, Phase::Pending) {
            Phase::Ended(end) => Arc::unwrap_or_clone(end),
            phase => unreachable!("node {rank} has not ended: {phase:?}"),
        }
    };
    (0..nodes).map(take).collect()
}

/// Gives a node that the grid stopped the grid's cause, even if the node had ended before the signal reached it.
fn blame_the_grid(end: &mut NodeEnd, was_unready: bool, settings: &JobSettings) {
    match end.killed {
        Some(Cause::SpotReclaimed) => {
            (end.fact.cause, end.retryable) = (Cause::SpotReclaimed, true)
        }
        Some(Cause::StageIn)
            if was_unready && end.retryable && !is_interruption(end.fact.cause) =>
        {
            let seconds = settings.ready_time_ms.div_ceil(1_000);
            let detail = format!(
                "the node did not report a valid address within its ready time of {seconds} s"
            );
            (end.fact.cause, end.fact.detail) = (Cause::StageIn, detail.into());
        }
        _ => {}
    }
}

fn is_interruption(cause: Cause) -> bool {
    matches!(
        cause,
        Cause::WorkerLost | Cause::SpotReclaimed | Cause::Preempted
    )
}

/// The lowest value decides the attempt. Ends that can't be the consequence of another node's end come first.
fn precedence(end: &NodeEnd, settings: &JobSettings) -> u8 {
    match end.fact.cause {
        _ if end.is_success() => 6,
        Cause::Preempted => 0,
        Cause::WorkerLost | Cause::SpotReclaimed => 1,
        cause if settings.requeues(cause, end.fact.exit_code) => 2,
        Cause::OutOfMemory | Cause::TimeLimit => 3,
        Cause::Gang => 5,
        _ => 4,
    }
}

/// The fact of a node that didn't decide its attempt. Its own end moves to the detail, so that it isn't the job's result.
fn fact_of_follower(fact: EndedAttempt, decisive: u32) -> EndedAttempt {
    if is_interruption(fact.cause) {
        return fact;
    }
    let mut detail = format!("node {decisive} ended the attempt");
    if fact.cause != Cause::Gang {
        let own = describe_end(fact.cause, Some(fact.exit_code), fact.signal, &fact.detail);
        detail += &format!("; this node ended by {own}");
    }
    EndedAttempt {
        cause: Cause::Gang,
        detail: cut(&detail, limits::DETAIL_BYTES).into(),
        ..fact
    }
}
