//! The leader's view of workers' sessions: their connections, renewals and expiry.
//!
//! A renewal is answered only after a round of leadership that began after it arrived, from a state in which the
//! session lives, and not while its end is proposed. A session that is noted as silent is answered only after the
//! entry that clears the note. So nobody here ever promises time that another leader has already taken back.

mod machines;
mod notes;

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
use scheduler::{Feature, Outcome, Rejection, SessionView, State};

use self::{machines::sentence, notes::Notes};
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
    renewals: Vec<(CallId, u64, u64)>,
    last_round_ms: u64,
    last_check_ms: u64,
    /// The sessions that are connected and renewed within two periods in this term: no others get grants.
    heard: BTreeSet<u64>,
    /// A session came to `heard` since the last plan: there may be something to grant.
    newly_heard: bool,
    caches: Caches,
}

#[derive(Debug, Default)]
struct Liveness {
    /// The local time at which the session expires unless it is renewed.
    expires_ms: u64,
    /// The time of the session's last renewal in this term, if any.
    renewed_ms: Option<u64>,
    silent_ms: u64,
    expiring: bool,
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
}

#[derive(Debug)]
struct Attached {
    call: CallId,
    connection: u64,
    sent: SentSpecs,
    build: Build,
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
}

impl Build {
    /// Longer texts are cut off.
    const MAX_CHARS: usize = 64;

