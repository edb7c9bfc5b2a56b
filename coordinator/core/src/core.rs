//! The core's handling of each input, and the order of its steps at the end of a batch.

pub(crate) mod context;
mod dispatch;
mod entries;
mod held_calls;
mod outcomes;
mod pacing;
mod parts;
mod planners;
mod routes;
mod waiters;
mod worker_messages;
mod write_gate;

use bytes::Bytes;
use proto::internal::{Caller, Entry, MemberReport, call_request::Request};
use scheduler::State;

pub use self::routes::{allows, answered_anywhere, roles_of};
#[cfg(test)]
pub(crate) use self::routes::{audience_of, permission_for};
use self::{
    context::{Context, Leadership},
    held_calls::{HeldCalls, IncomingRequest},
    pacing::Pacing,
    parts::Parts,
    planners::{Planners, PlanningStep},
    write_gate::WriteGate,
};
use crate::{
    auth::audit,
    history::History,
    jobs::{
        answers::AnswerCache, inputs::Inputs, insights, logs::Logs, outbox::Outboxes,
        progress::Progress, rate_limit::SubmitRateLimiter, streams::Streams,
    },
    messages::{CallId, Effect, Input, Metrics},
    observer::{Observer, Work},
    pools::Pools,
    raft::{consistency::ConsistencyChecker, reads::Reader, snapshots::Snapshots},
    refusal,
    schedules::Schedules,
    settings::Settings,
    summary::GridReading,
    watches::Watches,
    workers::{
        execs::Execs, grants::InstructionBatch, planning::Planning, sessions::Sessions,
        specs::Specs,
    },
};

/// The core of one coordinator; see the crate's documentation.
#[derive(Debug)]
pub struct Core {
    context: Context,
    held_calls: HeldCalls,
    write_gate: WriteGate,
    sessions: Sessions,
    watches: Watches,
    answers: AnswerCache,
    logs: Logs,
    inputs: Inputs,
    execs: Execs,
    progress: Progress,
    streams: Streams,
    rate_limiter: SubmitRateLimiter,
    pools: Pools,
    schedules: Schedules,
    specs: Specs,
    planning: Planning,
    planners: Planners,
    consistency: ConsistencyChecker,
    history: History,
    outboxes: Outboxes,
    snapshots: Snapshots,
    pacing: Pacing,
    stored_snapshots: u64,
}

/// The leader's steps at the end of a batch, in order. Calls that a step ends are removed before the next step.
const LEADERS_TURNS: &[fn(&mut Core)] = &[
    Core::release_held_calls,
    Core::answer_ready,
    |core| core.sessions.tick(&mut core.context),
    |core| {
        core.logs
            .tick(&mut core.context, &core.sessions, &mut core.history)
    },
    |core| core.inputs.tick(&mut core.context),
    |core| core.execs.tick(&mut core.context),
    Core::plan,
    Core::scale_pools,
    |core| core.pacing.fire_timers(&mut core.context),
    |core| {
        let allows_writes = core.write_gate.is_open(&core.context);
        core.schedules
            .lead(&mut core.context, &core.consistency, allows_writes);
    },
    |core| core.consistency.propose(&mut core.context),
    |core| core.history.tick(&mut core.context),
    |core| core.outboxes.tick(&mut core.context),
    Core::propose,
    |core| core.context.begin_round(),
    |core| {
        core.watches
            .feed(&mut core.context, &mut core.history, &core.answers)
    },
    Core::tick_member,
];

const FOLLOWERS_TURNS: &[fn(&mut Core)] = &[
    Core::answer_ready,
    |core| core.context.tick_followers_reads(),
    |core| core.schedules.follow(&core.context),
    Core::tick_member,
];

