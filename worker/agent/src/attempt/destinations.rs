//! Checks, before a task starts, that its outputs can be stored: the owner's quota, and a probe of each destination.
//!
//! *Invariant*: only a definite and fresh refusal fails a task. A service that is slow or away lets it start.

use std::{sync::Arc, time::Duration};

use proto::v1::{Cause, GetResultQuotaRequest, ResultQuota, job_service_client::JobServiceClient};
use tokio::time::timeout;
use worker_core::{AttemptError, Key, Task};

use crate::{
    attempt::{
        launch::{Plan, Values},
        prepare::staging,
    },
    outage::Limit,
    recent::Recent,
    session::{
        connection::{Coordinators, request_of},
        session_record::SessionRecord,
    },
    stage::{ResolvedOutput, Stage, StageFailure},
};

/// An answer serves further tasks for this long.
const ANSWER_LIFE: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Long enough for a change of leader.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(10);

/// The checks, with their recent answers.
pub struct Destinations {
    stage: Stage,
    grid: Arc<Coordinators>,
    quotas: Recent<ResultQuota, ()>,
    probes: Recent<(), StageFailure>,
}

impl Destinations {
    /// Makes no request yet.
    pub fn new(stage: Stage, grid: Arc<Coordinators>) -> Self {
        Self {
            stage,
            grid,
            quotas: Recent::new(ANSWER_LIFE),
            probes: Recent::new(ANSWER_LIFE),
        }
    }

    /// Whether the tasks of a job need [`Self::check`].
    pub fn are_checked(plan: &Plan) -> bool {
        plan.spec()
            .outputs
            .iter()
            .any(|output| !output.optional || output.to_grid || plan.spec().nodes > 0)
    }

    /// Fails if the task's outputs would be refused. Returns the owner's quota, if the task's end will need it.
    pub async fn check(
        &self,
        task: &Task,
        plan: &Plan,
        session_record: &SessionRecord,
    ) -> Result<Option<ResultQuota>, AttemptError> {
        let key = task.key;
        let owner = &task.job.owner;
        let outputs = plan.outputs(&Values::new(task)?)?;
        // A task may never write an optional output, and then succeeds whatever its destination is.
        for (position, output) in outputs
            .iter()
            .enumerate()
            .filter(|(_, output)| !output.optional)
        {
            let output = ResolvedOutput::new(output, plan.spec().current_staging);
            let bucket = output.prefix.split('/').nth(2).unwrap_or_default();
            let name = format!(
                "{} {} {position} {bucket}",
                session_record.cluster_id, key.job
            );
            // The cached refusal may be that of another task's prefix.
            if self
                .probes
                .get(&name, self.probe(key, &output, session_record))
                .await
                .is_err()
            {
                self.probe(key, &output, session_record)
                    .await
                    .map_err(|failure| staging(Cause::StageOut, failure))?;
            }
        }
        let counts = outputs
            .iter()
            .any(|output| output.to_grid && output.prefix.starts_with(&session_record.grid_prefix));
        if !counts && plan.spec().nodes == 0 {
            return Ok(None);
        }
        let is_full = |quota: &ResultQuota| counts && quota.used_bytes >= quota.limit_bytes;
        let mut quota = self.quota(key, owner).await;
        if quota.as_ref().is_some_and(is_full) {
            quota = self.ask_quota(key).await;
        }
        let Some(ResultQuota {
            used_bytes,
            limit_bytes,
            ..
        }) = quota.filter(is_full)
        else {
            return Ok(quota);
        };
        let detail = format!(
            "not started: its owner's results take {} MiB, and the quota is {} MiB; delete some with `millgrid job clean \
             JOB`, or name a destination with `--out GLOB=s3://BUCKET/PREFIX/`",
            used_bytes >> 20,
            limit_bytes >> 20
        );
        Err(AttemptError {
            cause: Cause::StageOut,
            detail,
            retryable: false,
        })
    }

    /// The quota of an attempt's owner; `None` if the grid doesn't answer, or has no place for results.
    pub async fn quota(&self, key: Key, owner: &str) -> Option<ResultQuota> {
        self.quotas
            .get(owner, async { self.ask_quota(key).await.ok_or(()) })
            .await
            .ok()
    }

    async fn ask_quota(&self, key: Key) -> Option<ResultQuota> {
        let call = self.grid.call(|channel| async move {
            JobServiceClient::new(channel)
                .get_result_quota(request_of(key, GetResultQuotaRequest {}))
                .await
        });
        timeout(QUOTA_TIMEOUT, Limit::none().apply(Box::pin(call)))
            .await
            .ok()?
            .ok()
    }

    async fn probe(
        &self,
        key: Key,
        output: &ResolvedOutput,
        session_record: &SessionRecord,
    ) -> Result<(), StageFailure> {
        let probe = Box::pin(async {
            let stage = self
                .stage
                .for_owner(&self.grid, session_record, key)
                .await?;
            stage
                .probe(output, key.job, &session_record.grid_prefix)
                .await
        });
        let once = Limit::none();
        once.give_up();
        match timeout(PROBE_TIMEOUT, once.apply(probe)).await {
            Ok(Err(failure)) if !failure.retryable => Err(StageFailure {
                detail: format!("not started: {failure}"),
                ..failure
            }),
            _ => Ok(()),
        }
    }
}