    fn of(open: &v1::OpenSession) -> Self {
        let [version, commit] =
            [&open.version, &open.commit].map(|text| text.chars().take(Self::MAX_CHARS).collect());
        let [has_archives, has_results] = [proto::archives::LABEL, proto::results::LABEL]
            .map(|label| open.labels.contains_key(label));
        Self {
            version,
            commit,
            has_archives,
            has_results,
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
    New {
        worker: String,
        /// The grant in the worker's certificate; `None` for a hand-signed certificate.
        grant: Option<Box<Grant>>,
    },
    /// A session is being opened or taken up.
    Opening {
        worker: String,
        grant: Option<Box<Grant>>,
        resume: Option<v1::open_session::Resume>,
        machine: Option<v1::Machine>,
        build: Build,
    },
    Attached {
        session: u64,
    },
}

impl Sessions {
    /// Every session of the state gets the time a new leader grants, from now.
    pub(crate) fn of_new_leader(state: &State, now_ms: u64, settings: &Settings) -> Self {
        let expires_ms = now_ms + settings.failover_expiry_ms;
        let silent_ms = now_ms + settings.silent_after_ms;
        let liveness = |session: &SessionView| {
            Liveness::new(expires_ms, silent_ms, Notes::noted(session, now_ms))
        };
        let liveness = state
            .sessions()
            .map(|session| (session.id, liveness(&session)))
            .collect();
        Self {
            liveness,
            ..Self::default()
        }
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
        let since_ms =
            now_ms.saturating_sub(2 * settings.renew_interval_ms + limits::RENEWAL_ROUND_MS);
        let liveness = &self.liveness;
        self.heard.retain(|session| {
            liveness
                .get(session)
                .and_then(|liveness| liveness.renewed_ms)
                .is_some_and(|renewed| renewed >= since_ms)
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

    pub(crate) fn detach(&mut self, call: CallId) {
        self.certificates.remove(&call);
        if let Some(Stream::Attached { session }) = self.streams.remove(&call)
            && let Some(liveness) = self.liveness.get_mut(&session)
            && liveness
                .attached
                .take_if(|attached| attached.call == call)
                .is_some()
        {
            self.heard.remove(&session);
        }
    }

    fn renewed(&mut self, session: u64, now_ms: u64, settings: &Settings) {
        let Some(liveness) = self.liveness.get_mut(&session) else {
            return;
        };
        liveness.renewed_ms = Some(now_ms);
        liveness.expires_ms = now_ms + settings.session_expiry_ms;
        liveness.silent_ms = now_ms + settings.silent_after_ms;
        liveness.noting = false;
        let fit = !liveness.notes.full_disk();
        self.newly_heard |= liveness.attached.is_some() && fit && self.heard.insert(session);
    }

    /// A worker's stream has begun; its first message says what it wants.
    pub(crate) fn connected(
        &mut self,
        CallOrigin { call, caller, .. }: CallOrigin,
        certificate_expire_s: i64,
    ) {
        let shown = CertificateDetails {
            expires_s: certificate_expire_s,
            is_renewed: caller.grant.is_some(),
        };
        self.certificates.insert(call, shown);
        self.streams.insert(
            call,
            Stream::New {
                worker: caller.name,
                grant: caller.grant.map(Box::new),
            },
        );
    }

    /// A worker's stream has sent a message that isn't for another part of the core.
    pub(crate) fn message(
        &mut self,
        context: &mut Context,
        call: CallId,
        message: Option<FromWorker>,
    ) {
        let Some(stream) = self.streams.get(&call) else {
            return;
        };
        match (stream, message) {
            (Stream::New { worker, grant }, Some(FromWorker::Open(mut open))) => {
                let worker = worker.clone();
                let grant = grant.clone();
                if context.settings().folders.limit() && !open.knows_folders {
                    let message = "this grid limits the folders of jobs, which this worker's release would ignore";
                    return context
                        .finish(call, Err(invalid("version", message, "upgrade the worker")));
                }
                if let Some(grant) = &grant {
                    certified::impose(grant, &mut open);
                }
                self.open_stream(context, call, worker, grant, open);
            }
            (Stream::Attached { session }, Some(FromWorker::Renew(renew))) => {
                let session = *session;
                self.renewals.push((call, session, renew.nonce));
                if let Some(liveness) = self.liveness.get_mut(&session) {
                    liveness.notes.says_of_its_disks(renew.full_disk);
                    // A worker with a full disk gets no more grants, even under a rules version without such notes.
                    if liveness.notes.full_disk() {
                        self.heard.remove(&session);
                    }
                    liveness.staging = staging::heard(renew.staging);
                    liveness.usage = renew
                        .usage
                        .iter()
                        .take(proto::limits::USAGE_REPORTS)
                        .copied()
                        .collect();
                    self.caches.set(session, &renew.cached_inputs);
                }
            }
            (Stream::Attached { session }, Some(FromWorker::Report(report))) => {
                reports::propose(context, call, *session, report);
            }
            (&Stream::Attached { session }, Some(FromWorker::SpotNotice(_))) => {
                self.reclaimed(context, session)
            }
            // Messages before the session is attached are an older connection's, and void. Log data, wants for input
            // and answers of commands go to other parts of the core.
            (Stream::Opening { .. }, _)
            | (
                Stream::Attached { .. },
                Some(FromWorker::LogData(_) | FromWorker::WantInput(_) | FromWorker::Exec(_)),
            ) => {}
            (Stream::New { .. }, _) => {
                let message = "the first message of a worker's stream must be `open`";
                context.finish(
                    call,
                    Err(invalid("message", message, "send OpenSession first")),
                );
            }
            (Stream::Attached { .. }, Some(FromWorker::Open(_)) | None) => {
                let message = "this stream is open already";
                context.finish(
                    call,
                    Err(invalid(
                        "message",
                        message,
                        "send renewals, reports and log data",
                    )),
                );
            }
        }
    }

    fn open_stream(
        &mut self,
        context: &mut Context,
        call: CallId,
        worker: String,
        grant: Option<Box<Grant>>,
        open: v1::OpenSession,
    ) {
        let resume = open.resume.clone();
        let machine = open.machine.clone();
        let build = Build::of(&open);
        match &resume {
            None => {
                let Some(capacity) = open.capacity.filter(|capacity| capacity.cpu_milli > 0) else {
                    let refused = invalid(
                        "capacity.cpu_milli",
                        "a worker needs at least 0.001 cpus",
                        "set `cpus`",
                    );
                    return context.finish(call, Err(refused));
                };
                let command = OpenSession {
                    worker: worker.clone(),
                    pool: open.pool,
                    labels: open.labels,
                    capacity: Some(capacity),
                    version: open.version,
                    machine: open
                        .machine
                        .filter(|_| context.state().has(Feature::MachineSessions)),
                    certified: certified::record(context.state(), grant.as_deref()),
                };
                let holder = context
                    .state()
                    .session_of(&worker)
                    .and_then(|(session, _)| self.liveness.get_mut(&session));
                let known = holder.map(|liveness| (&mut liveness.notes, liveness.silent_ms));
                if let Some(taken) = machines::name_is_taken(context, &command, known) {
                    return machines::ask_to_wait(context, call, taken);
                }
                context.propose_urgent(Command::OpenSession(command), Waiter::OpenSession(call));
            }
            Some(resume)
                if machines::is_elsewhere(
                    context,
                    &worker,
                    resume.session,
                    open.machine.as_ref(),
                ) =>
            {
                return self.end_stream(context, call, "the session belongs to another machine");
            }
            // The entry below would clear the silence of a session that isn't the caller's.
            Some(resume)
                if is_foreign(context.state(), resume.session, &worker, grant.as_deref()) =>
            {
                return self.end_stream(context, call, FOREIGN_REASON);
            }
            Some(resume) => {
                // The entry is a barrier: when it is applied, everything that an older connection reported is decided.
                let clear = NoteSilence {
                    session: resume.session,
                    silent: false,
                };
                context.propose_urgent(Command::NoteSilence(clear), Waiter::Resume(call));
            }
        }
        self.streams.insert(
            call,
            Stream::Opening {
                worker,
                grant,
                resume,
                machine,
                build,
            },
        );
    }

    /// The session that a stream asked for is in the state.
    pub(crate) fn opened(
        &mut self,
        context: &mut Context,
        call: CallId,
        outcome: Result<Outcome, Rejection>,
    ) {
        match outcome {
            Ok(Outcome::Session(session)) => self.attach(context, call, session, 1, &[]),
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
            grant,
            resume: Some(resume),
            ..
        }) = self.streams.get(&call)
        else {
            return None;
        };
        let resume = resume.clone();
        // The session may have been opened after this stream asked for it.
        let lives = context.state().session(resume.session).is_some()
            && !is_foreign(context.state(), resume.session, worker, grant.as_deref());
        let newest = self
            .liveness
            .get(&resume.session)
            .and_then(|liveness| liveness.attached.as_ref())
            .is_none_or(|attached| attached.connection < resume.connection);
        if !lives {
            self.end_stream(context, call, "the session is over");
            None
        } else if !newest {
            self.end_stream_as_old(context, call);
            None
        } else {
            let mine = |key: &&AttemptKey| !context.state().holds(resume.session, key);
            let unknown: Vec<AttemptKey> = resume
                .held
                .iter()
                .chain(&resume.publishing)
                .filter(mine)
                .copied()
                .collect();
            self.attach(context, call, resume.session, resume.connection, &unknown);
            Some(resume)
        }
    }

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
        let (Some(view), Some(liveness)) = (
            context.state().session(session),
            self.liveness.get_mut(&session),
        ) else {
            return self.end_stream(context, call, "the session is over");
        };
        let opened = SessionOpened {
            session,
            connection,
            renew_interval_ms: context.settings().renew_interval_ms,
            lifetime_ms: context.settings().session_lifetime_ms,
            applied_sequence: view.applied_sequence,
            cluster_id: context.settings().cluster_id.clone(),
            worker: view.worker,
            grid_prefix: context.settings().grid_prefix.clone(),
            unknown: unknown.to_vec(),
            limits_folders: context.settings().folders.limit(),
            has_data_role: context.settings().folders.has_role,
        };
        let (mut build, mut release) = Default::default();
        if let Some(Stream::Opening {
            machine,
            build: own,
            ..
        }) = self.streams.insert(call, Stream::Attached { session })
        {
            (release, build) = (WorkerRelease::of(&own.version, machine.is_some()), own);
            liveness.notes.attached(machine);
        }
        let older = liveness.attached.replace(Attached {
            call,
            connection,
            sent: SentSpecs::new(release),
            build,
        });
        self.renewed(session, context.now_ms(), context.settings());
        if let Some(older) = older {
            self.end_stream_as_old(context, older.call);
        }
        self.newly_heard = true;
        context.send_worker(call, ToWorker::Opened(opened));
    }

    fn end_stream_as_old(&mut self, context: &mut Context, call: CallId) {
        let refused = refusal::refusal(
            refusal::Code::FailedPrecondition,
            ErrorReason::OldConnection,
            "a newer connection took over",
            "",
        );
        context.finish(call, Err(refused));
    }

    fn end_stream(&mut self, context: &mut Context, call: CallId, reason: &str) {
        context.send_worker(
            call,
            ToWorker::Ended(SessionEnded {
                reason: reason.to_owned(),
                wait_ms: 0,
            }),
        );
        context.finish(call, Ok(()));
    }

    /// An entry ended a session.
    pub(crate) fn ended(&mut self, context: &mut Context, session: u64, reason: &str) {
        let liveness = self.liveness.remove(&session);
        self.caches.set(session, &[]);
        self.heard.remove(&session);
        if let Some(attached) = liveness.and_then(|liveness| liveness.attached) {
            self.end_stream(context, attached.call, reason);
        }
    }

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
            return self.end_stream(context, call, "the session is over");
        };
        if self
            .liveness
            .get(&session)
            .is_none_or(|liveness| liveness.expiring)
        {
            return;
        }
        if view.silent_since_ms.is_some() {
            let clear = NoteSilence {
                session,
                silent: false,
            };
            context.propose_urgent(
                Command::NoteSilence(clear),
                Waiter::Renewal {
                    call,
                    session,
                    nonce,
                },
            );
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
        let now_ms = context.now_ms();
        let log_ms = context.log_ms();
        self.begin_renewal_round(context);
        let checks = (CHECKED_SESSIONS / self.liveness.len().max(1) as u64)
            .clamp(*CHECKS.start(), *CHECKS.end());
        if now_ms
            < self.last_check_ms
                + limits::RENEWAL_ROUND_MS.max(context.settings().renew_interval_ms / checks)
        {
            return;
        }
        self.last_check_ms = now_ms;
        self.forget_unheard(now_ms, context.settings());
        // A session noted as silent has had no renewal since, so its timeout keeps running across leader changes.
        let grace_ms = context
            .settings()
            .session_expiry_ms
            .saturating_sub(context.settings().silent_after_ms);
        let notes = context.state().has(Feature::MachineSessions);
        for (session, liveness) in &mut self.liveness {
            let Some(view) = context
                .state()
                .session(*session)
                .filter(|_| !liveness.expiring)
            else {
                continue;
            };
            let build = |feature| {
                Some(
                    &liveness
                        .attached
                        .as_ref()
                        .filter(|_| context.state().has(feature))?
                        .build,
                )
            };
            let archives = build(Feature::ArchivesLabel).map(|build| build.has_archives);
            let results = build(Feature::ResultsLabel).map(|build| build.has_results);
            if notes && let Some(note) = liveness.notes.news(&view, [archives, results], now_ms) {
                context.propose_urgent(Command::NoteWorker(note), Waiter::Nobody);
            }
            let noted_too_long = view
                .silent_since_ms
                .is_some_and(|since| log_ms >= since + grace_ms);
            if now_ms >= liveness.expires_ms || noted_too_long {
                liveness.expiring = true;
                let reason = "the worker was not heard of in time".to_owned();
                let expire = Command::ExpireSession(ExpireSession {
                    session: *session,
                    reason,
                });
                context.propose_urgent(expire, Waiter::Expiry(*session));
            } else if now_ms >= liveness.silent_ms
                && view.silent_since_ms.is_none()
                && !liveness.noting
            {
                liveness.noting = true;
                let note = Command::NoteSilence(NoteSilence {
                    session: *session,
                    silent: true,
                });
                context.propose_urgent(note, Waiter::Nobody);
            }
        }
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
        let (Some(view), Some(liveness)) = (
            context.state().session(session),
            self.liveness.get_mut(&session),
        ) else {
            return;
        };
        if !std::mem::replace(&mut liveness.reclaiming, true) {
            let reason = RECLAIM_REASON.to_owned();
            let drain = DrainWorker {
                request: None,
                worker: view.worker,
                reason,
                session,
            };
            context.propose_urgent(Command::DrainWorker(drain), Waiter::Reclaim(session));
        }
    }

    /// The entry that was to drain a session will never be applied: the next repeat proposes it again.
    pub(crate) fn reclaim_lost(&mut self, session: u64) {
        if let Some(liveness) = self.liveness.get_mut(&session) {
            liveness.reclaiming = false;
        }
    }

    fn begin_renewal_round(&mut self, context: &mut Context) {
        let due = context.now_ms() >= self.last_round_ms + limits::RENEWAL_ROUND_MS;
        if due && !self.renewals.is_empty() {
            self.last_round_ms = context.now_ms();
            for (call, session, nonce) in std::mem::take(&mut self.renewals) {
                context.read(Reader::Renewal {
                    call,
                    session,
                    nonce,
                });
            }
        }
    }
}

/// Whether a session lives, and is not for the worker of this name and grant.
fn is_foreign(state: &State, session: u64, worker: &str, grant: Option<&Grant>) -> bool {
    state
        .session(session)
        .is_some_and(|view| view.worker != worker || !certified::covers(state, grant, session))
}
