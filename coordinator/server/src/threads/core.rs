//! The thread that owns the core: steps all waiting inputs, flushes once, and carries out the effects.

use std::{
    convert::Infallible,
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
        let pauses = Pauses::default();
        Thread {
            parts,
            statuses: Vec::new(),
            gone: Vec::new(),
            load: 0,
            pauses,
            clock: (false, 0),
        }
        .run();
    })
}

struct Thread {
    parts: Parts,
    /// Status requests that wait for the digest at an index.
    statuses: Vec<(u64, oneshot::Sender<MemberStatus>)>,
    /// Calls whose callers turned out to be gone while they were answered.
    gone: Vec<CallId>,
    /// The most calls that waited for an answer of late.
    load: usize,
    /// The measurement of pauses of apply during a snapshot.
    pauses: Pauses,
    /// The wall clock's status as last logged: whether it was off, and its number of jumps.
    clock: (bool, u64),
}

impl Thread {
    fn run(mut self) {
        let mut messages = Vec::new();
        let mut next_tick = Instant::now() + TICK;
        let mut listened = Instant::now();
        loop {
            let wait = if self.gone.is_empty() {
                next_tick.saturating_duration_since(Instant::now())
            } else {
                Duration::ZERO
            };
            let taken = self
                .parts
                .inbox
                .take(&mut messages, wait, listened + self.pace());
            if taken.closed {
                return;
            }
            self.parts.duty.board.turn();
            self.pauses.begin_round();
            if taken.clients {
                listened = Instant::now();
                self.load -= self.load.div_ceil(LOAD_DECAY_DIVISOR);
            }
            let now = clock::boot_ms();
            let wall = clock::wall_ms();
            self.parts
                .core
                .allow_writes_until(self.parts.lease.until_ms());
            for call in std::mem::take(&mut self.gone) {
                self.parts.core.step(Input::Hangup { call }, now, wall);
            }
            for message in messages.drain(..) {
                self.take(message, now, wall);
            }
            self.load = self.load.max(self.parts.core.waiting_callers());
            if Instant::now() >= next_tick {
                self.parts.core.step(Input::Tick, now, wall);
                next_tick = Instant::now() + TICK;
                self.parts.insights.tick(&self.parts.core, wall);
                let figures = self.parts.core.figures();
                self.check_wall_clock(figures.clock_jumps);
                if let Ok(mut published) = self.parts.published.figures.write() {
                    *published = figures;
                }
            }
            if !self.carry_out(now, wall) {
                return;
            }
            self.publish();
            self.pauses.end_round();
            self.parts.duty.board.turn();
        }
    }

    /// Logs when the wall clock jumps, or starts or stops differing from the other members'.
    fn check_wall_clock(&mut self, jumps: u64) {
        let off_ms = self.parts.core.clock_off_ms();
        let clock = (off_ms != 0, jumps);
        if clock == self.clock {
            return;
        }
        match clock {
            (true, _) => warn!(
                seconds = off_ms / 1_000,
                "this machine's clock differs from the other coordinators', so the grid uses theirs; set it, \
                 and keep it right with NTP"
            ),
            (false, _) if self.clock.0 => {
                info!("this machine's clock agrees with the other coordinators' again")
            }
            (false, _) => {
                warn!(
                    "this machine's clock was changed; displayed times follow it, and schedules after a minute"
                )
            }
        }
        self.clock = clock;
    }

    fn pace(&self) -> Duration {
        match self.load {
            few if few < LOAD => Duration::ZERO,
            many => (BATCH_DELAY_PER_CALL * u32::try_from(many).unwrap_or(u32::MAX))
                .min(MAX_BATCH_DELAY),
        }
    }

