//! The decision on a multi-node job's attempt, once all its nodes have ended.
//!
//! An attempt succeeds if all its nodes did. Otherwise one node's end is *decisive*: it is concluded like the end of a
//! single task, and it alone is charged to the retries. The other nodes are *followers*, and share its outcome.

use std::sync::Arc;

use bytes::Bytes;
use proto::v1::{AttemptKey, Cause};

use crate::{
    Feature, State,
    apply::{
        Transition,
        cancel::cut,
        ends::{Ending, is_machine_loss},
    },
    explain::describe_end,
    job::{EndedAttempt, Gang, Job, JobSettings, NodeEnd, Phase, Record},
    limits,
    state::outcome::End,
};

/// An attempt whose nodes have all ended.
struct EndedGang {
    job_id: u64,
    attempt: u32,
    settings: Arc<JobSettings>,
    /// The state that the nodes shared while they ran.
    shared: Arc<Gang>,
    /// Each node's end, by rank.
    ends: Vec<NodeEnd>,
}

/// The kinds of a node's end, the most decisive first. An end that another node's end can't have caused comes early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NodeEndKind {
    Preempted,
    MachineLost,
    AskedForRequeue,
    ExceededLimit,
    OtherFailure,
    StoppedForPeer,
    Succeeded,
}

impl Transition<'_> {
    /// Decides an attempt whose nodes have all ended, and records the end of each node.
    pub(super) fn decide_gang(&mut self, id: u64, attempt: u32) {
        let mut gang = self.state.take_ended_gang(id, attempt);

        self.state.excuse_idle_nodes(&mut gang);
        if gang.has_succeeded() {
            return self.conclude_succeeded_gang(gang);
        }

        gang.attribute_stops_to_the_grid();
        let decisive = gang.decisive_rank();
        let end = self.conclude_decisive_node(&gang, decisive);
        self.record_follower_ends(gang, decisive, end);
    }

    /// Lets every node succeed, or begin to publish its outputs.
    fn conclude_succeeded_gang(&mut self, mut gang: EndedGang) {
        // Only now may the checkpoint be deleted, and a publication is what tells node 0's worker to do that.
        if gang.settings.has_checkpoint
            && let Some(first) = gang.ends.first_mut()
        {
            first.manifest.get_or_insert_with(Bytes::new);
        }

        let ends = std::mem::take(&mut gang.ends);
        for (rank, node) in (0..).zip(ends) {
            self.conclude(Ending {
                key: gang.key_of(rank),
                fact: node.fact,
                killed: None,
                retryable: false,
                manifest: node.manifest,
            });
        }
    }

    /// Concludes the decisive node of an attempt that didn't succeed. The result applies to all nodes.
    fn conclude_decisive_node(&mut self, gang: &EndedGang, rank: u32) -> End {
        let node = &gang.ends[rank as usize];
        let ending = Ending {
            key: gang.key_of(rank),
            fact: node.fact.clone(),
            killed: self.state.requested_gang_stop(gang, node),
            retryable: node.retryable,
            manifest: None,
        };

        // Only a job that lost a machine keeps its other workers. Any other job waits for its turn again.
        if !is_machine_loss(node.fact.cause) {
            self.state.release_reservation(gang.job_id);
        }

        // Concluding an evicted node counts its own CPU time as lost, but not that of the followers.
        if ending.killed == Some(Cause::Preempted) && is_interruption(node.fact.cause) {
            self.count_lost_cpu(&ending.key, gang.cpu_ms() - node.fact.cpu_ms);
        }

        if was_stopped_by_agent_restart(node) && gang.may_run_again() {
            self.conclude_agent_restart(ending)
        } else {
            self.conclude(ending)
        }
    }

    /// Charges an agent's restart to the requeues while they last, since a rolling upgrade may hit each node in turn.
    /// After that it counts as any other lost worker.
    fn conclude_agent_restart(&mut self, mut ending: Ending) -> End {
        let record = self.state.attempt_record_mut(&ending.key);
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

    /// Gives all other nodes the `end` that was decided for the decisive one.
    fn record_follower_ends(&mut self, mut gang: EndedGang, decisive: u32, end: End) {
        let ends = std::mem::take(&mut gang.ends);
        for (rank, node) in (0..).zip(ends) {
            if rank == decisive {
                continue;
            }

            let key = gang.key_of(rank);
            copy_charges(self.state.attempt_job_mut(&key), decisive, rank);

            let mut ending = Ending {
                key,
                fact: node.fact,
                killed: None,
                retryable: node.retryable,
                manifest: None,
            };
            if gang.is_cancelled() {
                ending.killed = Some(Cause::Cancelled);
            } else {
                attribute_to_decisive_node(&mut ending.fact, decisive);
            }
            self.record_end(ending, end);
        }
    }
}

