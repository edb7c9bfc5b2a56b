//! The leader's state of one session: its deadlines, its connection, and what its worker has reported.

use proto::{
    internal::{DrainWorker, ExpireSession, NoteSilence, command::Command},
    legacy::WorkerRelease,
    v1::{self, AttemptKey},
};
use scheduler::{Feature, SessionView};

use super::{notes::Notes, worker_build::Build};
use crate::{
    core::context::Context, jobs::staging, messages::CallId, raft::proposals::Waiter, refusal,
    settings::Settings, workers::grants::SentSpecs,
};

/// The drain reason shown for a worker whose machine is being reclaimed.
const RECLAIM_REASON: &str = "spot reclaim: its machine is being taken back";

/// The leader's state of one session.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The local time at which the session expires unless it is renewed.
    expires_ms: u64,
    /// The time of the session's last renewal in this term, if any.
    renewed_ms: Option<u64>,
    /// The local time from which the session counts as silent unless it is renewed.
    silent_ms: u64,
    /// The session's end is proposed.
    expiring: bool,
    /// The note of the session's silence is proposed.
    noting: bool,
    /// The worker's machine is taken back, and its drain is proposed or in the state.
    reclaiming: bool,
    notes: Notes,
    /// Stagings that take long, as the worker told them last.
    staging: Vec<v1::Staging>,
    /// The usage of running attempts, from the worker's last renewal.
    usage: Vec<v1::AttemptUsage>,
    attached: Option<Attached>,
}

#[derive(Debug)]
struct Attached {
    call: CallId,
    connection: u64,
    sent: SentSpecs,
    build: Build,
    /// The silent nodes in the last renewal on this connection.
    silent_nodes: Vec<AttemptKey>,
}

impl Liveness {
    /// A session that has just been opened. Its deadlines start when its stream is attached.
    pub(super) fn begun(now_ms: u64) -> Self {
        Self {
            expires_ms: now_ms,
            silent_ms: now_ms,
            ..Self::default()
        }
    }

    /// A session of an earlier term, with the time that a new leader grants.
    pub(super) fn inherited(view: &SessionView, now_ms: u64, settings: &Settings) -> Self {
        Self {
            expires_ms: now_ms + settings.failover_expiry_ms,
            silent_ms: now_ms + settings.silent_after_ms,
            notes: Notes::noted(view, now_ms),
            ..Self::default()
        }
    }

    /// The session's stream, if it is connected.
    pub(super) fn stream(&self) -> Option<CallId> {
        Some(self.attached.as_ref()?.call)
    }

    /// The session's stream, and the specs already sent on it.
    pub(super) fn attachment(&mut self) -> Option<(CallId, &mut SentSpecs)> {
        let attached = self.attached.as_mut()?;
        Some((attached.call, &mut attached.sent))
    }

    pub(super) fn build(&self) -> Option<&Build> {
        Some(&self.attached.as_ref()?.build)
    }

    /// Whether this connection is newer than the one that the session has now, if it has one.
    pub(super) fn is_newest_connection(&self, connection: u64) -> bool {
        self.attached
            .as_ref()
            .is_none_or(|attached| attached.connection < connection)
    }

    /// Makes a stream the session's connection, and returns the one that it replaces. `worker` is the machine and the
    /// program that the stream's first message named.
    pub(super) fn attach(
        &mut self,
        call: CallId,
        connection: u64,
        worker: Option<(Option<v1::Machine>, Build)>,
    ) -> Option<CallId> {
        let mut attached = Attached {
            call,
            connection,
            sent: SentSpecs::default(),
            build: Build::default(),
            silent_nodes: Vec::new(),
        };
        if let Some((machine, build)) = worker {
            let release = WorkerRelease::of(&build.version, machine.is_some());
            attached.sent = SentSpecs::new(release);
            attached.build = build;
            self.notes.attached(machine);
        }

        let replaced = self.attached.replace(attached)?;
        Some(replaced.call)
    }

    pub(super) fn detach(&mut self) {
        self.attached = None;
    }

    /// Restarts the deadlines.
    pub(super) fn renew(&mut self, now_ms: u64, settings: &Settings) {
        self.renewed_ms = Some(now_ms);
        self.expires_ms = now_ms + settings.session_expiry_ms;
        self.silent_ms = now_ms + settings.silent_after_ms;
        self.noting = false;
    }

    pub(super) fn has_renewed_since(&self, since_ms: u64) -> bool {
        self.renewed_ms.is_some_and(|at_ms| at_ms >= since_ms)
    }

