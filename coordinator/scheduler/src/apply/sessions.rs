//! Sessions: opened, noted as silent, drained, ended. A session's leases end with it.

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{DrainWorker, ExpireSession, NoteSilence, NoteWorker, OpenSession, SetCordon},
    v1::{AttemptKey, Cause, Ended, Machine},
};

use super::{Transition, cancel::cut, ends::Ending, reports::fact_of, submit::admit_labels};
use crate::{
    Code, Event, Feature, Outcome, Rejection, State,
    job::{Job, Phase},
    limits,
    resources::{
        session::{Health, Session, SessionHoldings, WorkerDescriptor},
        shape::Shape,
    },
    state::outcome::SessionEnd,
};

impl State {
    pub(crate) fn admit_session(&self, open: &OpenSession) -> Result<(), Rejection> {
        if open.machine.is_some() {
            self.admit_since(Feature::MachineSessions.since())?;
        }
        if !open.certified.is_empty() {
            self.admit_since(Feature::CertifiedSessions.since())?;
            if open.certified.len() != 32 {
                return Err(Rejection::invalid(
                    "certified",
                    "the hash doesn't have 32 bytes",
                ));
            }
        }
        for (field, name) in [
            ("worker", &open.worker),
            ("pool", &open.pool),
            ("version", &open.version),
        ] {
            if name.len() > limits::NAME_BYTES || (field == "worker" && name.is_empty()) {
                let most = limits::NAME_BYTES;
                return Err(Rejection::invalid(
                    field,
                    format!("it has {} bytes, not 1 to {most}", name.len()),
                ));
            }
        }
        admit_labels(&open.labels)?;
        let Some(capacity) = &open.capacity else {
            return Err(Rejection::invalid(
                "capacity",
                "the worker's capacity is missing",
            ));
        };
        let shape = Shape::from(capacity);
        if shape.cpu_milli == 0 || !shape.fits(&Shape::MOST) {
            let message = format!("a worker with {} isn't possible", shape.describe());
            return Err(Rejection::invalid("capacity", message));
        }
        if self.sessions.len() >= limits::SESSIONS
            && !self.indexes.workers.contains_key(open.worker.as_str())
        {
            let message = format!(
                "{} workers have joined, which is the limit",
                self.sessions.len()
            );
            return Err(Rejection::exhausted(
                ErrorReason::TooManySessions,
                "worker",
                message,
            ));
        }
        self.admit_machine(&open.worker, open.machine.as_ref())
    }

    pub(crate) fn admit_expiry(&self, expire: &ExpireSession) -> Result<(), Rejection> {
        self.admit_for_session(expire.session)
    }

    pub(crate) fn admit_silence(&self, note: &NoteSilence) -> Result<(), Rejection> {
        self.admit_for_session(note.session)
    }

    pub(crate) fn admit_note(&self, note: &NoteWorker) -> Result<(), Rejection> {
        self.admit_for_session(note.session)?;
        note.archives
            .map_or(Ok(()), |_| self.admit_since(Feature::ArchivesLabel.since()))?;
        note.results
            .map_or(Ok(()), |_| self.admit_since(Feature::ResultsLabel.since()))?;
        note.machine.as_ref().map_or(Ok(()), admit_texts)
    }

    /// Refuses a machine while another machine has a session under the same name: that session's tasks are certain to
    /// be dead only when it ends. On the same machine, the keeper has already killed them.
    fn admit_machine(&self, worker: &str, machine: Option<&Machine>) -> Result<(), Rejection> {
        let Some(machine) = machine else {
            return Ok(());
        };
        admit_texts(machine)?;
        match self.session_of(worker) {
            Some((_, Some(holder))) if holder.id != machine.id => {
                let message = format!(
                    "worker `{worker}` has a session already, on the machine `{}`, whose tasks may still run",
                    holder.host
                );
                let hint = "this one joins when that session is over; if both are to work, give each a certificate of \
                            its own name with `millgrid cluster issue-cert`";
                Err(Rejection::conflict(ErrorReason::NameTaken, message).hint(hint))
            }
            _ => Ok(()),
        }
    }

    /// The session that lives under a worker's name, and the machine that it belongs to, where that is known.
    pub fn session_of(&self, worker: &str) -> Option<(u64, Option<&Machine>)> {
        let id = *self.indexes.workers.get(worker)?;
        self.sessions
            .get(&id)
            .map(|session| (id, session.descriptor.machine.as_ref()))
    }

    /// The hash of the certificate's terms that a living session was opened with, if it was recorded.
    pub fn certified(&self, session: u64) -> Option<&[u8]> {
        self.sessions
            .get(&session)
            .map(|session| &session.descriptor.certified[..])
            .filter(|hash| !hash.is_empty())
    }

    /// The number of the next session.
    pub(crate) fn next_session(&self) -> u64 {
        self.session_workers.len() as u64 + 1
    }

