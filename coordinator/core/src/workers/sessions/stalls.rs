//! Stalls of multi-node jobs. Each worker names its silent nodes in its renewals, and the leader has a job's nodes stopped
//! when all of them are silent.
//!
//! Nothing here is replicated. Workers repeat their lists, so a new leader knows them after one renewal of each.

use std::collections::BTreeMap;

use proto::{
    stall::MAX_SILENT_NODES,
    v1::{AttemptKey, Instructions, coordinator_message::Message as ToWorker},
};

use super::liveness::Liveness;
use crate::core::context::Context;

/// A worker's list counts for this many renewal intervals. After that, its nodes may be working unheard.
const VALID_INTERVALS: u64 = 2;

/// Records a worker's silent nodes, and stops the jobs that have no other kind left.
pub(super) fn note_silent_nodes(
    context: &mut Context,
    sessions: &mut BTreeMap<u64, Liveness>,
    session: u64,
    reported: &[AttemptKey],
) {
    let Some(liveness) = sessions.get_mut(&session) else {
        return;
    };
    if liveness.stream().is_none() {
        return;
    }

    // A worker holds one node of a job at most.
    let mut silent_nodes: Vec<AttemptKey> = reported
        .iter()
        .take(MAX_SILENT_NODES)
        .filter(|key| context.state().holds(session, key))
        .copied()
        .collect();
    silent_nodes.sort_by_key(|key| key.job_id);
    silent_nodes.dedup_by_key(|key| key.job_id);
    liveness.set_silent_nodes(&silent_nodes);

    for key in silent_nodes {
        stop_if_stalled(context, sessions, key.job_id);
    }
}

/// Tells all nodes of a job to stop if all are silent, so that each one's log says what it was doing.
fn stop_if_stalled(context: &mut Context, sessions: &BTreeMap<u64, Liveness>, job_id: u64) {
    let valid_ms = VALID_INTERVALS * context.settings().renew_interval_ms;
    let since_ms = context.now_ms().saturating_sub(valid_ms);

    let nodes = context.state().live_nodes(job_id);
    let is_stalled = nodes.iter().all(|(session, key)| {
        let liveness = sessions.get(session);
        liveness.is_some_and(|liveness| reports_silent(liveness, key, since_ms))
    });
    if !is_stalled {
        return;
    }

    for (session, key) in nodes {
        let Some(call) = sessions.get(&session).and_then(Liveness::stream) else {
            continue;
        };
        let instructions = Instructions {
            stalled_nodes: vec![key],
            ..Instructions::default()
        };
        context.send_worker(call, ToWorker::Instructions(instructions));
    }
}

/// Whether a session has renewed since this time, and its last renewal has named the node as silent.
fn reports_silent(liveness: &Liveness, key: &AttemptKey, since_ms: u64) -> bool {
    liveness.has_renewed_since(since_ms) && liveness.is_node_silent(key)
}
