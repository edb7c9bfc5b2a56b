//! The leader's part in the admission of runnable work: the checks that need more than the replicated state, or the
//! content of a spec. `apply` makes the others, and [`WorkKind`] is the same for both.

use std::collections::BTreeSet;

use proto::{
    internal::{Refusal, RetryTasks},
    v1::JobSpec,
};
use scheduler::WorkKind;

use crate::{
    auth::access,
    core::context::Context,
    jobs::{rate_limit::SubmitRateLimiter, submission},
    raft::consistency::ConsistencyChecker,
};

/// The leader's limits on the work that it takes in.
pub(crate) struct Intake<'a> {
    consistency: &'a ConsistencyChecker,
    rate_limiter: &'a mut SubmitRateLimiter,
}

impl<'a> Intake<'a> {
    pub(crate) fn new(
        consistency: &'a ConsistencyChecker,
        rate_limiter: &'a mut SubmitRateLimiter,
    ) -> Self {
        Self {
            consistency,
            rate_limiter,
        }
    }

    /// Refuses work while the replicas differ or the disk is almost full, and new work beyond its owner's rate of submits.
    pub(crate) fn admit(
        &mut self,
        context: &Context,
        kind: WorkKind,
        owner: &str,
        queues: BTreeSet<&str>,
    ) -> Result<(), Refusal> {
        self.consistency.check_new_work(context)?;
        if kind.is_new() {
            self.rate_limiter.take(context, owner, queues)?;
        }
        Ok(())
    }

    /// Refuses a retry whose tasks could not run, or for which the leader has no room. If the job isn't in the state, the
    /// rules refuse the retry.
    pub(crate) fn admit_retry(
        &mut self,
        context: &Context,
        retry: &RetryTasks,
    ) -> Result<(), Refusal> {
        let state = context.state();
        let Some((owner, queue)) = state.whose(retry.job_id) else {
            return Ok(());
        };

        check_runnable(context, retry)?;
        self.admit(context, state.kind_of_retry(retry), owner, [queue].into())
    }
}

/// Refuses a retry whose tasks could not run.
pub(crate) fn check_runnable(context: &Context, retry: &RetryTasks) -> Result<(), Refusal> {
    let state = context.state();
    let Some((owner, _)) = state.whose(retry.job_id) else {
        return Ok(());
    };

    check_size(context, state.kind_of_retry(retry), retry)?;
    // A new spec was authorized like a submit, with the caller's login.
    if retry.change.is_none() {
        check_stored_rights(context, owner, retry.job_id)?;
    }
    Ok(())
}

/// Refuses tasks that no pool could hold. Those that were accepted before pass if a connected worker can hold them.
fn check_size(context: &Context, kind: WorkKind, retry: &RetryTasks) -> Result<(), Refusal> {
    let choices = context.state().resources_after(retry);
    let Some((first, alternatives)) = choices.split_first() else {
        return Ok(());
    };

    match submission::check_feasible(context, Some(first), alternatives) {
        Err(_) if !kind.is_new() && context.state().has_worker_for(&choices) => Ok(()),
        result => result,
    }
}

/// Refuses to run a job's spec again if its tasks would be denied a secret or a folder that they had at the submit.
fn check_stored_rights(context: &Context, owner: &str, job: u64) -> Result<(), Refusal> {
    let encoded = context.state().spec(job).unwrap_or_default();
    let submitter = access::submitter(owner, &encoded);

    // Tasks never get the webhook, so they can run without it.
    let spec = JobSpec {
        webhook: String::new(),
        ..JobSpec::decode(encoded).unwrap_or_default()
    };
    access::check_job(context, &submitter, &spec)
}
