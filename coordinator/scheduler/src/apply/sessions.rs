//! Sessions: opened, noted as silent, drained, ended. A session's leases end with it.

mod cordons;
mod resume;

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{DrainWorker, ExpireSession, NoteSilence, NoteWorker, OpenSession},
    v1::{AttemptKey, Capacity, Cause, Machine},
};

use super::{
    Transition, cancel::cut, ends::Ending, reports::unreported_fact, submit::admit_labels,
};
use crate::{
    Code, Event, Feature, Outcome, Rejection, State, limits,
    resources::{
        session::{Health, Session, SessionHoldings, WorkerDescriptor},
        shape::Shape,
    },
    state::outcome::SessionEnd,
};

/// The length of the hash of a certificate's terms.
const CERTIFIED_BYTES: usize = 32;
/// The drain reason of a worker that turns up on a retired machine.
const RETIRED_REASON: &str = "its machine goes";

impl State {
    pub(crate) fn admit_session(&self, open: &OpenSession) -> Result<(), Rejection> {
        if open.machine.is_some() {
            self.admit_since(Feature::MachineSessions.since())?;
        }
        if !open.certified.is_empty() {
            self.admit_since(Feature::CertifiedSessions.since())?;
            if open.certified.len() != CERTIFIED_BYTES {
                let message = format!("the hash doesn't have {CERTIFIED_BYTES} bytes");
                return Err(Rejection::invalid("certified", message));
            }
        }
        if !open.gpu_fault.is_empty() {
            self.admit_since(Feature::GpuFaults.since())?;
        }

        admit_names(open)?;
        admit_labels(&open.labels)?;
        admit_capacity(open.capacity.as_ref())?;

        self.admit_another_session(&open.worker)?;
        if let Some(machine) = &open.machine {
            admit_texts(machine)?;
            self.admit_machine(&open.worker, machine)?;
        }
        Ok(())
    }

    /// Refuses a new worker if the grid has as many as it may. A worker that replaces its own session adds none.
    fn admit_another_session(&self, worker: &str) -> Result<(), Rejection> {
        let count = self.sessions.len();
        if count < limits::SESSIONS || self.sessions.has_worker(worker) {
            return Ok(());
        }

        let message = format!("{count} workers have joined, which is the limit");
        Err(Rejection::exhausted(
            ErrorReason::TooManySessions,
            "worker",
            message,
        ))
    }

    pub(crate) fn admit_expiry(&self, expire: &ExpireSession) -> Result<(), Rejection> {
        self.admit_for_session(expire.session)
    }

    pub(crate) fn admit_silence(&self, note: &NoteSilence) -> Result<(), Rejection> {
        self.admit_for_session(note.session)
    }

    pub(crate) fn admit_note(&self, note: &NoteWorker) -> Result<(), Rejection> {
        self.admit_for_session(note.session)?;

        for (capability, _) in note.capabilities() {
            self.admit_since(capability.rules)?;
        }
        if note.gpu_fault.is_some() {
            self.admit_since(Feature::GpuFaults.since())?;
        }
        if !note.faults.is_empty() {
            self.admit_since(Feature::WorkerHealth.since())?;
        }
        if let Some(machine) = &note.machine {
            admit_texts(machine)?;
        }
        Ok(())
    }

    /// Refuses a machine while another machine has a session under the same name: that session's tasks are certain to
    /// be dead only when it ends. On the same machine, the keeper has already killed them.
    fn admit_machine(&self, worker: &str, machine: &Machine) -> Result<(), Rejection> {
        let Some((_, Some(holder))) = self.session_of(worker) else {
            return Ok(());
        };
        if holder.id == machine.id {
            return Ok(());
        }

        let message = format!(
            "worker `{worker}` has a session already, on the machine `{}`, whose tasks may still run",
            holder.host
        );
        let hint = "this one joins when that session is over; if both are to work, give each a certificate of \
                    its own name with `millgrid cluster issue-cert`";
        Err(Rejection::conflict(ErrorReason::NameTaken, message).hint(hint))
    }

    /// The session that lives under a worker's name, and the machine that it belongs to, where that is known.
    pub fn session_of(&self, worker: &str) -> Option<(u64, Option<&Machine>)> {
        let (id, session) = self.sessions.of_worker(worker)?;
        Some((id, session.descriptor.machine.as_ref()))
    }

    /// The hash of the certificate's terms that a living session was opened with, if it was recorded.
    pub fn certified(&self, session: u64) -> Option<&[u8]> {
        let hash = &self.sessions.get(&session)?.descriptor.certified;
        if hash.is_empty() { None } else { Some(hash) }
    }

    /// The number of the next session.
    pub(crate) fn next_session(&self) -> u64 {
        self.sessions.last_id() + 1
    }

    /// The session of a worker that is known to have one.
    fn live_session_id(&self, worker: &str) -> u64 {
        self.sessions.id_of(worker).expect("it was looked up")
    }

    /// A session that is known to live.
    pub(super) fn live_session_mut(&mut self, id: u64) -> &mut Session {
        self.sessions.get_mut(&id).expect("it was looked up")
    }