impl Core {
    /// A core that follows, with everything up to `index` in `state`.
    pub fn new(settings: Settings, index: u64, state: State) -> Self {
        let mut core = Self {
            schedules: Schedules::new(&state),
            context: Context::new(settings, index, state),
            held_calls: HeldCalls::default(),
            write_gate: WriteGate::default(),
            sessions: Sessions::default(),
            watches: Watches::beginning(index),
            answers: AnswerCache::default(),
            logs: Logs::default(),
            inputs: Inputs::default(),
            execs: Execs::default(),
            progress: Progress::default(),
            streams: Streams::default(),
            rate_limiter: SubmitRateLimiter::default(),
            pools: Pools::default(),
            specs: Specs::default(),
            planning: Planning::default(),
            planners: Planners::default(),
            consistency: ConsistencyChecker::default(),
            history: History::default(),
            outboxes: Outboxes::default(),
            snapshots: Snapshots::default(),
            pacing: Pacing::default(),
            stored_snapshots: 0,
        };
        core.context.check_rules();
        core
    }

    /// Registers a callback that runs before each piece of work begins.
    pub fn observe(&mut self, tell: impl Fn(Work) + Send + 'static) {
        self.context.observe(Observer::telling(tell));
    }

    /// Refuses users' writes from this local time on. Without a call, they are never refused.
    pub fn allow_writes_until(&mut self, until_ms: u64) {
        self.write_gate.allow_until(until_ms);
    }

    /// The replicated state as far as it is applied here.
    pub fn state(&self) -> &State {
        self.context.state()
    }

    /// Highest index that is applied.
    pub fn applied_index(&self) -> u64 {
        self.context.applied_index()
    }

    /// Whether this coordinator leads and has applied the first entry of its term.
    pub fn leads(&self) -> bool {
        self.context.leads()
    }

    /// Counts for the metrics.
    pub fn figures(&self) -> Metrics {
        Metrics {
            workers: self.sessions.census().by_state(),
            workers_with_expiring_token: self.sessions.census().with_expiring_token(),
            attached_sessions: self.sessions.attached() as u64,
            watches: self.watches.len() as u64,
            granted_tasks: self.planning.granted_tasks(),
            snapshots: self.stored_snapshots,
            split: u64::from(self.is_split()),
            pool_stuck_ms: self.pools.needs().stuck_ms(self.context.now_ms()),
            schedules: self.schedules.metrics(&self.context),
            ..self.context.figures()
        }
    }

    /// The grid's present load, for the time series. Only a leader knows all of it.
    pub fn reading(&self) -> GridReading {
        insights::reading(&self.context, self.pools.needs())
    }

    /// The number of open calls, not counting watches and the streams of workers and submits.
    pub fn waiting_callers(&self) -> usize {
        self.context
            .calls()
            .len()
            .saturating_sub(self.sessions.streams() + self.streams.len() + self.watches.len())
    }

    /// Handles one input. `now_ms` is CLOCK_BOOTTIME, `wall_ms` the wall clock.
    pub fn step(&mut self, input: Input, now_ms: u64, wall_ms: i64) {
        self.context.set_time(now_ms, wall_ms);
        self.context.begin(Work::Upkeep);
        self.write_gate.expire(&mut self.context);
        self.forget_ended();

        match input {
            Input::Committed { index, term, data } => self.committed(index, term, &data),
            Input::Restored { index, state } => self.restored(index, *state),
            Input::Role { term, leading } => self.role(term, leading),
            Input::Members { voters, leaving } => self.context.set_members(voters, leaving),
            Input::Led(led) => self.context.set_led(led),
            Input::ReadReady { context, index } => self.context.confirm_round(context, index),
            Input::ReadLost { context } => self.context.read_lost(context),
            Input::Dropped { sequence } => self.dropped(sequence),
            Input::Open {
                call,
                caller,
                request,
            } => self.open_call(call, caller, request),
            Input::Worker { call, message } => self.arrived(call, IncomingRequest::Worker(message)),
            Input::Stream { call, message } => self.arrived(call, IncomingRequest::Stream(message)),
            Input::Taken { call, count } => {
                self.watches.taken(call, count, self.context.now_ms());
                self.logs.taken(call, count, self.context.now_ms());
            }
            Input::Hangup { call } => self.context.hang_up(call),
            Input::SnapshotEnded { stored, .. } => {
                self.snapshots.ended();
                self.stored_snapshots += u64::from(stored);
            }
            Input::SnapshotWanted => self.snapshots.want(),
            Input::DiskLow(low) => self.context.set_disk_low(low),
            Input::Delivery(delivery) => self.outboxes.record(delivery),
            Input::Digested {
                index,
                digest,
                took_ms,
            } => self.consistency.digested(index, digest, took_ms),
            Input::SegmentsHeld { first, last } => {
                if self.history.segments_held(first, last) {
                    self.consistency.tell();
                }
            }
            Input::HistoryRead { ticket, archives } => {
                let waiting = self.history.fetched(&mut self.context, ticket, archives);
                if let Some((call, purpose)) = waiting {
                    self.parts().resume(call, purpose);
                }
            }
            Input::Summarized { call, result } => match result {
                Ok(response) => self.context.reply(call, response),
                Err(refused) => self.context.finish(call, Err(refused)),
            },
            Input::Reported(report) => self.reported(&report),
            Input::Fleet(done) => self.pools.done(&mut self.context, done),
            Input::PoolsDeclared(declarations) => self.pools.declare(declarations),
            Input::Calendar { ticket, answer } => {
                self.schedules.answered(&mut self.context, ticket, answer)
            }
            Input::Tick => {}
        }

        self.forget_ended();
    }