    pub(crate) fn admit_for_session(&self, session: u64) -> Result<(), Rejection> {
        if self.sessions.contains_key(&session) {
            return Ok(());
        }
        if session == 0 || session > self.session_workers.len() as u64 {
            let message = format!("there is no session {session}");
            return Err(Rejection::new(
                Code::NotFound,
                ErrorReason::SessionNotFound,
                "session",
                message,
            ));
        }
        let message = format!("session {session} has ended");
        Err(Rejection::conflict(ErrorReason::SessionEnded, message).hint("open a new session"))
    }

    pub(crate) fn admit_cordon(&self, set: &SetCordon) -> Result<(), Rejection> {
        let Some(session) = self
            .indexes
            .workers
            .get(set.worker.as_str())
            .and_then(|id| self.sessions.get(id))
        else {
            return Err(worker_not_found(&set.worker));
        };
        if !set.cordoned && session.draining.is_some() {
            let message = format!("worker `{}` is draining, which can't be undone", set.worker);
            return Err(Rejection::conflict(ErrorReason::WorkerDraining, message)
                .hint("restart the worker to return it to service"));
        }
        Ok(())
    }

    pub(crate) fn admit_drain(&self, drain: &DrainWorker) -> Result<(), Rejection> {
        match self.indexes.workers.get(drain.worker.as_str()) {
            Some(session) if drain.session == 0 || drain.session == *session => Ok(()),
            Some(_) => {
                let message = format!(
                    "session {} of worker `{}` has ended",
                    drain.session, drain.worker
                );
                Err(Rejection::conflict(ErrorReason::SessionEnded, message)
                    .hint("open a new session"))
            }
            None => Err(worker_not_found(&drain.worker)),
        }
    }
}

/// Bounds the length of a machine's identifiers, because they are kept in the state.
fn admit_texts(machine: &Machine) -> Result<(), Rejection> {
    let texts = [
        ("machine.id", &machine.id),
        ("machine.boot", &machine.boot),
        ("machine.host", &machine.host),
    ];
    for (field, text) in texts {
        Rejection::at_most(field, text.len(), limits::NAME_BYTES, "it has {} bytes")?;
    }
    Ok(())
}

fn worker_not_found(name: &str) -> Rejection {
    Rejection::new(
        Code::NotFound,
        ErrorReason::WorkerNotFound,
        "name",
        format!("there is no worker `{name}`"),
    )
    .hint("list them with `millgrid worker ls`")
}

