//! The validation of a retry before [`Feature::OneAdmission`]. Old logs must give the same rejections, so neither the
//! checks nor their order may change.

use proto::{
    ErrorReason,
    internal::{RetryTasks, SpecChange},
    v1::Resources,
};

use super::{
    admission::{admit_published, admit_second_start, nothing_to_retry},
    asked_phases, count_tasks, retried_phases,
};
use crate::{
    Feature, Rejection, State,
    apply::{
        cancel::selected,
        needs::{admit_constraints, admit_resources},
        revisions::{admit_new_spec, revised_settings},
    },
    job::{Job, admit_time_limit},
    limits,
    retention::owners::Holdings,
};

impl State {
    pub(super) fn admit_legacy_retry(
        &self,
        job: &Job,
        retry: &RetryTasks,
    ) -> Result<(), Rejection> {
        let id = retry.job_id;
        if retry.resources.is_some() {
            let shape = *revised_settings(job, retry).shape();
            admit_resources(&Resources::from(shape))?;
        }
        if let Some(time_limit_ms) = retry.time_limit_ms {
            admit_time_limit("time_limit", time_limit_ms)?;
        }
        if let Some(change) = &retry.change {
            self.admit_legacy_change(id, job, change)?;
        }

        let spans = selected(job, &retry.tasks);
        admit_published(id, job, &spans)?;

        let count = count_tasks(job, &spans, &retried_phases(job, retry));
        if count == 0 {
            return Err(nothing_to_retry(retry));
        }

        self.admit_queue_of_retry(id, job)?;
        if self.has(Feature::Quotas) {
            self.admit_waiting(&job.settings.owner, &job.settings.queue, count)?;
        }

        admit_second_start(id, job, &spans, &asked_phases(job, retry))?;
        self.admit_legacy_holdings(job, count)?;
        self.admit_dependencies_of_retry(job, retry)
    }

    fn admit_legacy_change(
        &self,
        id: u64,
        job: &Job,
        change: &SpecChange,
    ) -> Result<(), Rejection> {
        admit_new_spec(id, job, change)?;
        Rejection::at_most(
            "change",
            change.spec.len(),
            limits::SPEC_BYTES,
            "the spec has {} bytes",
        )?;
        admit_constraints(&change.constraints)?;
        self.admit_new_blobs(job, change)?;

        let spec_bytes = change.spec.len() as u64;
        let holdings = Holdings {
            job_bytes: spec_bytes,
            memory_bytes: spec_bytes,
            ..Holdings::default()
        };
        self.admit_share(&job.settings.owner, holdings)
    }

    /// Refuses a retry of `count` tasks beyond the owner's share or, under rules without shares, the grid's limit.
    fn admit_legacy_holdings(&self, job: &Job, count: u64) -> Result<(), Rejection> {
        if self.has(Feature::OwnerShares) {
            let holdings = Holdings::of_tasks(count, job.settings.requirements.has_outputs);
            return self.admit_share(&job.settings.owner, holdings);
        }
        if self.indexes.owners.all.tasks + count <= limits::UNENDED_TASKS {
            return Ok(());
        }

        let message = "the grid is full";
        let hint = "retry it later";
        Err(Rejection::exhausted(ErrorReason::TooManyTasks, "ranges", message).hint(hint))
    }
}