    /// Ends a batch of inputs, and returns all effects that it caused.
    pub fn flush(&mut self, now_ms: u64, wall_ms: i64) -> Vec<Effect> {
        self.context.set_time(now_ms, wall_ms);

        let turns = if self.leads() {
            LEADERS_TURNS
        } else {
            FOLLOWERS_TURNS
        };
        for turn in turns {
            turn(self);
            self.forget_ended();
        }

        self.snapshots.take(&mut self.context, &self.history);
        self.context.take_effects()
    }

    /// With [`Settings::lazy_pools`], the local time before which a leader without input grants, evicts, starts and stops
    /// nothing. The expiry of sessions is not considered.
    pub fn wake_ms(&self) -> Option<u64> {
        let plans = !self.sessions.heard().is_empty() || self.state().reserves_without_workers();
        let planning = self.planning.wake_ms().filter(|_| plans);
        let local = |log_ms: u64| {
            self.context
                .now_ms()
                .saturating_add(log_ms.saturating_sub(self.context.log_ms()))
        };
        let timers = planning
            .into_iter()
            .chain(self.state().next_timer_ms())
            .map(local);
        timers.chain(self.pools.wake_ms(&self.context)).min()
    }

    /// The newest digest of the whole state, with its log index.
    pub fn newest_whole_digest(&self) -> Option<(u64, [u8; 32])> {
        self.consistency.newest_whole()
    }

    /// Whether the replicas have diverged and no digest has a majority.
    pub fn is_split(&self) -> bool {
        self.consistency.is_split()
    }

    /// The lead of this machine's wall clock over the clock that stamps entries, in milliseconds.
    pub fn clock_off_ms(&self) -> i64 {
        self.context.clock_off_ms()
    }

    /// Handles another member's status report.
    fn reported(&mut self, report: &MemberReport) {
        if self.context.hear(report) {
            self.history.note(report);
            self.outboxes.note(report);
            self.consistency.reported(report);
        }
    }

    /// Applies the log's next entry. An elected coordinator starts to lead with the first entry of its own term.
    fn committed(&mut self, index: u64, term: u64, data: &Bytes) {
        if index <= self.context.applied_index() {
            return;
        }
        self.context.begin(Work::Entry(index));

        // A leader's first entry in its term is empty.
        if data.is_empty() {
            self.context.skip(index);
            self.snapshots.applied(term, 0, 0);
        } else {
            let entry = match proto::entry::decode(data) {
                Ok(entry) => entry,
                Err(unreadable) => {
                    let reason = format!("index {index}: {unreadable}");
                    return self.context.emit(Effect::Halt { reason });
                }
            };
            self.apply(index, term, &entry, data.len());

            let supports_rules = self.context.check_rules();
            if !supports_rules {
                return;
            }
        }
        self.context.emit(Effect::Applied { index });

        if self.context.leadership() == (Leadership::Elected { term }) {
            self.start_leading(term);
        }
    }