impl State {
    /// Takes an attempt out of its job. The nodes' records stay pending until they are decided.
    fn take_ended_gang(&mut self, id: u64, attempt: u32) -> EndedGang {
        let job = self.jobs.get_mut(id).expect("a node is of a job");
        let shared = job.extra_mut().gang.take();

        let nodes = job.settings.nodes();
        let ends = (0..nodes).map(|rank| take_node_end(job, rank)).collect();
        job.counts.running -= nodes;

        EndedGang {
            job_id: id,
            attempt,
            settings: job.settings.clone(),
            shared: shared.expect("a node belongs to an attempt"),
            ends,
        }
    }

    /// With `--launch first`, the other nodes only serve node 0's command. If that has succeeded, an idle node that was
    /// stopped meanwhile counts as a success too.
    fn excuse_idle_nodes(&self, gang: &mut EndedGang) {
        let has_command_succeeded = gang.settings.launches_first && gang.ends[0].is_success();
        // A stopped node uploads no outputs, so a job that has some must run again.
        if !has_command_succeeded || gang.settings.requirements.has_outputs {
            return;
        }

        for NodeEnd { fact, .. } in &mut gang.ends {
            if self.excuses_idle_node(fact.cause) {
                fact.cause = Cause::ExitCode;
                fact.exit_code = 0;
                fact.signal = 0;
            }
        }
    }

    /// Whether an idle node that ended by this cause doesn't fail its attempt.
    fn excuses_idle_node(&self, cause: Cause) -> bool {
        match cause {
            Cause::Preempted | Cause::Stalled => true,
            // A worker of an older release applies the time limit to an idle node too.
            Cause::TimeLimit => self.has(Feature::TighterStops),
            _ => false,
        }
    }

    /// The stop that applies to a whole attempt: one that ends the job, such as a cancel, or else an eviction or a requeue.
    fn requested_gang_stop(&self, gang: &EndedGang, decisive: &NodeEnd) -> Option<Cause> {
        if let Some(cause) = gang.shared.stopped {
            Some(cause)
        } else if self.was_gang_asked_to_yield(gang, decisive) {
            Some(Cause::Preempted)
        } else {
            None
        }
    }

    /// Whether an attempt was evicted or requeued. Older rules look only at the decisive node.
    fn was_gang_asked_to_yield(&self, gang: &EndedGang, decisive: &NodeEnd) -> bool {
        if !self.has(Feature::TighterStops) {
            return was_asked_to_yield(decisive);
        }

        // A requeue may have come after the decisive node's end.
        gang.ends.iter().any(was_asked_to_yield)
    }
}

impl EndedGang {
    fn key_of(&self, rank: u32) -> AttemptKey {
        AttemptKey {
            job_id: self.job_id,
            ordinal: rank,
            attempt: self.attempt,
        }
    }

    fn is_cancelled(&self) -> bool {
        self.shared.stopped == Some(Cause::Cancelled)
    }

    fn has_succeeded(&self) -> bool {
        !self.is_cancelled() && self.ends.iter().all(NodeEnd::is_success)
    }

    fn may_run_again(&self) -> bool {
        self.shared.stopped.is_none() && !self.settings.at_most_once
    }

    /// The CPU time of all nodes.
    fn cpu_ms(&self) -> u64 {
        self.ends
            .iter()
            .map(|node| node.fact.cpu_ms)
            .fold(0, u64::saturating_add)
    }