impl Transition<'_> {
    pub fn open_session(&mut self, open: &OpenSession) -> Outcome {
        let id = self.state.next_session();
        if let Some(old) = self
            .state
            .indexes
            .workers
            .get(open.worker.as_str())
            .copied()
        {
            self.end_session(old, SessionEnd::Replaced(id));
        }
        let descriptor = self
            .state
            .with_pool_labels(WorkerDescriptor::of(open, self.state.wall_ms));
        let worker = descriptor.worker.clone();
        // The worker of a retired machine may join again, but gets no tasks.
        let retired = self.join_machine(&descriptor);
        let session = Session {
            descriptor: Arc::new(descriptor),
            silent_since_ms: None,
            draining: retired.then(|| "its machine goes".into()),
            cordoned: None,
            full_disk: None,
            rival: None,
            applied_sequence: 0,
            sated: false,
            health: Health::default(),
            claims: Vec::new(),
            holds: SessionHoldings::default(),
        };
        self.state.sessions.insert(id, session);
        self.state.session_workers.push_back(worker.clone());
        self.state.indexes.workers.insert(worker, id);
        self.events.push(Event::SessionOpened {
            session: id,
            worker: open.worker.clone(),
        });
        Outcome::Session(id)
    }

    pub fn expire_session(&mut self, expire: &ExpireSession) -> Outcome {
        let reason = cut(&expire.reason, limits::REASON_BYTES).to_owned();
        self.end_session(expire.session, SessionEnd::Expired(reason));
        Outcome::Nothing
    }

    pub(super) fn end_session(&mut self, id: u64, reason: SessionEnd) {
        let Some(session) = self.state.sessions.remove(&id) else {
            return;
        };
        let worker = session.descriptor.worker.clone();
        self.state.indexes.workers.remove(&worker);
        self.state
            .indexes
            .quarantines
            .remove(&(session.health.evidence.review_ms, id));
        let detail: Box<str> = cut(
            &format!("worker `{worker}`: {reason}"),
            limits::DETAIL_BYTES,
        )
        .into();
        self.events.push(Event::SessionEnded {
            session: id,
            worker: worker.to_string(),
            reason,
        });
        for (job_id, ordinal) in session.holds.leases {
            let attempt = self
                .state
                .jobs
                .get(job_id)
                .map_or(0, |job: &Job| job.attempt_of(ordinal));
            let key = AttemptKey {
                job_id,
                ordinal,
                attempt,
            };
            let lease = self
                .take_lease(id, &key)
                .expect("a session holds its leases");
            let lost = Ended {
                cause: Cause::WorkerLost as i32,
                ..Ended::default()
            };
            let mut fact = fact_of(&lease, &key, &lost, self.state.wall_ms);
            fact.detail = detail.clone();
            self.charge(&session.descriptor, job_id, &lease, &fact);
            self.end_attempt(Ending {
                key,
                fact,
                killed: lease.kill.map(|kill| kill.cause),
                retryable: true,
                manifest: None,
            });
        }
        for (job_id, ordinal) in session.holds.publications {
            let job = self
                .state
                .jobs
                .get_mut(job_id)
                .expect("a publication is of a job");
            let record = job
                .records
                .get_mut(&ordinal)
                .expect("a publication has a record");
            if let Phase::Publishing(publication) = &mut record.phase {
                Arc::make_mut(publication).assigned = None;
                self.state.indexes.orphans.insert((job_id, ordinal));
            }
        }
    }

    pub fn note_silence(&mut self, note: &NoteSilence) -> Outcome {
        let session = self
            .state
            .sessions
            .get_mut(&note.session)
            .expect("it was looked up");
        if session.silent_since_ms.is_some() != note.silent {
            session.silent_since_ms = note.silent.then_some(self.state.time_ms);
            let draining = !session.accepts();
            self.events.push(Event::SessionChanged {
                session: note.session,
                silent: note.silent,
                draining,
            });
        }
        Outcome::Nothing
    }

    /// Records or clears a worker's problems: a full disk, or another machine that claims its name.
    pub fn note_worker(&mut self, note: &NoteWorker) -> Outcome {
        let session = self
            .state
            .sessions
            .get_mut(&note.session)
            .expect("it was looked up");
        if let (None, Some(machine)) = (&session.descriptor.machine, &note.machine) {
            Arc::make_mut(&mut session.descriptor).machine = Some(machine.clone());
        }
        for (label, supported) in [
            (proto::archives::LABEL, note.archives),
            (proto::results::LABEL, note.results),
        ] {
            let Some(supported) = supported else { continue };
            let labels = &mut Arc::make_mut(&mut session.descriptor).labels;
            labels.remove(label);
            labels.extend(supported.then(|| (label.to_owned(), "on".to_owned())));
        }
        let noted =
            |text: &str| (!text.is_empty()).then(|| Arc::from(cut(text, limits::REASON_BYTES)));
        let now = (noted(&note.full_disk), noted(&note.rival));
        if (&session.full_disk, &session.rival) != (&now.0, &now.1)
            || note.archives.or(note.results).is_some()
        {
            (session.full_disk, session.rival) = now;
            let silent = session.silent_since_ms.is_some();
            let draining = !session.accepts();
            self.events.push(Event::SessionChanged {
                session: note.session,
                silent,
                draining,
            });
        }
        Outcome::Nothing
    }

    /// Cordons a worker, or lifts both its cordon and its quarantine.
    pub fn set_cordon(&mut self, set: &SetCordon) -> Outcome {
        let id = *self
            .state
            .indexes
            .workers
            .get(set.worker.as_str())
            .expect("it was looked up");
        let session = self
            .state
            .sessions
            .get_mut(&id)
            .expect("a worker's session lives");
        if set.cordoned {
            session
                .cordoned
                .get_or_insert_with(|| cut(&set.reason, limits::REASON_BYTES).into());
        } else {
            self.state
                .indexes
                .quarantines
                .remove(&(session.health.evidence.review_ms, id));
            (session.cordoned, session.health) = (None, Health::default());
        }
        let silent = session.silent_since_ms.is_some();
        let draining = !session.accepts();
        self.events.push(Event::SessionChanged {
            session: id,
            silent,
            draining,
        });
        Outcome::Worker(set.worker.clone())
    }

    pub fn drain(&mut self, drain: &DrainWorker) -> Outcome {
        let id = *self
            .state
            .indexes
            .workers
            .get(drain.worker.as_str())
            .expect("it was looked up");
        let session = self
            .state
            .sessions
            .get_mut(&id)
            .expect("a worker's session lives");
        let reason = cut(&drain.reason, limits::REASON_BYTES);
        let new = match session.draining.as_deref() {
            None => true,
            // The worker's own reason (its machine is going away) replaces an operator's.
            Some(old) => drain.session != 0 && old != reason,
        };
        if new {
            session.draining = Some(reason.into());
            self.events.push(Event::SessionChanged {
                session: id,
                silent: session.silent_since_ms.is_some(),
                draining: true,
            });
        }
        if drain.session != 0 {
            self.stop_gangs_on(id);
        }
        Outcome::Worker(drain.worker.clone())
    }
}