    /// Applies an entry to the state, tells the parts of the core what happened, and answers the callers who wait for it.
    fn apply(&mut self, index: u64, term: u64, entry: &Entry, bytes: usize) {
        let applied = self.context.apply(index, entry);

        // A release without the bug would make something else of this entry, so it must not be replayed.
        if self.context.report_skipped() {
            self.snapshots.want();
        }

        self.snapshots.applied(term, bytes, entry.commands.len());
        if audit::is_of_people(&entry.commands) {
            let records = audit::read(index, entry, &applied.outcomes);
            self.context.emit(Effect::Audit(records));
        }
        self.schedules.applied(entry, &applied);
        self.parts().announce_events(index, &applied.events);
        self.parts().note_marks(entry);

        let rights_changed = self.leads() && entries::has_taken_rights(entry, &applied);

        let is_own_proposal = entry.proposer == self.context.settings().proposer;
        if is_own_proposal {
            self.pacing.allow_tick();
            self.consistency.landed();
            self.parts().settle(entry.sequence, applied);
        }

        // This comes after `settle`, so that the caller who changed the rights still gets an answer.
        if rights_changed {
            self.parts().end_calls_with_stale_rights();
        }
    }

    /// Handles a proposed entry that will never be committed.
    fn dropped(&mut self, sequence: u64) {
        self.pacing.dropped(self.context.now_ms());
        self.consistency.landed();

        for waiter in self.context.dropped(sequence) {
            self.parts().abandon(waiter, refusal::leader_changed());
        }
    }

    fn restored(&mut self, index: u64, state: State) {
        self.schedules.restored(&state);
        self.context.restore(index, state);
        self.watches = Watches::beginning(index);
        self.specs = Specs::default();
        self.consistency.restored();
        self.history.restored();
        self.snapshots.restored();
    }

    /// Follows a change of the replica's role.
    fn role(&mut self, term: u64, leading: bool) {
        let leadership = self.context.leadership();
        if !leading {
            if leadership != Leadership::Following {
                self.resign();
            }
            return;
        }

        if let Leadership::Leading { term: led_term, .. } = leadership {
            if led_term == term {
                return;
            }
            // Leadership was lost and won again between two inputs: nothing of the earlier term holds.
            self.resign();
        }
        self.context.elect(term);
    }

    /// Starts to lead once the term's first entry is applied: log time advances again, and calls are served.
    fn start_leading(&mut self, term: u64) {
        self.context.start_leading(term);
        self.sessions = Sessions::of_new_leader(
            self.context.state(),
            self.context.now_ms(),
            self.context.settings(),
        );
        self.planning.start_leading(&self.context);
        self.pools.start_leading(term);
        self.pacing.allow_tick();
        self.consistency.start_leading();
        self.history.start_leading();

        self.release_held_calls();
    }

    /// Handles the requests that have waited, unless the rules are still rising.
    fn release_held_calls(&mut self) {
        for held in self.held_calls.release(&self.context, &self.history) {
            self.handle_request(held.call, held.request);
            self.forget_ended();
        }
    }

    /// Ends leadership. Pending proposals may still be committed, but their waiters won't learn the outcome.
    fn resign(&mut self) {
        for waiter in self.context.resign() {
            self.parts().abandon(waiter, refusal::leader_changed());
        }
        self.context.abandon_reads();
        self.held_calls.resign(&mut self.context);
        for call in self.context.calls().all() {
            self.context.finish(call, Err(refusal::leader_changed()));
        }

        self.sessions = Sessions::default();
        self.watches.forget_watchers();
        self.answers.clear();
        self.logs = Logs::default();
        self.inputs = Inputs::default();
        self.execs = Execs::default();
        self.progress = Progress::default();
        self.pools = Pools::default();
        self.schedules.resign();
        self.planning.reset();
    }

    /// Opens a new call, unless its caller has too many.
    fn open_call(&mut self, call: CallId, caller: Caller, request: Request) {
        if let Err(refused) = self.context.open(call, &caller, &request) {
            // `Context::finish` would ignore a call that isn't open.
            let result = Err(refused);
            return self.context.emit(Effect::Finish { call, result });
        }

        self.arrived(call, IncomingRequest::Call(caller, request));
    }

