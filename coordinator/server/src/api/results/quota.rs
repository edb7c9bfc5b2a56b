//! `GetResultQuota`, `GetStorage` and the warnings of a submit: an owner's bytes against the quotas.

use std::{sync::Arc, time::Duration};

use proto::{
    internal::{call_request, call_response},
    v1::{
        Allowance, AttemptKey, GetCallerRequest, GetResultQuotaRequest, GetStorageRequest,
        ListOwnersRequest, Output, ResultQuota, Storage,
    },
};
use tokio::time::timeout;
use tonic::{Extensions, Request, Response, Status};

use super::{expiry::specs_of, store_error, usage::Count};
use crate::{
    api::{Frontend, identity, status},
    bucket::BucketError,
};

/// A count that takes longer goes on in the background, and the caller gets the one before.
const COUNT_WAIT: Duration = Duration::from_secs(2);
/// The same for a submit.
const SUBMIT_WAIT: Duration = Duration::from_millis(500);
/// A submit takes a count of this age as it is.
const RECENT: Duration = Duration::from_secs(30);
/// A submit warns from this share of a quota on.
const WARNING_PERCENT: u64 = 80;
const MAX_OWNER_BYTES: usize = 1_024;

impl Frontend {
    pub(in crate::api) async fn result_quota(
        &self,
        request: Request<GetResultQuotaRequest>,
    ) -> Result<Response<ResultQuota>, Status> {
        let owner = self.caller_name(request.extensions()).await?;
        let (count, _) = self.count(&owner, COUNT_WAIT).await;

        Ok(Response::new(ResultQuota {
            used_bytes: count.result_bytes,
            failed_bytes: count.failed_bytes,
            call_bytes: Some(count.call_bytes),
            limit_bytes: bytes_of(self.member.config.result_quota_gib),
            keep_days: self.member.config.result_days,
        }))
    }

    pub(in crate::api) async fn storage(
        &self,
        request: Request<GetStorageRequest>,
    ) -> Result<Response<Storage>, Status> {
        let (_, extensions, GetStorageRequest { mut owner }) = request.into_parts();
        if owner.len() > MAX_OWNER_BYTES {
            return Err(status::invalid(
                "owner",
                "it is too long",
                "pass a user's name",
            ));
        }

        let caller = self.caller_name(&extensions).await?;
        if owner.is_empty() || owner == caller {
            self.check_caller(&extensions).await?;
            owner = caller;
        } else {
            // The core refuses this call unless the caller may see all owners.
            let list = call_request::Request::ListOwners(ListOwnersRequest {});
            self.unary(&extensions, list).await?;
        }

        let (count, counting) = self.count(&owner, COUNT_WAIT).await;
        if count.has_failed && !counting {
            let trouble = BucketError::Refused("the last count has failed".to_owned());
            return Err(store_error(trouble));
        }

        let config = &self.member.config;
        let allowance = |used_bytes, quota_gib| {
            Some(Allowance {
                used_bytes,
                limit_bytes: bytes_of(quota_gib),
            })
        };
        Ok(Response::new(Storage {
            owner,
            results: allowance(count.result_bytes, config.result_quota_gib),
            call_results: allowance(count.call_bytes, config.result_quota_gib),
            failed_files: allowance(count.failed_bytes, config.result_quota_gib),
            archives: allowance(count.archive_bytes, config.archive_quota_gib),
            jobs: count.largest_jobs,
            counting,
        }))
    }

    /// A sentence for each quota that a user's submit adds to, and that is nearly full.
    pub(in crate::api) async fn storage_warnings(
        &self,
        extensions: &Extensions,
        request: &call_request::Request,
    ) -> Vec<String> {
        use call_request::Request::{SubmitJob, SubmitJobs};

        let is_from_task = extensions.get::<AttemptKey>().is_some();
        if is_from_task || !matches!(request, SubmitJob(_) | SubmitJobs(_)) {
            return Vec::new();
        }

        let mut has_results = false;
        let mut has_calls = false;
        let mut has_archives = false;
        for spec in specs_of(request) {
            for output in spec.outputs.iter().filter(|output| output.to_grid) {
                has_calls |= is_of_calls(output);
                has_results |= !is_of_calls(output);
            }
            has_archives |= !spec.archives.is_empty() || spec.task_files.is_some();
        }

        let stores = has_results || has_calls || has_archives;
        let Some(caller) = identity(extensions).ok().filter(|_| stores) else {
            return Vec::new();
        };
        let count = self.recent_count(&caller.name).await;

        let result_gib = self.member.config.result_quota_gib;
        let archive_gib = self.member.config.archive_quota_gib;
        let quotas = [
            (has_results, "results", count.result_bytes, result_gib),
            (has_calls, "results of calls", count.call_bytes, result_gib),
            (has_archives, "uploads", count.archive_bytes, archive_gib),
        ];
        let used = quotas.into_iter().filter(|(is_used, ..)| *is_used);
        used.filter_map(|(_, kind, bytes, quota_gib)| warning(kind, bytes, quota_gib))
            .collect()
    }

    /// The last count, unless it is old and no other is running: a burst of submits must not wait for S3.
    async fn recent_count(&self, owner: &str) -> Count {
        let usage = self.result_usage.of(owner);
        let last = usage.last();

        let is_recent = last.tried_at.is_some_and(|time| time.elapsed() < RECENT);
        if is_recent || usage.is_counting() {
            return last;
        }
        self.count(owner, SUBMIT_WAIT).await.0
    }

    /// An owner's newest count, and whether a newer one is still running after `wait`.
    async fn count(&self, owner: &str, wait: Duration) -> (Count, bool) {
        let usage = self.result_usage.of(owner);
        let recount = Arc::clone(&usage).recount(Arc::clone(&self.member), owner.to_owned());

        let is_counting = timeout(wait, recount).await.is_err();
        (usage.last(), is_counting)
    }

    async fn caller_name(&self, extensions: &Extensions) -> Result<String, Status> {
        let get = call_request::Request::GetCaller(GetCallerRequest {});
        match self.unary(extensions, get).await? {
            call_response::Response::Caller(caller) => Ok(caller.name),
            _ => Err(status::internal("an answer of another kind")),
        }
    }
}

/// Whether the Python package has added an output for the results of calls. Workers store only its files as such.
fn is_of_calls(output: &Output) -> bool {
    output.glob == "millgrid_values/*" || (output.glob == "millgrid_results/*" && output.optional)
}

/// The text names no amount, so that a client can tell a repeated warning from a new one.
fn warning(kind: &str, used_bytes: u64, quota_gib: u64) -> Option<String> {
    let limit_bytes = bytes_of(quota_gib);
    if used_bytes == 0 || used_bytes < limit_bytes / 100 * WARNING_PERCENT {
        return None;
    }

    let share = if used_bytes < limit_bytes {
        format!("over {WARNING_PERCENT}%")
    } else {
        "all".to_owned()
    };
    Some(format!(
        "your {kind} take {share} of their quota of {quota_gib} GiB; `millgrid storage` shows how to free space"
    ))
}

fn bytes_of(gib: u64) -> u64 {
    gib.saturating_mul(1 << 30)
}