    fn take(&mut self, message: Message, now: u64, wall: i64) {
        let core = &mut self.parts.core;
        match message {
            // The watchdog may have ended the call while this thread was stalled.
            Message::Input(Input::Open { call, .. }) if !self.parts.duty.calls.has(call) => {}
            Message::Input(input) => {
                if let Input::Hangup { call } = &input {
                    self.parts.duty.calls.remove(*call);
                }
                if let Input::SnapshotEnded { stored, .. } = input
                    && let Some(longest) = self.pauses.snapshot_ended()
                    && stored
                {
                    self.parts.metrics.snapshot_paused(longest);
                }
                if matches!(input, Input::Committed { .. }) {
                    self.pauses.applying(|| core.step(input, now, wall));
                } else {
                    core.step(input, now, wall);
                }
            }
            Message::MemberStatus {
                digest_index,
                answer,
            } => self.statuses.push((digest_index, answer)),
            Message::State { answer } => drop(answer.send(core.state().clone())),
            Message::Archives { segments, answer } => self.parts.history.read_for(answer, segments),
        }
    }

    /// Flushes the core and carries out its outputs. Returns false when this replica must halt.
    fn carry_out(&mut self, now: u64, wall: i64) -> bool {
        // The applied index is published first: the replica must see it before a snapshot at this index.
        let index = self.parts.core.applied_index();
        self.parts
            .published
            .applied
            .send_if_modified(|applied| std::mem::replace(applied, index) != index);
        for output in self.parts.core.flush(now, wall) {
            match output {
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
                // The index is published above; a message would wake the replica needlessly.
                Effect::Applied { .. } => {}
                Effect::Snapshot { index, term, state } => {
                    self.pauses.snapshot_begun();
                    // The snapshot thread outlives this one.
                    let _ =
                        self.parts
                            .snapshots
                            .send(snapshots::Message::Store { index, term, state });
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
                Effect::ReadHistory { ticket, segments } => {
                    self.parts.history.read(ticket, segments)
                }
                Effect::Summarize { call, summary } => self.parts.insights.summarize(call, summary),
                Effect::Fleet(orders) => drop(self.parts.fleet.send(orders)),
                Effect::DeclarationRefused { pool, reason } => {
                    error!(pool, reason, "a pool's declaration is refused")
                }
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
                    return false;
                }
            }
        }
        true
    }

    fn deliver(&mut self, call: CallId, delivery: Delivery) {
        let last = matches!(delivery, Delivery::End(_));
        if !self.parts.duty.calls.deliver(call, delivery) && !last {
            self.gone.push(call);
        }
    }

    /// Waits for room if it must: the replica thread never waits for this one. An error means that it is ending.
    fn send_to_replica(&self, input: ReplicaInput) {
        let _ = self.parts.replica.send(replica::Message::Step(input));
    }

    fn publish(&mut self) {
        let core = &self.parts.core;
        let index = core.applied_index();
        let state = core.state();
        self.parts.published.revoked.send_if_modified(|known| {
            let revoked = state.revocations();
            !known.is_same(&revoked) && {
                *known = revoked;
                true
            }
        });
        self.statuses.retain(|(_, answer)| !answer.is_closed());
        let waiting = std::mem::take(&mut self.statuses);
        for (wanted, answer) in waiting {
            let mark = match wanted {
                0 => Some(state.last_mark().unwrap_or_default()),
                index => state.mark(index).map(|digest| (index, digest)),
            };
            match mark {
                None => self.statuses.push((wanted, answer)),
                Some((digest_index, digest)) => {
                    let digest = if digest_index == 0 {
                        String::new()
                    } else {
                        hex::encode(digest)
                    };
                    // The send below fails harmlessly if the requester has timed out.
                    let whole = core.newest_whole_digest();
                    let status = MemberStatus {
                        applied_index: index,
                        digest_index,
                        digest,
                        state_digest_index: whole.map_or(0, |(index, _)| index),
                        state_digest: whole
                            .map(|(_, digest)| hex::encode(digest))
                            .unwrap_or_default(),
                        destinations: Destination::ALL
                            .map(|one| self.parts.metrics.outbox(one).status(state))
                            .into(),
                        ..Default::default()
                    };
                    let _ = answer.send(status);
                }
            }
        }
    }
}
