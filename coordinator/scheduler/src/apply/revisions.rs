//! Revisions: a retry may change a job's resources, time limit and spec. Attempts that are granted afterwards get the new
//! settings, and the job keeps the former ones for its earlier attempts.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{RetryTasks, SpecChange, state_jobs::FormerRevision},
    v1::Resources,
};

use super::{
    Transition,
    needs::{admit_constraints, admit_resources},
};
use crate::{
    Feature, Rejection, State,
    job::{Job, JobSettings, Record, Text, admit_time_limit},
    limits,
    resources::{requirements::Requirements, shape::Shape},
    retention::owners::{self, Holdings},
    submission::blobs::Hash,
};

/// Whether a retry needs [`Feature::Revisions`].
pub(super) fn has_newer_fields(retry: &RetryTasks) -> bool {
    retry.time_limit_ms.is_some() || retry.change.is_some()
}

impl State {
    pub(super) fn admit_revision(&self, job: &Job, retry: &RetryTasks) -> Result<(), Rejection> {
        if let Some(asked) = &retry.resources {
            admit_resources(&Resources::from(replaced(job.settings.shape(), asked)))?;
        }
        admit_time_limit("time_limit", retry.time_limit_ms.unwrap_or_default())?;
        let (id, Some(change)) = (retry.job_id, &retry.change) else {
            return Ok(());
        };
        if change.base_revision != job.revision() {
            let message = format!("another retry has just changed job {id}");
            return Err(
                Rejection::conflict(ErrorReason::JobChanged, message).hint(format!(
                    "check it with `millgrid show {id}`, and retry again"
                )),
            );
        }
        let most = limits::REVISIONS;
        let most_bytes = limits::REPLACED_SPECS_BYTES;
        if job.former_revisions().len() >= most
            || job.replaced_spec_bytes() + job.text.spec().len() > most_bytes
        {
            let message = format!(
                "job {id} can keep {most} earlier revisions, with {} KiB of specs in all",
                most_bytes >> 10
            );
            return Err(Rejection::conflict(ErrorReason::TooManyRevisions, message)
                .hint("submit it as a new job"));
        }
        Rejection::at_most(
            "change",
            change.spec.len(),
            limits::SPEC_BYTES,
            "the spec has {} bytes",
        )?;
        admit_constraints(&change.constraints)?;
        self.admit_stored(&change.blobs)?;
        let blobs = blobs_of(job).len() + new_blobs(job, change).len();
        Rejection::at_most(
            "change",
            blobs,
            limits::BLOBS_OF_A_JOB,
            "the job's revisions refer to {} blobs",
        )?;
        let bytes = change.spec.len() as u64;
        self.admit_share(
            &job.settings.owner,
            Holdings {
                job_bytes: bytes,
                memory_bytes: bytes,
                ..Holdings::default()
            },
        )
    }
}

impl Transition<'_> {
    /// Applies the changes of a retry, if it has any.
    pub(super) fn revise(&mut self, retry: &RetryTasks) {
        let has_revisions = self.state.has(Feature::Revisions);
        let State {
            jobs,
            indexes,
            blobs,
            history,
            rules,
            wall_ms,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(retry.job_id).expect("it was looked up");
        let before = &*job.settings.requirements;
        let mut requirements = Requirements {
            shapes: before
                .shapes
                .iter()
                .map(|shape| replaced(shape, &retry.resources.unwrap_or_default()))
                .collect(),
            time_limit_ms: retry.time_limit_ms.unwrap_or(before.time_limit_ms),
            ..before.clone()
        };
        if requirements == *before && retry.change.is_none() {
            return;
        }
        let mut former = FormerRevision {
            replaced_ms: *wall_ms,
            resources: Some((*before.shape()).into()),
            time_limit_ms: before.time_limit_ms,
            spec: Bytes::new(),
        };
        // The history has counted an ended job's bytes, which are about to change.
        history.set_free(*rules, retry.job_id, job, false);
        let holdings = |job: &Job| Holdings {
            job_bytes: owners::bytes_of(job),
            ..Holdings::default()
        };
        let held = holdings(job);
        if let Some(change) = &retry.change {
            requirements.constraints = change.constraints.iter().map(Into::into).collect();
            former.spec = Bytes::copy_from_slice(job.text.spec());
            job.text = Text::new(job.text.name(), &change.spec);
            indexes.spec_bytes =
                indexes.spec_bytes + change.spec.len() as u64 - former.spec.len() as u64;
            // The former blobs stay, because running attempts may still fetch them.
            for hash in new_blobs(job, change) {
                blobs.take_up(&hash);
                job.extra_mut().blobs.push(hash);
            }
        }
        // Resources can be changed any number of times: beyond the limit, the newest revision is amended.
        if has_revisions && job.former_revisions().len() < limits::REVISIONS {
            Arc::make_mut(job.extra_mut().revisions.get_or_insert_default()).push(former);
        }
        indexes
            .owners
            .change(&job.settings.owner, held, holdings(job));
        let settings = JobSettings {
            requirements: indexes.intern_requirements(requirements),
            ..JobSettings::clone(&job.settings)
        };
        self.replace_settings(retry.job_id, settings);
        self.touch(retry.job_id);
    }
}

/// Sets the time limit of the former revisions that still have running attempts; returns whether there are any.
pub(super) fn limit_running_revisions(job: &mut Job, time_limit_ms: u64) -> bool {
    let Some(revisions) = job
        .extra
        .as_deref_mut()
        .and_then(|extra| extra.revisions.as_mut())
    else {
        return false;
    };
    let revisions = Arc::make_mut(revisions);
    let mut found = false;
    for lease in job.records.values().filter_map(Record::lease) {
        if let Some(former) = revisions.get_mut(lease.revision as usize) {
            (former.time_limit_ms, found) = (time_limit_ms, true);
        }
    }
    found
}

fn blobs_of(job: &Job) -> &[Hash] {
    job.extra.as_deref().map_or(&[], |extra| &extra.blobs)
}

fn new_blobs(job: &Job, change: &SpecChange) -> BTreeSet<Hash> {
    let known: BTreeSet<&Hash> = blobs_of(job).iter().collect();
    change
        .blobs
        .iter()
        .filter_map(|hash| Hash::try_from(&hash[..]).ok())
        .filter(|hash| !known.contains(hash))
        .collect()
}

/// The shape with each resource replaced that is not zero in `by`.
fn replaced(shape: &Shape, by: &Resources) -> Shape {
    let or = |new: u64, old: u64| if new == 0 { old } else { new };
    Shape {
        cpu_milli: or(by.cpu_milli, shape.cpu_milli),
        memory_mib: or(by.memory_mib, shape.memory_mib),
        scratch_gib: or(by.scratch_gib, shape.scratch_gib),
        gpus: if by.gpus == 0 { shape.gpus } else { by.gpus },
    }
}
