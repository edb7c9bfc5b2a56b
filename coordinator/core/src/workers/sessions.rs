//! The leader's view of workers' sessions: their connections, renewals and expiry.
//!
//! A renewal is answered only after a round of leadership that began after it arrived, from a state in which the
//! session lives, and not while its end is proposed. A session that is noted as silent is answered only after the
//! entry that clears the note. So nobody here ever promises time that another leader has already taken back.

mod departures;
mod machines;
mod notes;
mod stalls;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use proto::{
    ErrorReason, Timestamp,
    internal::{DrainWorker, ExpireSession, Grant, NoteSilence, OpenSession, command::Command},
    legacy::WorkerRelease,
    v1::{
        self, AttemptKey, Renewed, SessionEnded, SessionOpened,
        coordinator_message::Message as ToWorker, worker_message::Message as FromWorker,
    },
};
use scheduler::{AbsentWorker, Feature, Outcome, Rejection, SessionView, State};

use self::{departures::Departures, machines::sentence, notes::Notes};
use crate::{
    auth::certified,
    calls::CallOrigin,
    core::context::Context,
    jobs::staging,
    limits,
    messages::CallId,
    raft::{proposals::Waiter, reads::Reader},
    refusal::{self, invalid},
    settings::Settings,
    workers::{grants::SentSpecs, locality::Caches, reports},
};

/// All sessions are checked for their deadlines this many times in a renewal interval: less often the more there are.
const CHECKS: RangeInclusive<u64> = 3..=30;
/// The number of sessions whose deadlines are checked in a renewal interval, as far as [`CHECKS`] allows.
const CHECKED_SESSIONS: u64 = 30_000;
/// The number of the connection that opens a session. Each reconnect has a higher one.
const FIRST_CONNECTION: u64 = 1;
/// The drain reason shown for a worker whose machine is being reclaimed.
const RECLAIM_REASON: &str = "spot reclaim: its machine is being taken back";
/// The reason given to a worker that asks for a session which its certificate doesn't cover.
const FOREIGN_REASON: &str =
    "the session was opened with another name, pool, queue or labels than the certificate has";

/// The leader's unreplicated state of all sessions, which is dropped when leadership ends.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    liveness: BTreeMap<u64, Liveness>,
    /// Streams of workers, attached to a session or about to be.
    streams: BTreeMap<CallId, Stream>,
    /// The expiry of the certificate of each stream's worker, for display.
    certificates: BTreeMap<CallId, CertificateDetails>,
    /// The renewals that wait for the next read round.
    renewals: Vec<Renewal>,
    last_round_ms: u64,
    last_check_ms: u64,
    /// The sessions that are connected and renewed within two periods in this term: no others get grants.
    heard: BTreeSet<u64>,
    /// A session came to `heard` since the last plan: there may be something to grant.
    newly_heard: bool,
    caches: Caches,
    departures: Departures,
}

#[derive(Debug)]
struct Renewal {
    call: CallId,
    session: u64,
    nonce: u64,
}

/// The leader's state of one session.
#[derive(Debug, Default)]
struct Liveness {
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

impl Liveness {
    fn new(expires_ms: u64, silent_ms: u64, notes: Notes) -> Self {
        Self {
            expires_ms,
            silent_ms,
            notes,
            ..Self::default()
        }
    }

    /// Proposes the leader's notes about the worker, if they differ from those in the state.
    fn propose_notes(&mut self, context: &mut Context, view: &SessionView) {
        let state = context.state();
        if !state.has(Feature::MachineSessions) {
            return;
        }

        let mut has_archives = None;
        let mut has_results = None;
        let mut has_task_inputs = None;
        let mut has_stall = None;
        if let Some(Attached { build, .. }) = &self.attached {
            has_archives = state
                .has(Feature::ArchivesLabel)
                .then_some(build.has_archives);
            has_results = state
                .has(Feature::ResultsLabel)
                .then_some(build.has_results);
            has_task_inputs = state
                .has(Feature::TaskInputs)
                .then_some(build.has_task_inputs);
            has_stall = state.has(Feature::Stalls).then_some(build.has_stall);
        }

        let features = [has_archives, has_results, has_task_inputs, has_stall];
        let notes_gpu_faults = state.has(Feature::GpuFaults);
        if let Some(note) = self
            .notes
            .news(view, features, notes_gpu_faults, context.now_ms())
        {
            context.propose_urgent(Command::NoteWorker(note), Waiter::Nobody);
        }
    }

