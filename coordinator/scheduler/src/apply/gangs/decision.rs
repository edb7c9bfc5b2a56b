//! The decision on a multi-node job's attempt, once all its nodes have ended.

use std::sync::Arc;

use bytes::Bytes;
use proto::v1::{AttemptKey, Cause};

use crate::{
    Feature,
    apply::{Transition, cancel::cut, ends::Ending},
    explain::describe_end,
    job::{EndedAttempt, Job, JobSettings, NodeEnd, Phase, Record},
    limits,
    state::outcome::End,
};

impl Transition<'_> {
    /// Decides an attempt whose nodes have all ended. One node's end is charged to the budgets, and the others follow it.
    pub(super) fn decide_gang(&mut self, id: u64, attempt: u32) {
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