    /// Refuses a command for a session that has ended or never existed.
    pub(crate) fn admit_for_session(&self, session: u64) -> Result<(), Rejection> {
        if self.sessions.is_live(session) {
            return Ok(());
        }

        let has_existed = (1..self.next_session()).contains(&session);
        if has_existed {
            return Err(session_ended(format!("session {session} has ended")));
        }

        let message = format!("there is no session {session}");
        Err(Rejection::new(
            Code::NotFound,
            ErrorReason::SessionNotFound,
            "session",
            message,
        ))
    }

    pub(crate) fn admit_drain(&self, drain: &DrainWorker) -> Result<(), Rejection> {
        let worker = drain.worker.as_str();
        let Some(current) = self.sessions.id_of(worker) else {
            return Err(worker_not_found(worker));
        };

        if is_asked_by_worker(drain) && drain.session != current {
            let message = format!("session {} of worker `{worker}` has ended", drain.session);
            return Err(session_ended(message));
        }
        Ok(())
    }
}

/// Bounds the length of a joining worker's name, pool and version. Only the name must not be empty.
fn admit_names(open: &OpenSession) -> Result<(), Rejection> {
    if open.worker.is_empty() {
        return Err(wrong_length("worker", &open.worker));
    }

    let names = [
        ("worker", &open.worker),
        ("pool", &open.pool),
        ("version", &open.version),
    ];
    for (field, name) in names {
        if name.len() > limits::NAME_BYTES {
            return Err(wrong_length(field, name));
        }
    }
    Ok(())
}

fn wrong_length(field: &'static str, name: &str) -> Rejection {
    let most = limits::NAME_BYTES;
    let message = format!("it has {} bytes, not 1 to {most}", name.len());
    Rejection::invalid(field, message)
}

