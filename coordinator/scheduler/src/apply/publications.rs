//! Publications: an accepted success whose outputs are uploaded but not completed yet. Only `published` makes
//! its task succeed.

use std::sync::Arc;

use proto::{
    internal::AssignPublications,
    v1::{AttemptKey, Cause, Manifest},
};

use super::{Transition, cancel::cut, ends::Ending};
use crate::{
    Event, Feature, Outcome, State,
    job::{EndedAttempt, Phase, Publication, Published, RareFields, TaskPhase},
    limits,
};

impl Transition<'_> {
    pub fn assign_publications(&mut self, assign: &AssignPublications) -> Outcome {
        let mut count = 0;
        for assignment in &assign.assignments {
            let State {
                jobs,
                sessions,
                indexes,
                index,
                ..
            } = &mut *self.state;
            let Some(key) = assignment.attempt else {
                continue;
            };
            let Some(session) = sessions.get_mut(&assignment.session) else {
                continue;
            };
            if !indexes.orphans.contains(&(key.job_id, key.ordinal)) {
                continue;
            }
            let job = jobs.get_mut(key.job_id).expect("a publication is of a job");
            let record = job
                .records
                .get_mut(&key.ordinal)
                .expect("a publication has a record");
            let Phase::Publishing(publication) = &mut record.phase else {
                continue;
            };
            if record.attempt != key.attempt {
                continue;
            }
            Arc::make_mut(publication).assigned = Some((assignment.session, *index));
            session.holds.publications.insert((key.job_id, key.ordinal));
            indexes.orphans.remove(&(key.job_id, key.ordinal));
            self.events.push(Event::PublicationAssigned {
                session: assignment.session,
                key,
            });
            count += 1;
        }
        Outcome::Count(count)
    }

    /// Takes a publication from the session that it is assigned to. The record stays until it is decided.
    fn take_publication(&mut self, session_id: u64, key: &AttemptKey) -> Option<Publication> {
        let State { jobs, sessions, .. } = &mut *self.state;
        let record = jobs.get(key.job_id)?.records.get(&key.ordinal)?;
        let (assigned, _) = record.publication()?.assigned?;
        if record.attempt != key.attempt || assigned != session_id {
            return None;
        }
        let job = jobs.get_mut(key.job_id)?;
        let record = job.records.get_mut(&key.ordinal)?;
        let Phase::Publishing(publication) = std::mem::replace(&mut record.phase, Phase::Pending)
        else {
            return None;
        };
        job.counts.publishing -= 1;
        if let Some(session) = sessions.get_mut(&session_id) {
            session
                .holds
                .publications
                .remove(&(key.job_id, key.ordinal));
        }
        Some(Arc::unwrap_or_clone(publication))
    }

    pub(super) fn published(
        &mut self,
        session_id: u64,
        key: &AttemptKey,
        etags: &[String],
    ) -> bool {
        let count = etags.len();
        let bytes = etags.iter().map(String::len).sum::<usize>();
        if self.state.has(Feature::BoundedOutputs)
            && (count > limits::MANIFEST_ENTRIES || bytes > limits::ETAGS_BYTES)
        {
            // A shortened ETag would match no object, and without one a dependent job could read another version.
            let detail = format!(
                "the worker reported {count} ETags of {bytes} bytes, more than can be recorded"
            );
            return self.publication_failed(session_id, key, &detail, true);
        }
        let Some(publication) = self.take_publication(session_id, key) else {
            return false;
        };
        let mut manifest =
            Manifest::decode(publication.manifest).expect("it was encoded by this state");
        manifest.reuse_key = bytes::Bytes::new();
        let reused = manifest.reused_job_id;
        for entry in &mut manifest.entries {
            entry.upload_id = String::new();
            entry.part_etags = Vec::new();
        }
        let wall_ms = self.state.wall_ms;
        let counts_overwrites = self.state.has(Feature::CompleteOutputs);
        let job = self
            .state
            .jobs
            .get_mut(key.job_id)
            .expect("a publication is of a job");
        if job.tasks.count() > 1 {
            compare_keys(job.extra_mut(), key.ordinal, &manifest, counts_overwrites);
        }
        let published = Published {
            attempt: key.attempt,
            manifest,
            etags: etags.to_vec(),
        };
        let extra = job.extra_mut();
        let replaced = extra.outputs.get(key.ordinal);
        extra.outputs.insert(key.ordinal, published);
        let was_reused = replaced.is_some_and(|replaced| replaced.manifest.reused_job_id != 0);
        extra.reused_tasks =
            extra.reused_tasks.saturating_sub(was_reused.into()) + u32::from(reused != 0);
        extra.reused_job_id = if extra.reused_tasks == 0 {
            0
        } else {
            extra.reused_job_id.max(reused)
        };
        // The task has ended when its outputs stand at their names, not before.
        let end_ms = publication.fact.end_ms.max(wall_ms);
        job.record_fact(
            key.ordinal,
            EndedAttempt {
                end_ms,
                ..publication.fact
            },
        );
        job.records.remove(&key.ordinal);
        job.tasks.set(key.ordinal, TaskPhase::Succeeded);
        job.counts.succeeded += 1;
        self.events.push(Event::Published {
            session: session_id,
            key: *key,
        });
        self.touch_tasks(key.job_id, key.ordinal, 1);
        true
    }

    pub(super) fn publication_failed(
        &mut self,
        session: u64,
        key: &AttemptKey,
        detail: &str,
        retryable: bool,
    ) -> bool {
        let Some(publication) = self.take_publication(session, key) else {
            return false;
        };
        let detail = cut(detail, limits::DETAIL_BYTES).into();
        let fact = EndedAttempt {
            cause: Cause::StageOut,
            exit_code: 0,
            detail,
            place: TaskPhase::Failed,
            ..publication.fact
        };
        // Other nodes may have published already, and their outputs must not be mixed with another attempt's.
        let retryable = retryable && self.state.nodes_of(key.job_id) == 0;
        self.conclude(Ending {
            key: *key,
            fact,
            killed: None,
            retryable,
            manifest: None,
        });
        true
    }
}

/// Replaces the keys that a task has published, and counts those that other tasks of its job have published too.
fn compare_keys(
    extra: &mut RareFields,
    ordinal: u32,
    manifest: &Manifest,
    counts_overwrites: bool,
) {
    let withdrawn = extra
        .outputs
        .get(ordinal)
        .map_or(0, |former| extra.keys.remove(ordinal, &former.manifest));
    let others = extra.keys.insert(ordinal, manifest);
    if counts_overwrites {
        extra.overwritten_outputs =
            extra.overwritten_outputs.saturating_sub(withdrawn) + others.len() as u64;
        let newest = others
            .first()
            .map(|other| [ordinal.min(*other), ordinal.max(*other)]);
        extra.overwriting = newest
            .or(extra.overwriting)
            .filter(|_| extra.overwritten_outputs > 0);
    }
}