    /// Gives a node that the grid stopped for a Spot notice, or for not being ready, that cause. This holds even if the
    /// node had ended before the signal reached it.
    fn attribute_stops_to_the_grid(&mut self) {
        for (node, address) in self.ends.iter_mut().zip(&self.shared.addresses) {
            if node.killed == Some(Cause::SpotReclaimed) {
                node.fact.cause = Cause::SpotReclaimed;
                node.retryable = true;
            } else if failed_by_being_unready(node, address) {
                let seconds = self.settings.ready_time_ms.div_ceil(1_000);
                let detail = format!(
                    "the node did not report a valid address within its ready time of {seconds} s"
                );
                node.fact.cause = Cause::StageIn;
                node.fact.detail = detail.into();
            }
        }
    }

    /// The node with the most decisive kind of end. Among equals it is the first that failed, or else the lowest rank.
    fn decisive_rank(&self) -> u32 {
        (0..self.settings.nodes())
            .min_by_key(|rank| {
                let kind = NodeEndKind::of(&self.ends[*rank as usize], &self.settings);
                let ended_later = self.shared.first_failure != Some(*rank);
                (kind, ended_later)
            })
            .expect("a job has a node")
    }
}

impl NodeEndKind {
    fn of(node: &NodeEnd, settings: &JobSettings) -> Self {
        if node.is_success() {
            return Self::Succeeded;
        }

        match node.fact.cause {
            Cause::Preempted => Self::Preempted,
            Cause::WorkerLost | Cause::SpotReclaimed => Self::MachineLost,
            cause if settings.requeues(cause, node.fact.exit_code) => Self::AskedForRequeue,
            Cause::OutOfMemory | Cause::TimeLimit | Cause::Stalled => Self::ExceededLimit,
            Cause::Gang => Self::StoppedForPeer,
            _ => Self::OtherFailure,
        }
    }
}

/// Takes a node's end out of its record, which is left pending.
fn take_node_end(job: &mut Job, rank: u32) -> NodeEnd {
    let record = job.records.get_mut(&rank).expect("a node has a record");
    match std::mem::replace(&mut record.phase, Phase::Pending) {
        Phase::Ended(end) => Arc::unwrap_or_clone(end),
        phase => unreachable!("node {rank} has not ended: {phase:?}"),
    }
}

/// Whether a node was stopped because it had no valid `address` in time, and its own end gives no better reason.
fn failed_by_being_unready(node: &NodeEnd, address: &str) -> bool {
    let was_unready = node.killed == Some(Cause::StageIn) && address.is_empty();
    let has_better_reason = !node.retryable || is_interruption(node.fact.cause);

    was_unready && !has_better_reason
}

fn was_asked_to_yield(node: &NodeEnd) -> bool {
    node.killed == Some(Cause::Preempted)
}

/// Whether a restart of its worker's agent stopped a node, which [`State::stop_cause`] records as `WorkerLost`.
fn was_stopped_by_agent_restart(node: &NodeEnd) -> bool {
    node.killed == Some(Cause::WorkerLost)
}

/// Whether a cause comes from outside the job: a lost machine, an eviction or a requeue.
fn is_interruption(cause: Cause) -> bool {
    is_machine_loss(cause) || cause == Cause::Preempted
}

/// Gives a follower the decisive node's counts of retries and requeues, so that all nodes have the same budgets left.
fn copy_charges(job: &mut Job, decisive: u32, follower: u32) {
    // The decisive node has no record if its task has ended, and then no budget matters.
    let Some(charged) = job.records.get(&decisive) else {
        return;
    };

    let record = Record {
        phase: Phase::Pending,
        ..charged.clone()
    };
    job.records.insert(follower, record);
}

/// Gives a follower the cause `gang` and moves its own end to the detail, so that it isn't taken for the job's result.
/// A follower that was interrupted keeps its cause.
fn attribute_to_decisive_node(fact: &mut EndedAttempt, decisive: u32) {
    if is_interruption(fact.cause) {
        return;
    }

    let mut detail = format!("node {decisive} ended the attempt");
    if fact.cause != Cause::Gang {
        let own = describe_end(fact.cause, Some(fact.exit_code), fact.signal, &fact.detail);
        detail += &format!("; this node ended by {own}");
    }

    fact.cause = Cause::Gang;
    fact.detail = cut(&detail, limits::DETAIL_BYTES).into();
}