fn admit_capacity(capacity: Option<&Capacity>) -> Result<(), Rejection> {
    let Some(capacity) = capacity else {
        let message = "the worker's capacity is missing";
        return Err(Rejection::invalid("capacity", message));
    };

    let shape = Shape::from(capacity);
    if shape.cpu_milli == 0 || !shape.fits(&Shape::MOST) {
        let message = format!("a worker with {} isn't possible", shape.describe());
        return Err(Rejection::invalid("capacity", message));
    }
    Ok(())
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

fn session_ended(message: String) -> Rejection {
    Rejection::conflict(ErrorReason::SessionEnded, message).hint("open a new session")
}

/// Whether the worker itself asks to be drained, because its machine is going away. An operator names no session.
fn is_asked_by_worker(drain: &DrainWorker) -> bool {
    drain.session != 0
}

impl Transition<'_> {
    /// Opens a session for a worker, and ends any that lives under the same name.
    pub fn open_session(&mut self, open: &OpenSession) -> Outcome {
        let id = self.state.next_session();
        if let Some(old) = self.state.sessions.id_of(&open.worker) {
            self.end_session(old, SessionEnd::Replaced(id));
        }

        let declared = WorkerDescriptor {
            gpu_fault: noted_problem(&open.gpu_fault),
            ..WorkerDescriptor::of(open, self.state.wall_ms)
        };
        let descriptor = self.state.with_pool_labels(declared);

        let absence = self.state.absences.remove(&open.worker);

        // The worker of a retired machine may join again, but gets no tasks.
        let is_retired = self.state.join_machine(&descriptor);
        let session = Session {
            descriptor: Arc::new(descriptor),
            described: self.state.described_at_join(open),
            silent_since_ms: None,
            draining: is_retired.then(|| RETIRED_REASON.into()),
            cordoned: absence.and_then(|absence| absence.cordoned).map(Into::into),
            full_disk: None,
            rival: None,
            applied_sequence: 0,
            sated: false,
            health: Health::default(),
            claims: Vec::new(),
            holds: SessionHoldings::default(),
        };

        self.state.sessions.open(session);

        self.events.push(Event::SessionOpened {
            session: id,
            worker: open.worker.clone(),
        });
        Outcome::Session(id)
    }

    pub fn expire_session(&mut self, expire: &ExpireSession) -> Outcome {
        // A drained worker is expected to leave.
        let session = &self.state.sessions[&expire.session];
        if session.draining.is_none() && self.state.has(Feature::LastingCordons) {
            self.state.absences.remember(session, self.state.time_ms);
        }

        let reason = cut(&expire.reason, limits::REASON_BYTES).to_owned();
        self.end_session(expire.session, SessionEnd::Expired(reason));
        Outcome::Nothing
    }

    /// Ends a session, if it lives. Its attempts are lost, and its publications wait for another session.
    pub(super) fn end_session(&mut self, id: u64, reason: SessionEnd) {
        let Some(session) = self.state.sessions.end(id) else {
            return;
        };

        if session.cordoned.is_some() && self.state.has(Feature::LastingCordons) {
            self.state.absences.remember(&session, self.state.time_ms);
        }

        let worker = &session.descriptor.worker;
        let detail = format!("worker `{worker}`: {reason}");
        self.events.push(Event::SessionEnded {
            session: id,
            worker: worker.to_string(),
            reason,
        });

        self.lose_session_attempts(id, &session, cut(&detail, limits::DETAIL_BYTES));
        for &(job_id, ordinal) in session.holds.publications() {
            self.state.orphan_publication(job_id, ordinal);
        }
    }

    /// Ends every attempt of a session that was removed, with the cause `worker_lost` and this detail.
    fn lose_session_attempts(&mut self, id: u64, session: &Session, detail: &str) {
        for &(job_id, ordinal) in session.holds.leases() {
            let job = self.state.jobs.get(job_id).expect("a lease is of a job");
            let key = AttemptKey {
                job_id,
                ordinal,
                attempt: job.attempt_of(ordinal),
            };
            let lease = self
                .take_lease(id, &key)
                .expect("a session holds its leases");

            let mut fact = unreported_fact(&lease, &key, Cause::WorkerLost, self.state.wall_ms);
            fact.detail = detail.into();
            self.charge(&session.descriptor, job_id, &lease, &fact);

            self.end_attempt(Ending {
                key,
                fact,
                killed: lease.kill.map(|kill| kill.cause),
                retryable: true,
                manifest: None,
            });
        }
    }

    /// Notes that a worker has fallen silent, or that it was heard again.
    pub fn note_silence(&mut self, note: &NoteSilence) -> Outcome {
        let now_ms = self.state.time_ms;
        let session = self.state.live_session_mut(note.session);

        let was_silent = session.silent_since_ms.is_some();
        if note.silent != was_silent {
            session.silent_since_ms = note.silent.then_some(now_ms);
            self.announce_session_change(note.session);
        }
        Outcome::Nothing
    }

    /// Records or clears a worker's problems: a full disk, a faulty GPU, or another machine that claims its name. Also
    /// updates what an upgrade of its agent changes: its machine, if that wasn't known, and the labels of its features.
    pub fn note_worker(&mut self, note: &NoteWorker) -> Outcome {
        let session = self.state.live_session_mut(note.session);

        if session.descriptor.machine.is_none()
            && let Some(machine) = &note.machine
        {
            Arc::make_mut(&mut session.descriptor).machine = Some(machine.clone());
        }
        for (capability, is_supported) in note.capabilities() {
            set_feature_label(session, capability.label, is_supported);
        }
        if let Some(fault) = &note.gpu_fault {
            Arc::make_mut(&mut session.descriptor).gpu_fault = noted_problem(fault);
        }

        let faults = proto::faults::bounded(&note.faults);
        let changes_faults = session.descriptor.faults != faults;
        if changes_faults {
            Arc::make_mut(&mut session.descriptor).faults = faults;
        }

        let full_disk = noted_problem(&note.full_disk);
        let rival = noted_problem(&note.rival);
        let changes_problems =
            changes_faults || session.full_disk != full_disk || session.rival != rival;
        session.full_disk = full_disk;
        session.rival = rival;

        let sets_labels = note.capabilities().next().is_some();
        if changes_problems || sets_labels || note.gpu_fault.is_some() {
            self.announce_session_change(note.session);
        }
        Outcome::Nothing
    }

    /// Gives a worker no more tasks. If its machine is going away, the multi-node jobs on it are stopped at once.
    pub fn drain(&mut self, drain: &DrainWorker) -> Outcome {
        let id = self.state.live_session_id(&drain.worker);
        let session = self.state.live_session_mut(id);
        let reason = cut(&drain.reason, limits::REASON_BYTES);

        let sets_reason = match session.draining.as_deref() {
            None => true,
            // The worker's own reason replaces an operator's.
            Some(old_reason) => is_asked_by_worker(drain) && old_reason != reason,
        };
        if sets_reason {
            session.draining = Some(reason.into());
            self.announce_session_change(id);
        }

        if is_asked_by_worker(drain) {
            self.stop_gangs_on(id);
        }
        Outcome::Worker(drain.worker.clone())
    }

    /// Emits the event that says whether a live session is silent now, and whether it gets tasks.
    pub(super) fn announce_session_change(&mut self, id: u64) {
        let Some(session) = self.state.sessions.get(&id) else {
            return;
        };

        self.events.push(Event::SessionChanged {
            session: id,
            silent: session.silent_since_ms.is_some(),
            draining: !session.accepts(),
        });
    }
}

/// Sets or removes the label that says that a session's agent supports a feature.
fn set_feature_label(session: &mut Session, label: &str, is_supported: bool) {
    let labels = &mut Arc::make_mut(&mut session.descriptor).labels;
    if is_supported {
        labels.insert(label.to_owned(), "on".to_owned());
    } else {
        labels.remove(label);
    }
}

/// The description of a problem as it is stored; `None` for an empty one, which clears the problem.
fn noted_problem(description: &str) -> Option<Arc<str>> {
    if description.is_empty() {
        return None;
    }
    Some(cut(description, limits::REASON_BYTES).into())
}