    /// Records what a renewal says about the worker.
    pub(super) fn record(&mut self, renew: v1::Renew) {
        self.notes.set_gpu_fault(renew.gpu_fault);
        self.notes.set_faults(&renew.faults);
        self.notes.says_of_its_disks(renew.full_disk);

        let usage = renew.usage.iter().take(proto::limits::USAGE_REPORTS);
        self.usage = usage.copied().collect();
        self.staging = staging::heard(renew.staging);
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.notes.is_blocked()
    }

    pub(super) fn staging(&self) -> &[v1::Staging] {
        &self.staging
    }

    pub(super) fn usage(&self) -> &[v1::AttemptUsage] {
        &self.usage
    }

    pub(super) fn set_silent_nodes(&mut self, nodes: &[AttemptKey]) {
        if let Some(attached) = &mut self.attached {
            nodes.clone_into(&mut attached.silent_nodes);
        }
    }

    /// Whether the last renewal on the current connection has named this node as silent.
    pub(super) fn is_node_silent(&self, key: &AttemptKey) -> bool {
        self.attached
            .as_ref()
            .is_some_and(|attached| attached.silent_nodes.contains(key))
    }

    /// The notes about the worker, and the time from which it counts as silent. They decide a dispute over its name.
    pub(super) fn claim_to_name(&mut self) -> (&mut Notes, u64) {
        (&mut self.notes, self.silent_ms)
    }

    /// Proposes the leader's notes about the worker, if they differ from those in the state.
    pub(super) fn propose_notes(&mut self, context: &mut Context, view: &SessionView) {
        let state = context.state();
        if !state.has(Feature::MachineSessions) {
            return;
        }

        let capabilities = self
            .build()
            .filter(|_| !state.has(Feature::CurrentDescriptions))
            .map(|build| build.changes(state, view.id))
            .unwrap_or_default();
        let notes_gpu_faults = state.has(Feature::GpuFaults);
        let notes_faults = state.has(Feature::WorkerHealth);
        let news = self.notes.news(
            view,
            capabilities,
            notes_gpu_faults,
            notes_faults,
            context.now_ms(),
        );
        if let Some(note) = news {
            context.propose_urgent(Command::NoteWorker(note), Waiter::Nobody);
        }
    }

    /// Has a worker resume again if the rules have risen to record its description. An upgrade may restart it before that.
    pub(super) fn ask_for_description(&self, context: &mut Context) {
        if let Some(attached) = &self.attached
            && attached.build.is_unrecorded
            && context.state().has(Feature::CurrentDescriptions)
        {
            context.finish(attached.call, Err(refusal::leader_changed()));
        }
    }

    /// Proposes the end of a session that has expired, or the note that it has fallen silent.
    pub(super) fn check_deadlines(&mut self, context: &mut Context, view: &SessionView) {
        let session = view.id;
        let now_ms = context.now_ms();

        if now_ms >= self.expires_ms || is_silent_too_long(context, view) {
            self.expiring = true;
            let reason = "the worker was not heard of in time".to_owned();
            let expire = Command::ExpireSession(ExpireSession { session, reason });
            return context.propose_urgent(expire, Waiter::Expiry(session));
        }

        let is_silence_noted = view.silent_since_ms.is_some() || self.noting;
        if now_ms >= self.silent_ms && !is_silence_noted {
            self.noting = true;
            let note = NoteSilence {
                session,
                silent: true,
            };
            context.propose_urgent(Command::NoteSilence(note), Waiter::Nobody);
        }
    }

    /// Whether the session's end is proposed.
    pub(super) fn is_expiring(&self) -> bool {
        self.expiring
    }

    pub(super) fn expiry_lost(&mut self) {
        self.expiring = false;
    }

    /// Proposes to drain a worker whose machine is taken back, unless that is proposed already.
    pub(super) fn propose_reclaim(&mut self, context: &mut Context, view: SessionView) {
        if self.reclaiming {
            return;
        }
        self.reclaiming = true;

        let session = view.id;
        let drain = DrainWorker {
            request: None,
            worker: view.worker,
            reason: RECLAIM_REASON.to_owned(),
            session,
        };
        context.propose_urgent(Command::DrainWorker(drain), Waiter::Reclaim(session));
    }

    pub(super) fn reclaim_lost(&mut self) {
        self.reclaiming = false;
    }
}

pub(super) fn clear_silence(session: u64) -> Command {
    Command::NoteSilence(NoteSilence {
        session,
        silent: false,
    })
}

/// Whether a session that is noted as silent has used up the rest of its timeout. It has had no renewal since the note,
/// so this is measured in log time, which keeps running across changes of leader.
fn is_silent_too_long(context: &Context, view: &SessionView) -> bool {
    let Some(silent_since_ms) = view.silent_since_ms else {
        return false;
    };

    let settings = context.settings();
    let grace_ms = settings
        .session_expiry_ms
        .saturating_sub(settings.silent_after_ms);
    context.log_ms() >= silent_since_ms + grace_ms
}