    /// Proposes the end of a session that has expired, or the note that it has fallen silent.
    fn check_deadlines(&mut self, context: &mut Context, view: &SessionView) {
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

/// The program that a worker runs. It belongs to the connection, because a session outlasts an upgrade.
#[derive(Debug, Clone, Default)]
pub(crate) struct Build {
    pub version: String,
    pub commit: String,
    /// Whether the program supports archives and Python environments.
    has_archives: bool,
    /// Whether the program supports the grid's place for results, revisions and forwarded ports.
    pub has_results: bool,
    /// Whether the program stages tables of rows and the local files of single tasks.
    has_task_inputs: bool,
    /// Whether the program enforces stall limits.
    has_stall: bool,
}

impl Build {
    /// Longer texts are cut off.
    const MAX_CHARS: usize = 64;

    fn of(open: &v1::OpenSession) -> Self {
        Self {
            version: open.version.chars().take(Self::MAX_CHARS).collect(),
            commit: open.commit.chars().take(Self::MAX_CHARS).collect(),
            has_archives: open.labels.contains_key(proto::archives::LABEL),
            has_results: open.labels.contains_key(proto::results::LABEL),
            has_task_inputs: open.labels.contains_key(proto::inputs::LABEL),
            has_stall: open.labels.contains_key(proto::stall::LABEL),
        }
    }
}

/// The details of a worker's certificate.
#[derive(Debug, Clone, Copy)]
struct CertificateDetails {
    /// The certificate's expiry, in seconds since the Unix epoch.
    expires_s: i64,
    /// Whether a coordinator issued the certificate, and so renews it before it expires.
    is_renewed: bool,
}

/// One stream of a worker.
#[derive(Debug)]
enum Stream {
    /// The stream is open, but its first message has not arrived.
    New(WorkerIdentity),
    /// A session is being opened or taken up.
    Opening {
        worker: WorkerIdentity,
        resume: Option<v1::open_session::Resume>,
        machine: Option<v1::Machine>,
        build: Build,
    },
    Attached {
        session: u64,
    },
}

/// A worker, as its certificate describes it.
#[derive(Debug, Clone)]
struct WorkerIdentity {
    name: String,
    /// `None` for a hand-signed certificate.
    grant: Option<Box<Grant>>,
}

impl Sessions {
    /// Every session of the state gets the time a new leader grants, from now.
    pub(crate) fn of_new_leader(state: &State, now_ms: u64, settings: &Settings) -> Self {
        let expires_ms = now_ms + settings.failover_expiry_ms;
        let silent_ms = now_ms + settings.silent_after_ms;

        let mut sessions = Self {
            departures: Departures::of_new_leader(state, now_ms),
            ..Self::default()
        };
        for view in state.sessions() {
            let liveness = Liveness::new(expires_ms, silent_ms, Notes::noted(&view, now_ms));
            sessions.liveness.insert(view.id, liveness);
        }
        sessions
    }

    /// The workers that have left lately and may come back; `None` if some of them are unknown.
    pub(crate) fn absent_workers(&self, state: &State, now_ms: u64) -> Option<Vec<AbsentWorker>> {
        self.departures.expected(state, now_ms)
    }

    /// The slow stagings that workers have reported for a job, each with its session.
    pub(crate) fn staging_of(&self, job: u64) -> impl Iterator<Item = (u64, &v1::Staging)> {
        let of_job = move |one: &&v1::Staging| one.attempt.is_some_and(|key| key.job_id == job);
        self.liveness.iter().flat_map(move |(session, liveness)| {
            liveness
                .staging
                .iter()
                .filter(of_job)
                .map(|one| (*session, one))
        })
    }

    /// The usage that workers have reported, each with its session.
    pub(crate) fn usage(&self) -> impl Iterator<Item = (u64, &v1::AttemptUsage)> {
        self.liveness
            .iter()
            .flat_map(|(session, liveness)| liveness.usage.iter().map(|one| (*session, one)))
    }

    /// The usage of an attempt, as this session has reported it.
    pub(crate) fn usage_of(&self, session: u64, key: &AttemptKey) -> Option<v1::AttemptUsage> {
        let mut reports = self.liveness.get(&session)?.usage.iter();
        reports.find(|usage| usage.attempt == Some(*key)).copied()
    }

    pub(crate) fn attached(&self) -> usize {
        self.liveness
            .values()
            .filter(|liveness| liveness.attached.is_some())
            .count()
    }

    /// Streams of workers, attached or not.
    pub(crate) fn streams(&self) -> usize {
        self.streams.len()
    }

    /// The sessions that may get grants.
    pub(crate) fn heard(&self) -> &BTreeSet<u64> {
        &self.heard
    }

    /// The large inputs that workers hold.
    pub(crate) fn caches(&self) -> &Caches {
        &self.caches
    }

    /// Whether a session has become eligible for grants since the last call.
    pub(crate) fn take_newly_eligible(&mut self) -> bool {
        std::mem::take(&mut self.newly_heard)
    }

    /// Makes sessions that have not renewed for two intervals ineligible for grants.
    fn forget_unheard(&mut self, now_ms: u64, settings: &Settings) {
        let patience_ms = 2 * settings.renew_interval_ms + limits::RENEWAL_ROUND_MS;
        let since_ms = now_ms.saturating_sub(patience_ms);

        self.heard.retain(|session| {
            let renewed_ms = self
                .liveness
                .get(session)
                .and_then(|liveness| liveness.renewed_ms);
            renewed_ms.is_some_and(|renewed_ms| renewed_ms >= since_ms)
        });
    }

    /// An entry began a session.
    pub(crate) fn began(&mut self, session: u64, now_ms: u64) {
        self.liveness
            .insert(session, Liveness::new(now_ms, now_ms, Notes::default()));
    }

    /// The stream of a session, and the specs already sent on it.
    pub(crate) fn attachment(&mut self, session: u64) -> Option<(CallId, &mut SentSpecs)> {
        let attached = self.liveness.get_mut(&session)?.attached.as_mut()?;
        Some((attached.call, &mut attached.sent))
    }

    /// The stream of a session, if it is connected.
    pub(crate) fn stream_of(&self, session: u64) -> Option<CallId> {
        self.liveness
            .get(&session)?
            .attached
            .as_ref()
            .map(|attached| attached.call)
    }

    pub(crate) fn session_of(&self, call: CallId) -> Option<u64> {
        match self.streams.get(&call) {
            Some(Stream::Attached { session }) => Some(*session),
            _ => None,
        }
    }

    /// The expiry of a connected worker's certificate, if known, and whether the certificate is renewed automatically.
    pub(crate) fn certificate(&self, session: u64) -> Option<(Timestamp, bool)> {
        let CertificateDetails {
            expires_s: seconds,
            is_renewed,
        } = *self.certificates.get(&self.stream_of(session)?)?;
        (seconds != 0).then_some((Timestamp { seconds, nanos: 0 }, is_renewed))
    }

    /// The program that a connected worker runs.
    pub(crate) fn build(&self, session: u64) -> Option<&Build> {
        self.liveness
            .get(&session)?
            .attached
            .as_ref()
            .map(|attached| &attached.build)
    }

    /// Forgets a stream that has ended. Its session lives on, but gets no grants until a stream is attached again.
    pub(crate) fn detach(&mut self, call: CallId) {
        self.certificates.remove(&call);
        let Some(Stream::Attached { session }) = self.streams.remove(&call) else {
            return;
        };
        let Some(liveness) = self.liveness.get_mut(&session) else {
            return;
        };

        // A newer stream may have taken the session over.
        let is_current = liveness
            .attached
            .as_ref()
            .is_some_and(|attached| attached.call == call);
        if is_current {
            liveness.attached = None;
            self.heard.remove(&session);
        }
    }

    /// Restarts a session's deadlines, and makes it eligible for grants if it is connected and its disks aren't full.
    fn renewed(&mut self, session: u64, now_ms: u64, settings: &Settings) {
        let Some(liveness) = self.liveness.get_mut(&session) else {
            return;
        };
        liveness.renewed_ms = Some(now_ms);
        liveness.expires_ms = now_ms + settings.session_expiry_ms;
        liveness.silent_ms = now_ms + settings.silent_after_ms;
        liveness.noting = false;

        let is_eligible = liveness.attached.is_some() && !liveness.notes.full_disk();
        if is_eligible && self.heard.insert(session) {
            self.newly_heard = true;
        }
    }

    /// A worker's stream has begun; its first message says what it wants.
    pub(crate) fn connected(&mut self, origin: CallOrigin, certificate_expire_s: i64) {
        let CallOrigin { call, caller, .. } = origin;

        let certificate = CertificateDetails {
            expires_s: certificate_expire_s,
            is_renewed: caller.grant.is_some(),
        };
        self.certificates.insert(call, certificate);

        let worker = WorkerIdentity {
            name: caller.name,
            grant: caller.grant.map(Box::new),
        };
        self.streams.insert(call, Stream::New(worker));
    }

    /// Handles a worker's message that isn't for another part of the core.
    pub(crate) fn message(
        &mut self,
        context: &mut Context,
        call: CallId,
        message: Option<FromWorker>,
    ) {
        match self.streams.get(&call) {
            Some(Stream::New(worker)) => {
                let worker = worker.clone();
                self.first_message(context, call, worker, message);
            }
            Some(&Stream::Attached { session }) => {
                self.session_message(context, call, session, message)
            }
            // Messages before the session is attached are an older connection's, and are ignored.
            Some(Stream::Opening { .. }) | None => {}
        }
    }

    /// Handles the first message of a stream, which must open a session or resume one.
    fn first_message(
        &mut self,
        context: &mut Context,
        call: CallId,
        worker: WorkerIdentity,
        message: Option<FromWorker>,
    ) {
        let Some(FromWorker::Open(mut open)) = message else {
            let problem = "the first message of a worker's stream must be `open`";
            let refused = invalid("message", problem, "send OpenSession first");
            return context.finish(call, Err(refused));
        };
        if context.settings().folders.limit() && !open.knows_folders {
            let problem =
                "this grid limits the folders of jobs, which this worker's release would ignore";
            let refused = invalid("version", problem, "upgrade the worker");
            return context.finish(call, Err(refused));
        }
        if let Some(grant) = &worker.grant {
            certified::impose(grant, &mut open);
        }

        let resume = open.resume.clone();
        let machine = open.machine.clone();
        let build = Build::of(&open);
        let is_proposed = match &resume {
            Some(resume) => {
                propose_resume(context, call, &worker, resume.session, machine.as_ref())
            }
            None => self.propose_new_session(context, call, &worker, open),
        };

        if is_proposed {
            let opening = Stream::Opening {
                worker,
                resume,
                machine,
                build,
            };
            self.streams.insert(call, opening);
        }
    }

    /// Handles a message on a stream that is attached to its session.
    fn session_message(
        &mut self,
        context: &mut Context,
        call: CallId,
        session: u64,
        message: Option<FromWorker>,
    ) {
        match message {
            Some(FromWorker::Renew(renew)) => {
                self.note_silent_nodes(context, session, &renew.silent_nodes);
                self.queue_renewal(call, session, renew);
            }
            Some(FromWorker::Report(report)) => reports::propose(context, call, session, report),
            Some(FromWorker::SpotNotice(_)) => self.reclaimed(context, session),
            // These go to other parts of the core.
            Some(FromWorker::LogData(_) | FromWorker::WantInput(_) | FromWorker::Exec(_)) => {}
            Some(FromWorker::Open(_)) | None => {
                let hint = "send renewals, reports and log data";
                let refused = invalid("message", "this stream is open already", hint);
                context.finish(call, Err(refused));
            }
        }
    }

    /// Queues a renewal for the next read round, and records what it says about the worker.
    fn queue_renewal(&mut self, call: CallId, session: u64, renew: v1::Renew) {
        let nonce = renew.nonce;
        self.renewals.push(Renewal {
            call,
            session,
            nonce,
        });
        let Some(liveness) = self.liveness.get_mut(&session) else {
            return;
        };

        liveness.notes.set_gpu_fault(renew.gpu_fault);
        liveness.notes.says_of_its_disks(renew.full_disk);
        // A worker with a full disk gets no more grants, even under a rules version without such notes.
        if liveness.notes.full_disk() {
            self.heard.remove(&session);
        }

        let usage = renew.usage.iter().take(proto::limits::USAGE_REPORTS);
        liveness.usage = usage.copied().collect();
        liveness.staging = staging::heard(renew.staging);
        self.caches.set(session, &renew.cached_inputs);
    }

    /// Proposes a new session for a worker. Returns false if the worker can't have one; then its stream was ended.
    fn propose_new_session(
        &mut self,
        context: &mut Context,
        call: CallId,
        worker: &WorkerIdentity,
        open: v1::OpenSession,
    ) -> bool {
        let Some(capacity) = open.capacity.filter(|capacity| capacity.cpu_milli > 0) else {
            let problem = "a worker needs at least 0.001 cpus";
            let refused = invalid("capacity.cpu_milli", problem, "set `cpus`");
            context.finish(call, Err(refused));
            return false;
        };

        let state = context.state();
        let gpu_fault = if state.has(Feature::GpuFaults) {
            notes::bounded(open.gpu_fault)
        } else {
            String::new()
        };
        let command = OpenSession {
            worker: worker.name.clone(),
            pool: open.pool,
            labels: open.labels,
            capacity: Some(capacity),
            version: open.version,
            machine: hide_machine_from_old_rules(state, open.machine),
            certified: certified::record(state, worker.grant.as_deref()),
            gpu_fault,
        };

        // Another machine may have a session under the same name.
        let holder = state
            .session_of(&worker.name)
            .and_then(|(session, _)| self.liveness.get_mut(&session))
            .map(|liveness| (&mut liveness.notes, liveness.silent_ms));
        if let Some(reason) = machines::name_is_taken(context, &command, holder) {
            machines::ask_to_wait(context, call, reason);
            return false;
        }

        context.propose_urgent(Command::OpenSession(command), Waiter::OpenSession(call));
        true
    }

    /// The session that a stream asked for is in the state.
    pub(crate) fn opened(
        &mut self,
        context: &mut Context,
        call: CallId,
        outcome: Result<Outcome, Rejection>,
    ) {
        match outcome {
            Ok(Outcome::Session(session)) => {
                self.attach(context, call, session, FIRST_CONNECTION, &[])
            }
            Ok(_) => context.finish(call, Err(refusal::leader_changed())),
            // Two machines asked for the name at once, and the other one has it.
            Err(rejection) if rejection.reason == ErrorReason::NameTaken => {
                machines::ask_to_wait(context, call, sentence(&rejection))
            }
            Err(rejection) => context.finish(call, Err(rejection.into())),
        }
    }

    /// Attaches a resuming worker once all earlier entries are applied, unless its session is over or has a newer
    /// connection. Returns the worker's list of what it holds.
    pub(crate) fn resumed(
        &mut self,
        context: &mut Context,
        call: CallId,
    ) -> Option<v1::open_session::Resume> {
        let Some(Stream::Opening {
            worker,
            resume: Some(resume),
            ..
        }) = self.streams.get(&call)
        else {
            return None;
        };
        let resume = resume.clone();
        let state = context.state();

        // The owner is checked again, because the session may have been opened after this stream asked for it.
        if state.session(resume.session).is_none() || is_foreign(state, resume.session, worker) {
            end_stream(context, call, "the session is over");
            return None;
        }
        if !self.is_newest_connection(resume.session, resume.connection) {
            end_replaced_stream(context, call);
            return None;
        }

        let claimed = resume.held.iter().chain(&resume.publishing);
        let unknown: Vec<AttemptKey> = claimed
            .filter(|key| !state.holds(resume.session, key))
            .copied()
            .collect();
        self.attach(context, call, resume.session, resume.connection, &unknown);
        Some(resume)
    }

    /// Whether this connection is newer than the one that the session has now, if it has one.
    fn is_newest_connection(&self, session: u64, connection: u64) -> bool {
        let attached = self
            .liveness
            .get(&session)
            .and_then(|liveness| liveness.attached.as_ref());
        attached.is_none_or(|attached| attached.connection < connection)
    }

    /// Makes a stream the connection of its session, ends the one before it, and tells the worker that the session is
    /// open. `unknown` lists the attempts that the worker claims and the session doesn't hold.
    fn attach(
        &mut self,
        context: &mut Context,
        call: CallId,
        session: u64,
        connection: u64,
        unknown: &[AttemptKey],
    ) {
        if !context.calls().contains(call) {
            return;
        }
        let Some(view) = context.state().session(session) else {
            return end_stream(context, call, "the session is over");
        };
        let Some(liveness) = self.liveness.get_mut(&session) else {
            return end_stream(context, call, "the session is over");
        };

        let mut attached = Attached {
            call,
            connection,
            sent: SentSpecs::default(),
            build: Build::default(),
            silent_nodes: Vec::new(),
        };
        let opening = self.streams.insert(call, Stream::Attached { session });
        if let Some(Stream::Opening { machine, build, .. }) = opening {
            let release = WorkerRelease::of(&build.version, machine.is_some());
            attached.sent = SentSpecs::new(release);
            attached.build = build;
            liveness.notes.attached(machine);
        }
        let replaced = liveness.attached.replace(attached);

        self.renewed(session, context.now_ms(), context.settings());
        self.newly_heard = true;
        if let Some(replaced) = replaced {
            end_replaced_stream(context, replaced.call);
        }

        let opened = session_opened(context.settings(), view, connection, unknown);
        context.send_worker(call, ToWorker::Opened(opened));
    }

    /// An entry ended a session.
    pub(crate) fn ended(&mut self, context: &mut Context, session: u64, reason: &str) {
        let liveness = self.liveness.remove(&session);
        self.caches.set(session, &[]);
        self.heard.remove(&session);
        if let Some(attached) = liveness.and_then(|liveness| liveness.attached) {
            end_stream(context, attached.call, reason);
        }
    }

    /// Answers a renewal whose read round has confirmed leadership, unless the session's end is proposed. A silent
    /// session is answered later, by [`Self::silence_cleared`].
    pub(crate) fn answer_renewal(
        &mut self,
        context: &mut Context,
        call: CallId,
        session: u64,
        nonce: u64,
    ) {
        if self.session_of(call) != Some(session) {
            return;
        }
        let Some(view) = context.state().session(session) else {
            return end_stream(context, call, "the session is over");
        };
        let Some(liveness) = self.liveness.get(&session) else {
            return;
        };
        if liveness.expiring {
            return;
        }

        if view.silent_since_ms.is_some() {
            let waiter = Waiter::Renewal {
                call,
                session,
                nonce,
            };
            context.propose_urgent(clear_silence(session), waiter);
        } else {
            self.renew(context, call, session, nonce);
        }
    }

    /// The note of a session's silence is cleared, so that its renewal may be answered.
    pub(crate) fn silence_cleared(
        &mut self,
        context: &mut Context,
        call: CallId,
        session: u64,
        nonce: u64,
    ) {
        if self.session_of(call) == Some(session) && context.state().session(session).is_some() {
            self.renew(context, call, session, nonce);
        }
    }

    fn renew(&mut self, context: &mut Context, call: CallId, session: u64, nonce: u64) {
        self.renewed(session, context.now_ms(), context.settings());
        context.send_worker(call, ToWorker::Renewed(Renewed { nonce }));
    }

    /// Proposes the due notes of silence and ends of sessions, and adds renewals to the next read round.
    pub(crate) fn tick(&mut self, context: &mut Context) {
        self.begin_renewal_round(context);

        let now_ms = context.now_ms();
        if now_ms < self.last_check_ms + self.check_interval_ms(context.settings()) {
            return;
        }
        self.last_check_ms = now_ms;
        self.forget_unheard(now_ms, context.settings());

        for (session, liveness) in &mut self.liveness {
            if liveness.expiring {
                continue;
            }
            let Some(view) = context.state().session(*session) else {
                continue;
            };

            liveness.propose_notes(context, &view);
            liveness.check_deadlines(context, &view);
            if liveness.expiring {
                self.departures.note(context.state(), *session, now_ms);
            }
        }
    }

    /// The time between two checks of all sessions' deadlines. It grows with the number of sessions.
    fn check_interval_ms(&self, settings: &Settings) -> u64 {
        let sessions = self.liveness.len().max(1) as u64;
        let checks = (CHECKED_SESSIONS / sessions).clamp(*CHECKS.start(), *CHECKS.end());
        limits::RENEWAL_ROUND_MS.max(settings.renew_interval_ms / checks)
    }

    /// Handles a dropped expiry proposal: the session may still renew, or a later proposal ends it.
    pub(crate) fn expiry_lost(&mut self, session: u64) {
        if let Some(liveness) = self.liveness.get_mut(&session) {
            liveness.expiring = false;
        }
    }

    /// Drains a worker that reports the reclaim of its machine. The worker repeats the report, so a leader only needs
    /// to remember that it has proposed the drain.
    fn reclaimed(&mut self, context: &mut Context, session: u64) {
        let Some(view) = context.state().session(session) else {
            return;
        };
        let Some(liveness) = self.liveness.get_mut(&session) else {
            return;
        };
        if liveness.reclaiming {
            return;
        }

        liveness.reclaiming = true;
        let drain = DrainWorker {
            request: None,
            worker: view.worker,
            reason: RECLAIM_REASON.to_owned(),
            session,
        };
        context.propose_urgent(Command::DrainWorker(drain), Waiter::Reclaim(session));
    }

    /// The entry that was to drain a session will never be applied: the next repeat proposes it again.
    pub(crate) fn reclaim_lost(&mut self, session: u64) {
        if let Some(liveness) = self.liveness.get_mut(&session) {
            liveness.reclaiming = false;
        }
    }

    /// Adds the waiting renewals to the next read round, at most once in [`limits::RENEWAL_ROUND_MS`].
    fn begin_renewal_round(&mut self, context: &mut Context) {
        let is_due = context.now_ms() >= self.last_round_ms + limits::RENEWAL_ROUND_MS;
        if !is_due || self.renewals.is_empty() {
            return;
        }

        self.last_round_ms = context.now_ms();
        for renewal in std::mem::take(&mut self.renewals) {
            context.read(Reader::Renewal {
                call: renewal.call,
                session: renewal.session,
                nonce: renewal.nonce,
            });
        }
    }
}

/// Proposes the entry after which a worker may resume its session. Returns false if the session isn't this worker's;
/// then its stream was ended.
fn propose_resume(
    context: &mut Context,
    call: CallId,
    worker: &WorkerIdentity,
    session: u64,
    machine: Option<&v1::Machine>,
) -> bool {
    if machines::is_elsewhere(context, &worker.name, session, machine) {
        end_stream(context, call, "the session belongs to another machine");
        return false;
    }
    // The entry below would clear the silence of a session that isn't the caller's.
    if is_foreign(context.state(), session, worker) {
        end_stream(context, call, FOREIGN_REASON);
        return false;
    }

    // The entry is a barrier: when it is applied, everything that an older connection reported is decided.
    context.propose_urgent(clear_silence(session), Waiter::Resume(call));
    true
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

fn clear_silence(session: u64) -> Command {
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

fn session_opened(
    settings: &Settings,
    view: SessionView,
    connection: u64,
    unknown: &[AttemptKey],
) -> SessionOpened {
    SessionOpened {
        session: view.id,
        connection,
        renew_interval_ms: settings.renew_interval_ms,
        lifetime_ms: settings.session_lifetime_ms,
        applied_sequence: view.applied_sequence,
        cluster_id: settings.cluster_id.clone(),
        worker: view.worker,
        grid_prefix: settings.grid_prefix.clone(),
        unknown: unknown.to_vec(),
        limits_folders: settings.folders.limit(),
        has_data_role: settings.folders.has_role,
    }
}

/// Tells a worker why it has no session, and ends its stream.
fn end_stream(context: &mut Context, call: CallId, reason: &str) {
    let ended = SessionEnded {
        reason: reason.to_owned(),
        wait_ms: 0,
    };
    context.send_worker(call, ToWorker::Ended(ended));
    context.finish(call, Ok(()));
}

/// Ends a stream whose session lives on with a newer connection.
fn end_replaced_stream(context: &mut Context, call: CallId) {
    let refused = refusal::refusal(
        refusal::Code::FailedPrecondition,
        ErrorReason::OldConnection,
        "a newer connection took over",
        "",
    );
    context.finish(call, Err(refused));
}
