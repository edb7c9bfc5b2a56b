//! The thread that owns the core: steps all waiting inputs, flushes once, and carries out the effects.

use std::{
    convert::Infallible,
    ops::ControlFlow,
    sync::{Arc, RwLock, mpsc::SyncSender},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use coordinator_core::{Audited, CallId, Core, Effect, FleetOrder, Input};
use proto::{internal::MemberReport, v1::MemberStatus};
use replication::{Input as ReplicaInput, Proposal};
use scheduler::Revocations;
use tokio::sync::{mpsc::UnboundedSender, oneshot, watch};
use tracing::{error, info, warn};

use super::{calendar, digests, history::History, pauses::Pauses, queue, replica, snapshots};
use crate::{
    api::calls::Delivery,
    clock,
    cluster::active_lease::ActiveLease,
    exit::{Ending, Exit},
    insights::Insights,
    panics,
    telemetry::{metrics::Metrics, outbox::Destination},
    threads::{
        activity::CoreActivity,
        inbox::{Inbox, Message},
    },
};

/// The longest interval between two ticks of the core.
const TICK: Duration = Duration::from_millis(50);
/// Under load, the pause between reads of the clients' lane: this long per waiting call, up to a maximum. It batches
/// calls, since each proposal or read round wakes threads on all three members, which costs far more than the calls
/// themselves. Messages of consensus and workers are not delayed.
const BATCH_DELAY_PER_CALL: Duration = Duration::from_micros(60);
const MAX_BATCH_DELAY: Duration = Duration::from_micros(2_500);
/// The number of waiting calls from which clients are paced. A lone caller is never delayed.
const LOAD: usize = 8;
/// The load estimate decays by one part in this many each round. The current count alone would mislead, as it drops to
/// zero whenever a batch is answered.
const LOAD_DECAY_DIVISOR: usize = 8;

/// The values that other threads can read without a call to the core.
pub struct Published {
    /// Counts, as of the last round.
    pub figures: RwLock<coordinator_core::Metrics>,
    /// Highest applied index.
    pub applied: watch::Sender<u64>,
    /// The current revocations.
    pub revoked: Arc<watch::Sender<Revocations>>,
}

/// The core thread's dependencies.
pub struct Parts {
    /// The core itself.
    pub core: Core,
    /// The core thread's inbox.
    pub inbox: Arc<Inbox>,
    /// The core's current work and open calls, shared with other threads.
    pub duty: Arc<CoreActivity>,
    /// A sender that never sends. It is dropped with the thread, which ends the watchdog.
    #[allow(dead_code)]
    pub lives: std::sync::mpsc::Sender<Infallible>,
    /// The replica thread.
    pub replica: queue::Sender<replica::Message>,
    /// The snapshot thread.
    pub snapshots: std::sync::mpsc::Sender<snapshots::Message>,
    /// The digest thread.
    pub digests: std::sync::mpsc::Sender<digests::Message>,
    /// The thread that computes aggregates.
    pub insights: Insights,
    /// The calendar thread.
    pub calendar: std::sync::mpsc::Sender<calendar::Message>,
    /// The audit thread.
    pub audit: SyncSender<Vec<Audited>>,
    /// The task that starts and stops machines.
    pub fleet: UnboundedSender<Vec<FleetOrder>>,
    /// The threads of the history.
    pub history: History,
    /// The newest status report for the other members.
    pub reports: watch::Sender<MemberReport>,
    /// The handle that ends the process.
    pub ending: Ending,
    /// The values that the core publishes to other threads.
    pub published: Arc<Published>,
    /// The lease that allows users' writes.
    pub lease: Arc<ActiveLease>,
    /// The metrics that record pauses of apply.
    pub metrics: Arc<Metrics>,
}

/// Starts the thread. It ends when its inbox is closed.
pub fn start(mut parts: Parts) -> std::io::Result<JoinHandle<()>> {
    let duty = Arc::clone(&parts.duty);
    parts.core.observe(move |work| duty.board.note(work));

    super::spawn("core", move || {
        parts.duty.board.enter();
        let mut thread = Thread {
            parts,
            status_requests: Vec::new(),
            gone: Vec::new(),
            load: 0,
            pauses: Pauses::default(),
            logged_clock: ClockStatus::default(),
        };

        // The thread's channels stay open until the exit status is set, or another thread could set its own first.
        if let Err(panic) = panics::catch(|| thread.run()) {
            error!(
                "{panic}. Start this coordinator again. If this stops all coordinators, or one leader after the other, \
                 set `{}` on all of them and restart them; see \"When a bug stops every coordinator\" in the manual",
                panics::setting(&panic)
            );
            thread.parts.ending.end(Exit::Panicked);
        }
    })
}

struct Thread {
    parts: Parts,
    status_requests: Vec<StatusRequest>,
    /// Calls whose callers turned out to be gone while they were answered.
    gone: Vec<CallId>,
    /// The most calls that waited for an answer of late.
    load: usize,
    /// The measurement of pauses of apply during a snapshot.
    pauses: Pauses,
    /// The wall clock's status as last logged.
    logged_clock: ClockStatus,
}

/// A request for this member's status, which waits until the mark that it names is applied.
struct StatusRequest {
    /// The index of the mark; 0 for the newest one.
    digest_index: u64,
    answer: oneshot::Sender<MemberStatus>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ClockStatus {
    /// Whether this machine's wall clock differs from the other members'.
    is_off: bool,
    jumps: u64,
}

impl Thread {
    /// Runs rounds until the inbox is closed or the core halts. A round takes all waiting messages, and flushes once.
    fn run(&mut self) {
        let mut messages = Vec::new();
        let mut next_tick = Instant::now() + TICK;
        let mut clients_read_at = Instant::now();

        loop {
            let wait = self.longest_wait(next_tick);
            let clients_from = clients_read_at + self.batch_delay();
            let drained = self.parts.inbox.take(&mut messages, wait, clients_from);
            if drained.closed {
                return;
            }

            self.parts.duty.board.turn();
            self.pauses.begin_round();
            if drained.clients {
                clients_read_at = Instant::now();
                self.load -= self.load.div_ceil(LOAD_DECAY_DIVISOR);
            }

            let now_ms = clock::boot_ms();
            let wall_ms = clock::wall_ms();
            self.step_all(&mut messages, now_ms, wall_ms);

            if Instant::now() >= next_tick {
                self.parts.core.step(Input::Tick, now_ms, wall_ms);
                next_tick = Instant::now() + TICK;
                self.update_metrics(wall_ms);
            }
            if self.flush(now_ms, wall_ms).is_break() {
                return;
            }

            self.publish_revocations();
            self.answer_status_requests();
            self.pauses.end_round();
            self.parts.duty.board.turn();
        }
    }

    /// The longest wait for a message: until the next tick, or none if the core has yet to hear of a caller that is gone.
    fn longest_wait(&self, next_tick: Instant) -> Duration {
        if self.gone.is_empty() {
            next_tick.saturating_duration_since(Instant::now())
        } else {
            Duration::ZERO
        }
    }

    /// The pause between two reads of the clients' lane; see [`BATCH_DELAY_PER_CALL`].
    fn batch_delay(&self) -> Duration {
        if self.load < LOAD {
            return Duration::ZERO;
        }

        let calls = u32::try_from(self.load).unwrap_or(u32::MAX);
        (BATCH_DELAY_PER_CALL * calls).min(MAX_BATCH_DELAY)
    }

    /// Hands the core all inputs of a round, and leaves `messages` empty.
    fn step_all(&mut self, messages: &mut Vec<Message>, now_ms: u64, wall_ms: i64) {
        let until_ms = self.parts.lease.until_ms();
        self.parts.core.allow_writes_until(until_ms);

        for call in std::mem::take(&mut self.gone) {
            self.parts
                .core
                .step(Input::Hangup { call }, now_ms, wall_ms);
        }
        for message in messages.drain(..) {
            self.handle(message, now_ms, wall_ms);
        }

        self.load = self.load.max(self.parts.core.waiting_callers());
    }

    fn handle(&mut self, message: Message, now_ms: u64, wall_ms: i64) {
        match message {
            Message::Input(input) => self.step(input, now_ms, wall_ms),
            Message::MemberStatus {
                digest_index,
                answer,
            } => {
                let request = StatusRequest {
                    digest_index,
                    answer,
                };
                self.status_requests.push(request);
            }
            Message::State { answer } => drop(answer.send(self.parts.core.state().clone())),
            Message::Archives { segments, answer } => self.parts.history.read_for(answer, segments),
        }
    }

    /// Steps the core with one input, after the bookkeeping of open calls and pauses that the input needs.
    fn step(&mut self, input: Input, now_ms: u64, wall_ms: i64) {
        match &input {
            // The watchdog may have ended the call while this thread was stalled.
            Input::Open { call, .. } if !self.parts.duty.calls.has(*call) => return,
            Input::Hangup { call } => {
                self.parts.duty.calls.remove(*call);
            }
            Input::SnapshotEnded { stored, .. } => {
                let longest_pause = self.pauses.snapshot_ended();
                if *stored && let Some(pause) = longest_pause {
                    self.parts.metrics.snapshot_paused(pause);
                }
            }
            _ => {}
        }

        let core = &mut self.parts.core;
        if matches!(input, Input::Committed { .. }) {
            self.pauses.applying(|| core.step(input, now_ms, wall_ms));
        } else {
            core.step(input, now_ms, wall_ms);
        }
    }

    /// Updates the time series and the published counts, and logs changes of the wall clock.
    fn update_metrics(&mut self, wall_ms: i64) {
        self.parts.insights.tick(&self.parts.core, wall_ms);

        let figures = self.parts.core.figures();
        self.check_wall_clock(figures.clock_jumps);
        if let Ok(mut published) = self.parts.published.figures.write() {
            *published = figures;
        }
    }

    /// Logs when the wall clock jumps, or starts or stops differing from the other members'.
    fn check_wall_clock(&mut self, jumps: u64) {
        let off_ms = self.parts.core.clock_off_ms();
        let status = ClockStatus {
            is_off: off_ms != 0,
            jumps,
        };
        if status == self.logged_clock {
            return;
        }

        if status.is_off {
            warn!(
                seconds = off_ms / 1_000,
                "this machine's clock differs from the other coordinators', so the grid uses theirs; set it, \
                 and keep it right with NTP"
            );
        } else if self.logged_clock.is_off {
            info!("this machine's clock agrees with the other coordinators' again");
        } else {
            warn!(
                "this machine's clock was changed; displayed times follow it, and schedules after a minute"
            );
        }
        self.logged_clock = status;
    }

    /// Flushes the core and carries out its effects. Breaks when this replica must halt.
    fn flush(&mut self, now_ms: u64, wall_ms: i64) -> ControlFlow<()> {
        // The applied index is published first: the replica must see it before a snapshot at this index.
        let index = self.parts.core.applied_index();
        self.parts
            .published
            .applied
            .send_if_modified(|applied| std::mem::replace(applied, index) != index);

        for effect in self.parts.core.flush(now_ms, wall_ms) {
            self.carry_out(effect)?;
        }
        ControlFlow::Continue(())
    }

    /// Hands an effect to the caller, thread or task that it is for. Breaks when this replica must halt.
    fn carry_out(&mut self, effect: Effect) -> ControlFlow<()> {
        match effect {
            Effect::Propose { sequence, data } => {
                self.send_to_replica(ReplicaInput::Propose(Proposal { id: sequence, data }))
            }
            Effect::Read { context } => self.send_to_replica(ReplicaInput::Read { context }),
            Effect::Respond { call, response } => {
                self.deliver(call, Delivery::Message(Box::new(response)))
            }
            Effect::Finish { call, result } => {
                self.deliver(call, Delivery::End(result.err().map(Box::new)));
            }
            // `flush` has published the index; a message would wake the replica needlessly.
            Effect::Applied { .. } => {}
            Effect::Snapshot { index, term, state } => {
                self.pauses.snapshot_begun();
                let store = snapshots::Message::Store { index, term, state };
                // The snapshot thread outlives this one.
                let _ = self.parts.snapshots.send(store);
            }
            Effect::Digest { index, state } => {
                // The digest thread outlives this thread too.
                let _ = self.parts.digests.send(digests::Message { index, state });
            }
            Effect::AskCalendar { ticket, question } => {
                drop(self.parts.calendar.send((ticket, question)))
            }
            Effect::Report(report) => {
                self.parts.reports.send_replace(report);
            }
            Effect::StoreSegment { number, data } => self.parts.history.store(number, data),
            Effect::KeepSegments { segments } => self.parts.history.keep(segments),
            Effect::ReadHistory { ticket, segments } => self.parts.history.read(ticket, segments),
            Effect::Summarize { call, summary } => self.parts.insights.summarize(call, summary),
            Effect::Fleet(orders) => drop(self.parts.fleet.send(orders)),
            Effect::DeclarationRefused { pool, reason } => {
                error!(pool, reason, "a pool's declaration is refused")
            }
            Effect::PanicSkipped { report } => error!("skipped a panic: {report}"),
            // The records are dropped if the disk is too slow; the other members have them.
            Effect::Audit(audited) => drop(self.parts.audit.try_send(audited)),
            Effect::Split { index: Some(index) } => error!(
                index,
                "the replicas differ and none has a majority: no new jobs; start the coordinators that are down"
            ),
            Effect::Split { index: None } => info!("the replicas agree again"),
            Effect::Halt { reason } => {
                error!(
                    reason,
                    "this replica can't follow the others, and stops so that it serves no wrong state"
                );
                self.parts.ending.end(Exit::Diverged);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Passes an answer to its caller. If that fails and the call isn't over, the core gets a hang-up in the next round.
    fn deliver(&mut self, call: CallId, delivery: Delivery) {
        let is_last = matches!(delivery, Delivery::End(_));
        let is_delivered = self.parts.duty.calls.deliver(call, delivery);

        if !is_delivered && !is_last {
            self.gone.push(call);
        }
    }

    /// Waits for space if it must: the replica thread never waits for this one. An error means that it is ending.
    fn send_to_replica(&self, input: ReplicaInput) {
        let _ = self.parts.replica.send(replica::Message::Step(input));
    }

    /// Tells the other threads the state's revocations, if they have changed.
    fn publish_revocations(&self) {
        let current = self.parts.core.state().revocations();

        self.parts.published.revoked.send_if_modified(|published| {
            if published.is_same(&current) {
                return false;
            }
            *published = current;
            true
        });
    }

    /// Answers the status requests whose marks are applied, and drops those whose requesters have given up.
    fn answer_status_requests(&mut self) {
        self.status_requests
            .retain(|request| !request.answer.is_closed());

        for request in std::mem::take(&mut self.status_requests) {
            match self.member_status(request.digest_index) {
                // The send fails harmlessly if the requester has timed out.
                Some(status) => drop(request.answer.send(status)),
                None => self.status_requests.push(request),
            }
        }
    }

    /// This member's status with its digest at a mark, or for index 0 at the newest one. `None` if the state doesn't
    /// have that mark.
    fn member_status(&self, wanted_index: u64) -> Option<MemberStatus> {
        let core = &self.parts.core;
        let state = core.state();
        let (digest_index, digest) = if wanted_index == 0 {
            state.last_mark().unwrap_or_default()
        } else {
            (wanted_index, state.mark(wanted_index)?)
        };

        let destinations = Destination::ALL
            .map(|destination| self.parts.metrics.outbox(destination).status(state));
        let mut status = MemberStatus {
            applied_index: core.applied_index(),
            digest_index,
            destinations: destinations.into(),
            ..Default::default()
        };

        // A state without any mark has no digest.
        if digest_index != 0 {
            status.digest = hex::encode(digest);
        }
        if let Some((whole_index, whole_digest)) = core.newest_whole_digest() {
            status.state_digest_index = whole_index;
            status.state_digest = hex::encode(whole_digest);
        }
        Some(status)
    }
}
