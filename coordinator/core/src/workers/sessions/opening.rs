//! The first message of a worker's stream, which asks to open a session or to resume one.

use std::collections::BTreeMap;

use proto::{
    internal::{Caller, Grant, OpenSession, ResumeSession, command::Command},
    v1::{self, open_session::Resume, worker_message::Message as FromWorker},
};
use scheduler::{Feature, State};

use super::{
    liveness::{Liveness, clear_silence},
    machines, notes,
    replies::end_stream,
    worker_build::Build,
};
use crate::{
    auth::certified, core::context::Context, messages::CallId, raft::proposals::Waiter,
    refusal::invalid,
};

/// The reason given to a worker that asks for a session which its certificate doesn't cover.
const FOREIGN_REASON: &str =
    "the session was opened with another name, pool, queue or labels than the certificate has";

/// A worker, as its certificate describes it.
#[derive(Debug, Clone)]
pub(super) struct WorkerIdentity {
    name: String,
    /// `None` for a hand-signed certificate.
    grant: Option<Box<Grant>>,
}

impl WorkerIdentity {
    pub(super) fn of(caller: Caller) -> Self {
        Self {
            name: caller.name,
            grant: caller.grant.map(Box::new),
        }
    }
}

/// A worker's request for a session, while its command is on its way through the log.
#[derive(Debug)]
pub(super) struct Opening {
    worker: WorkerIdentity,
    resume: Option<Resume>,
    machine: Option<v1::Machine>,
    build: Build,
}

impl Opening {
    /// Checks the first message of a stream, and proposes its command. Without a result, the stream was ended.
    pub(super) fn propose(
        context: &mut Context,
        sessions: &mut BTreeMap<u64, Liveness>,
        call: CallId,
        worker: WorkerIdentity,
        message: Option<FromWorker>,
    ) -> Option<Self> {
        let Some(FromWorker::Open(mut open)) = message else {
            let problem = "the first message of a worker's stream must be `open`";
            let refused = invalid("message", problem, "send OpenSession first");
            context.finish(call, Err(refused));
            return None;
        };
        if context.settings().folders.limit() && !open.knows_folders {
            let problem =
                "this grid limits the folders of jobs, which this worker's release would ignore";
            let refused = invalid("version", problem, "upgrade the worker");
            context.finish(call, Err(refused));
            return None;
        }
        if let Some(grant) = &worker.grant {
            certified::impose(grant, &mut open);
        }

        let resume = open.resume.clone();
        let machine = open.machine.clone();
        let mut build = Build::of(&open);
        build.is_unrecorded =
            resume.is_some() && !context.state().has(Feature::CurrentDescriptions);
        let is_proposed = match &resume {
            Some(resume) => propose_resume(context, call, &worker, resume, open),
            None => propose_new_session(context, sessions, call, &worker, open),
        };

        is_proposed.then_some(Self {
            worker,
            resume,
            machine,
            build,
        })
    }

    /// The session that the worker wants back, with its list of what it holds; `None` if it wants a new one.
    pub(super) fn resume(&self) -> Option<&Resume> {
        self.resume.as_ref()
    }

    /// Whether a session lives, and is this worker's.
    pub(super) fn may_resume(&self, state: &State, session: u64) -> bool {
        state.session(session).is_some() && !is_foreign(state, session, &self.worker)
    }

    pub(super) fn into_machine_and_build(self) -> (Option<v1::Machine>, Build) {
        (self.machine, self.build)
    }
}

/// Proposes a new session for a worker. Returns false if the worker can't have one; then its stream was ended.
fn propose_new_session(
    context: &mut Context,
    sessions: &mut BTreeMap<u64, Liveness>,
    call: CallId,
    worker: &WorkerIdentity,
    open: v1::OpenSession,
) -> bool {
    if open.capacity.is_none_or(|capacity| capacity.cpu_milli == 0) {
        let problem = "a worker needs at least 0.001 cpus";
        let refused = invalid("capacity.cpu_milli", problem, "set `cpus`");
        context.finish(call, Err(refused));
        return false;
    }

    let state = context.state();
    let gpu_fault = if state.has(Feature::GpuFaults) {
        notes::bounded(open.gpu_fault.clone())
    } else {
        String::new()
    };
    let command = OpenSession {
        machine: hide_machine_from_old_rules(state, open.machine.clone()),
        gpu_fault,
        ..description(state, worker, open)
    };

    // Another machine may have a session under the same name.
    let holder = state
        .session_of(&worker.name)
        .and_then(|(session, _)| sessions.get_mut(&session))
        .map(Liveness::claim_to_name);
    if let Some(reason) = machines::name_is_taken(context, &command, holder) {
        machines::ask_to_wait(context, call, reason);
        return false;
    }

    context.propose_urgent(Command::OpenSession(command), Waiter::OpenSession(call));
    true
}

/// Proposes the entry after which a worker may resume its session. Returns false if the session isn't this worker's;
/// then its stream was ended.
fn propose_resume(
    context: &mut Context,
    call: CallId,
    worker: &WorkerIdentity,
    resume: &Resume,
    open: v1::OpenSession,
) -> bool {
    let session = resume.session;
    if machines::is_elsewhere(context, &worker.name, session, open.machine.as_ref()) {
        end_stream(context, call, "the session belongs to another machine");
        return false;
    }
    // The entry below would clear the silence of a session that isn't the caller's.
    if is_foreign(context.state(), session, worker) {
        end_stream(context, call, FOREIGN_REASON);
        return false;
    }

    // The entry is a barrier: when it is applied, everything that an older connection reported is decided.
    let command = resume_command(context.state(), worker, resume, open);
    context.propose_urgent(command, Waiter::Resume(call));
    true
}

fn resume_command(
    state: &State,
    worker: &WorkerIdentity,
    resume: &Resume,
    open: v1::OpenSession,
) -> Command {
    let session = resume.session;

    // A session that is opened before this command is applied has not been compared with the certificate.
    let is_own = state.session(session).is_some();
    let has_description = open.capacity.is_some();
    if !is_own || !has_description || !state.has(Feature::CurrentDescriptions) {
        return clear_silence(session);
    }

    let mut held = resume.held.clone();
    held.retain(|key| state.is_unstarted_on(session, key));
    held.sort_unstable_by_key(|key| (key.job_id, key.ordinal));
    held.dedup();

    Command::ResumeSession(ResumeSession {
        session,
        connection: resume.connection,
        held,
        has_scratch_size: open.has_scratch_size,
        description: Some(description(state, worker, open)),
    })
}

/// What a join and a resume both record about a worker. Its certificate has been imposed on `open`.
fn description(state: &State, worker: &WorkerIdentity, open: v1::OpenSession) -> OpenSession {
    OpenSession {
        worker: worker.name.clone(),
        pool: open.pool,
        labels: open.labels,
        capacity: open.capacity,
        version: open.version,
        certified: certified::record(state, worker.grant.as_deref()),
        ..OpenSession::default()
    }
}

/// Whether a session lives, and is not for the worker of this name and grant.
fn is_foreign(state: &State, session: u64, worker: &WorkerIdentity) -> bool {
    let Some(view) = state.session(session) else {
        return false;
    };
    view.worker != worker.name || !certified::covers(state, worker.grant.as_deref(), session)
}

fn hide_machine_from_old_rules(state: &State, machine: Option<v1::Machine>) -> Option<v1::Machine> {
    if state.has(Feature::MachineSessions) {
        machine
    } else {
        None
    }
}
