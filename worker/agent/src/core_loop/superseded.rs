//! Keeps the outputs of a task's earlier attempt before those of a later one can overwrite them.

use std::sync::Arc;

use proto::{
    results,
    v1::{Cause, Manifest, Output},
};
use worker_core::{Input, Key};

use super::Agent;
use crate::{
    attempt::destinations::Destinations,
    event::Event,
    session::{connection::Coordinators, session_record::SessionRecord},
    stage::{Stage, StageFailure, failure::staging, results::superseded::LaterAttempt},
};

/// All that keeping a task's earlier outputs needs on a staging thread.
pub(super) struct EarlierOutputs {
    key: Key,
    owner: String,
    attempt: LaterAttempt,
    stage: Stage,
    grid: Arc<Coordinators>,
    destinations: Arc<Destinations>,
    session_record: SessionRecord,
}

impl Agent {
    /// Prepares to keep what an attempt with these `outputs` would overwrite; `None` for a task's first attempt.
    pub(super) fn earlier_outputs(&self, key: Key, outputs: &[Output]) -> Option<EarlierOutputs> {
        let memo = &self.records.get(&key)?.memo;
        // The memo of an older agent has no owner.
        if key.attempt < 2 || memo.owner.is_empty() {
            return None;
        }

        let SessionRecord {
            grid_prefix,
            cluster_id,
            ..
        } = &self.session_record;
        let of_failed = results::job_prefix(results::FAILED, &memo.owner, cluster_id, key.job);
        let of_task = format!("{}/", memo.index);
        let results_prefix = outputs
            .iter()
            .find(|output| output.to_grid)
            .and_then(|output| output.prefix.strip_suffix(&of_task));

        let attempt = LaterAttempt {
            labels: self.labels(key, memo.index),
            results_prefix: results_prefix.map(str::to_owned),
            failed_prefix: format!("{grid_prefix}{of_failed}"),
            grid_prefix: grid_prefix.clone(),
        };
        Some(EarlierOutputs {
            key,
            owner: memo.owner.clone(),
            attempt,
            stage: self.stage.clone(),
            grid: Arc::clone(&self.grid),
            destinations: Arc::clone(&self.destinations),
            session_record: self.session_record.clone(),
        })
    }
}

impl EarlierOutputs {
    /// Copies the objects that publishing this manifest would overwrite.
    pub(super) async fn keep(&self, manifest: &Manifest) -> Result<(), StageFailure> {
        if manifest.entry_count == 0 {
            return Ok(());
        }

        let stage = self
            .stage
            .for_owner(&self.grid, &self.session_record, self.key)
            .await?;
        let quota = self.destinations.wait_for_quota(self.key, &self.owner);
        Box::pin(stage.keep_superseded(&self.attempt, manifest, quota)).await
    }
}

/// Runs a look-up for reuse. If it finds outputs, they are reported only when the `earlier` ones are kept.
pub(super) async fn keep_before_reuse(
    earlier: Option<EarlierOutputs>,
    lookup: impl Future<Output = Event>,
) -> Event {
    let event = lookup.await;
    let Some(earlier) = earlier else {
        return event;
    };
    let Event::Input(Input::Reused { key, manifest }) = event else {
        return event;
    };

    match earlier.keep(&manifest).await {
        Ok(()) => Event::Input(Input::Reused { key, manifest }),
        Err(failure) => Event::Prepared(key, Err(staging(Cause::StageOut, failure))),
    }
}
