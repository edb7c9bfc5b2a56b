//! A worker resumes its session, perhaps with another description than before (`docs/design/sessions.md`).

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{NoteSilence, OpenSession, ResumeSession, state_sessions::Described},
    v1::AttemptKey,
};

use super::RETIRED_REASON;
use crate::{
    Feature, Outcome, Rejection, State,
    apply::Transition,
    job::{Job, Lease},
    resources::{requirements::UnmetRequirement, session::WorkerDescriptor, shape::Shape},
};

impl State {
    pub(crate) fn admit_resume(&self, resume: &ResumeSession) -> Result<(), Rejection> {
        self.admit_for_session(resume.session)?;
        let session = &self.sessions[&resume.session];

        // A delayed message of an earlier agent knows neither the worker's description nor what it holds.
        let last = session.described.unwrap_or_default();
        if resume.connection <= last.connection {
            return Err(Rejection::conflict(
                ErrorReason::OldConnection,
                "a newer connection took over",
            ));
        }

        match &resume.description {
            Some(open) if *open.worker == *session.descriptor.worker => self.admit_session(open),
            _ => Err(Rejection::invalid(
                "description",
                "it doesn't name the session's worker",
            )),
        }
    }

    pub(super) fn described_at_join(&self, open: &OpenSession) -> Option<Described> {
        self.has(Feature::CurrentDescriptions).then(|| Described {
            fingerprint: fingerprint(open),
            ..Described::default()
        })
    }

    /// Whether an admitted resume says anything new. Most only follow a failover.
    pub(in crate::apply) fn is_redescribed_by(&self, resume: &ResumeSession) -> bool {
        let last = self.sessions[&resume.session].described;
        last.map(|last| last.fingerprint) != resume.description.as_ref().map(fingerprint)
    }

    /// Whether a session holds the lease of an attempt, and has not reported its start.
    pub fn is_unstarted_on(&self, session: u64, key: &AttemptKey) -> bool {
        self.unstarted_lease(session, key).is_some()
    }

    fn unstarted_lease(&self, session: u64, key: &AttemptKey) -> Option<(&Job, &Lease)> {
        let job = self.jobs.get(key.job_id)?;
        let record = job.records.get(&key.ordinal)?;
        let lease = record.lease()?;

        let is_held = record.attempt == key.attempt && lease.session == session;
        (is_held && lease.start_ms.is_none()).then_some((job, lease))
    }

    /// Gives a session its worker's new description. Its faults stay until the worker reports on them.
    fn replace_descriptor(&mut self, resume: &ResumeSession, open: &OpenSession) {
        let session = &self.sessions[&resume.session];
        let old = &*session.descriptor;

        // Free space that was measured beside running tasks lacks what their files take.
        let mut capacity = open.capacity.as_ref().map(Shape::from).unwrap_or_default();
        if !resume.has_scratch_size && !session.holds.is_empty() {
            capacity.scratch_gib = capacity.scratch_gib.max(old.capacity.scratch_gib);
        }

        let descriptor = self.with_pool_labels_of(
            old,
            WorkerDescriptor {
                pool: open.pool.clone(),
                labels: open.labels.clone(),
                capacity,
                version: open.version.clone(),
                certified: Bytes::copy_from_slice(&open.certified),
                ..old.clone()
            },
        );
        let is_retired = self.join_machine(&descriptor);

        let session = self.live_session_mut(resume.session);
        session.descriptor = Arc::new(descriptor);
        if is_retired {
            session
                .draining
                .get_or_insert_with(|| RETIRED_REASON.into());
        }

        let used = *session.holds.used();
        session.described = Some(Described {
            connection: resume.connection,
            fingerprint: fingerprint(open),
            excess_use: session.is_over_capacity().then(|| used.into()),
        });
    }

    /// Adds the pool's labels as they were at the worker's join. Newer ones describe newer machines.
    fn with_pool_labels_of(
        &self,
        old: &WorkerDescriptor,
        mut new: WorkerDescriptor,
    ) -> WorkerDescriptor {
        if new.pool != old.pool {
            return self.with_pool_labels(new);
        }
        let Some(pool) = self.pools.get(&*new.pool) else {
            return new;
        };

        for (name, value) in &old.labels {
            if pool.labels.contains_key(name) {
                new.labels.insert(name.clone(), value.clone());
            }
        }
        new
    }

    /// Whether an attempt has not started, and doesn't match its worker's labels or capacity.
    fn is_misplaced(&self, session_id: u64, key: &AttemptKey) -> bool {
        let Some((job, lease)) = self.unstarted_lease(session_id, key) else {
            return false;
        };

        let session = &self.sessions[&session_id];
        let descriptor = &session.descriptor;
        let unmet = job.settings.requirements.unmet(descriptor);

        session.is_over_capacity()
            || !lease.shape(job.settings.shape()).fits(&descriptor.capacity)
            || matches!(
                unmet,
                Some(UnmetRequirement::Constraint(_) | UnmetRequirement::Queue)
            )
    }
}

impl Transition<'_> {
    pub fn resume_session(&mut self, resume: &ResumeSession) -> Outcome {
        let id = resume.session;
        self.note_silence(&NoteSilence {
            session: id,
            silent: false,
        });

        if self.state.is_redescribed_by(resume) {
            let open = resume.description.as_ref().expect("it was admitted");
            self.state.replace_descriptor(resume, open);
            self.announce_session_change(id);
        }

        let described = &mut self.state.live_session_mut(id).described;
        described.get_or_insert_default().connection = resume.connection;

        // A lease that the last agent held may have been lost with it, so this is needed without a change too.
        self.return_misplaced_leases(resume);
        self.state.promote_ahead_leases(id);
        Outcome::Nothing
    }

    /// Takes back the leases that the worker doesn't know and must not be given again, the newest job's first.
    fn return_misplaced_leases(&mut self, resume: &ResumeSession) {
        let id = resume.session;
        let held = BTreeSet::from_iter(resume.held.iter().map(|key| (key.job_id, key.ordinal)));
        let leases = self.state.sessions[&id].holds.leases().clone();

        for &(job_id, ordinal) in leases.iter().rev().filter(|task| !held.contains(*task)) {
            let job = self.state.jobs.get(job_id).expect("a lease is of a job");
            let key = AttemptKey {
                job_id,
                ordinal,
                attempt: job.attempt_of(ordinal),
            };

            if self.state.is_misplaced(id, &key) {
                self.returned(id, &key);
            }
        }
    }
}

/// A hash of the parts of a description that a restart can change. It is stored, so its form must not change.
fn fingerprint(open: &OpenSession) -> u64 {
    let changeable = OpenSession {
        pool: open.pool.clone(),
        labels: open.labels.clone(),
        capacity: open.capacity,
        version: open.version.clone(),
        certified: open.certified.clone(),
        ..OpenSession::default()
    };

    let hash = blake3::hash(&changeable.encode_to_vec());
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}