    /// Handles a request now, or holds it until this coordinator has started to lead and the rules have risen.
    fn arrived(&mut self, call: CallId, incoming: IncomingRequest) {
        match self.context.leadership() {
            Leadership::Leading { .. } => {
                if self
                    .held_calls
                    .must_wait(&self.context, &self.history, call, &incoming)
                {
                    self.held_calls.hold(&mut self.context, call, incoming);
                } else {
                    self.handle_request(call, incoming);
                }
            }
            Leadership::Elected { .. } => self.held_calls.hold(&mut self.context, call, incoming),
            Leadership::Following => {
                // Messages of streams are ignored: the streams ended with this coordinator's leadership.
                if let IncomingRequest::Call(caller, request) = incoming {
                    self.parts().arrived_at_follower(call, caller, request);
                }
            }
        }
    }

    /// Handles a request at the leader.
    fn handle_request(&mut self, call: CallId, incoming: IncomingRequest) {
        self.context.begin(Work::Call(call));

        match incoming {
            IncomingRequest::Call(caller, request) => {
                if self.write_gate.admit(&mut self.context, call, &request) {
                    self.parts().arrived_at_leader(call, caller, request);
                }
            }
            IncomingRequest::Worker(message) => self.parts().worker_message(call, message),
            IncomingRequest::Stream(message) => self.streams.message(
                &mut self.context,
                &self.consistency,
                &mut self.rate_limiter,
                call,
                message,
            ),
        }
    }

    /// Lends the parts to the modules that handle calls, entries and outcomes.
    fn parts(&mut self) -> Parts<'_> {
        Parts {
            context: &mut self.context,
            specs: &mut self.specs,
            sessions: &mut self.sessions,
            history: &mut self.history,
            consistency: &mut self.consistency,
            inputs: &mut self.inputs,
            execs: &mut self.execs,
            logs: &mut self.logs,
            watches: &mut self.watches,
            streams: &mut self.streams,
            rate_limiter: &mut self.rate_limiter,
            pools: &mut self.pools,
            progress: &mut self.progress,
            schedules: &mut self.schedules,
            answers: &mut self.answers,
            planning: &mut self.planning,
            pacing: &mut self.pacing,
        }
    }

    /// Answers the reads and renewals whose read round is confirmed and applied.
    fn answer_ready(&mut self) {
        for reader in self.context.take_ready_readers() {
            match reader {
                Reader::Query { origin, request } => self.parts().answer_read(origin, request),
                Reader::Renewal {
                    call,
                    session,
                    nonce,
                } => {
                    self.context.begin(Work::Upkeep);
                    self.sessions
                        .answer_renewal(&mut self.context, call, session, nonce);
                }
            }
        }
        self.context.begin(Work::Upkeep);
    }

    fn plan(&mut self) {
        if self.sessions.take_newly_eligible() {
            self.planning.state_changed();
        }

        // Hints are part of no entry.
        let no_index = 0;
        for (session, changes) in self.planning.take_hint_changes(&self.context) {
            self.parts()
                .instruct(session, no_index, &InstructionBatch::of_hints(changes));
        }

        self.plan_grants(Planning::plan);
    }

    fn scale_pools(&mut self) {
        self.planners.scale_pools(
            &mut self.context,
            &self.sessions,
            &self.planning,
            &mut self.pools,
        );
    }

    fn plan_grants(&mut self, step: PlanningStep) {
        self.planners
            .plan_grants(&mut self.context, &self.sessions, &mut self.planning, step);
    }

    /// Turns the waiting commands into entries, and refuses those that are too large for one.
    fn propose(&mut self) {
        self.plan_grants(Planning::plan_with_submits);

        for (waiter, refused) in self.context.take_refused() {
            self.parts().abandon(waiter, refused);
        }

        if self.pacing.allows_entries(self.context.now_ms()) {
            self.context.propose_entries();
        }
    }

    /// Runs the upkeep that leaders and followers share.
    fn tick_member(&mut self) {
        self.consistency
            .tick(&mut self.context, self.history.held_through());
        self.history.keep_segments(&mut self.context);
    }

    /// Tells all parts which calls have ended since the last time.
    fn forget_ended(&mut self) {
        while let Some(call) = self.context.next_ended() {
            self.held_calls.remove(call);
            self.write_gate.remove(call);
            self.sessions.detach(call);
            self.watches.remove(call);
            self.logs.remove(call);
            self.inputs.remove(call);
            self.streams.remove(call);
            self.history.remove(call);
        }
    }
}
