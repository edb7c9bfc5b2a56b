//! The core's handling of each input, and the order of its steps at the end of a batch.

pub(crate) mod context;
mod dispatch;
mod held_calls;
mod outcomes;
mod routes;
mod write_gate;

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{
        Caller, Entry, MemberReport, Refusal, Tick, call_request::Request, command::Command,
    },
    v1::{WorkerMessage, worker_message::Message},
};
use scheduler::{Applied, Event, Outcome, Rejection, State};

pub use self::routes::{allows, answered_anywhere, roles_of};
#[cfg(test)]
pub(crate) use self::routes::{audience_of, permission_for};
use self::{
    context::{Context, Leadership},
    held_calls::{HeldCalls, IncomingRequest},
    routes::Parts,
    write_gate::WriteGate,
};
use crate::{
    auth::audit,
    history::History,
    jobs::{
        answers::AnswerCache,
        inputs::Inputs,
        insights,
        logs::Logs,
        outbox::Outboxes,
        progress::Progress,
        rate_limit::SubmitRateLimiter,
        streams::{self, Streams},
    },
    limits,
    messages::{CallId, Effect, Input, Metrics},
    observer::{Observer, Work},
    pools::Pools,
    raft::{
        consistency::ConsistencyChecker, proposals::Waiter, reads::Reader, snapshots::Snapshots,
    },
    refusal,
    schedules::Schedules,
    settings::Settings,
    summary::GridReading,
    watches::Watches,
    workers::{
        execs::Execs,
        grants::{self, InstructionBatch},
        locality::Caches,
        planner_guard::PlannerGuard,
        planning::Planning,
        reports,
        sessions::Sessions,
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
    /// The guards of the planners of grants and of pools. One goes on while the other is paused.
    planning_guard: PlannerGuard,
    pools_guard: PlannerGuard,
    consistency: ConsistencyChecker,
    history: History,
    outboxes: Outboxes,
    snapshots: Snapshots,
    tick_in_flight: bool,
    /// After a dropped proposal, no tick is proposed before this local time.
    tick_not_before_ms: u64,
    /// After one of the grid's own commands was dropped for a panic, no entry is proposed before this local time.
    entries_not_before_ms: u64,
    stored_snapshots: u64,
}

/// A method of [`Planning`] that proposes grants for the sessions that were heard.
type PlanningStep = fn(&mut Planning, &mut Context, &BTreeSet<u64>, &Caches);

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
    Core::fire_timers,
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
            planning_guard: PlannerGuard::default(),
            pools_guard: PlannerGuard::default(),
            consistency: ConsistencyChecker::default(),
            history: History::default(),
            outboxes: Outboxes::default(),
            snapshots: Snapshots::default(),
            tick_in_flight: false,
            tick_not_before_ms: 0,
            entries_not_before_ms: 0,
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
        let planning = self
            .planning
            .wake_ms()
            .filter(|_| !self.sessions.heard().is_empty());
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
        self.announce_events(index, &applied.events);
        self.note_marks(entry);

        let rights_changed = self.leads() && has_taken_rights(entry, &applied);

        let is_own_proposal = entry.proposer == self.context.settings().proposer;
        if is_own_proposal {
            self.tick_in_flight = false;
            self.consistency.landed();
            self.settle(entry.sequence, applied);
        }

        // This comes after `settle`, so that the caller who changed the rights still gets an answer.
        if rights_changed {
            self.end_calls_with_stale_rights();
        }
    }

    /// Passes an entry's events to the history and the watches, and at the leader also to workers and open calls.
    fn announce_events(&mut self, index: u64, events: &[Event]) {
        self.history.store_segments(&mut self.context, events);
        self.watches
            .note(index, events, self.context.state(), self.context.now_ms());

        if self.leads() {
            self.notify_workers(index, events);
            self.logs.wake(events);
            self.inputs.end(&mut self.context, events);
            self.progress.forget(self.context.state(), events);
            self.planning.note_events(self.context.state(), events);
        }
    }

    /// Notes the state's digest, for comparison with the other replicas, if the entry has a mark.
    fn note_marks(&mut self, entry: &Entry) {
        let mut has_mark = false;
        let mut wants_whole_digest = false;
        for command in &entry.commands {
            if let Some(Command::Mark(mark)) = &command.command {
                has_mark = true;
                wants_whole_digest |= mark.whole;
            }
        }

        if has_mark {
            self.consistency
                .note(self.context.state(), wants_whole_digest);
        }
    }

    /// Sends an entry's instructions to workers, and notifies the workers whose sessions it ended.
    fn notify_workers(&mut self, index: u64, events: &[Event]) {
        for event in events {
            match event {
                Event::SessionOpened { session, .. } => {
                    self.sessions.began(*session, self.context.now_ms())
                }
                Event::SessionEnded {
                    session, reason, ..
                } => {
                    self.sessions
                        .ended(&mut self.context, *session, &reason.to_string());
                    self.logs.ask_again(*session);
                }
                _ => {}
            }
        }

        for (session, batch) in grants::batches(self.context.state(), events) {
            self.instruct(session, index, &batch);
        }
    }

    /// Ends all calls whose callers may have lost rights. The rights are checked again when they retry.
    fn end_calls_with_stale_rights(&mut self) {
        for call in self.context.calls().bound() {
            self.context.finish(call, Err(refusal::rights_changed()));
        }
    }

    /// Sends instructions to a session's worker, if it is connected. Otherwise it gets them when it resumes the session.
    fn instruct(&mut self, session: u64, index: u64, batch: &InstructionBatch) {
        if let Some((call, sent_specs)) = self.sessions.attachment(session) {
            batch.send(&mut self.context, &mut self.specs, call, sent_specs, index);
        }
    }

    /// Answers the waiters of this entry, and fails the waiters of earlier proposals, which were lost.
    fn settle(&mut self, sequence: u64, applied: Applied) {
        let (waiters, lost) = self.context.settle(sequence);
        for waiter in lost {
            self.abandon(waiter, refusal::leader_changed());
        }
        for (waiter, outcome) in waiters.into_iter().zip(applied.outcomes) {
            match outcome {
                Err(rejection) if rejection.is_of_panic() => self.panicked(waiter, rejection),
                outcome => self.decided(waiter, outcome),
            }
        }
    }

    /// Fails the waiter of a command that was dropped because it panics. Workers and the leader itself will repeat theirs,
    /// so the next entry waits.
    fn panicked(&mut self, waiter: Waiter, rejection: Rejection) {
        let is_of_user = matches!(
            waiter,
            Waiter::Write(_)
                | Waiter::Jobs(_)
                | Waiter::Removal(_)
                | Waiter::Exec(_)
                | Waiter::Stream { .. }
        );
        if is_of_user {
            return self.abandon(waiter, rejection.into());
        }

        self.entries_not_before_ms = self.context.now_ms() + limits::PANIC_PAUSE_MS;
        self.abandon(waiter, refusal::leader_changed());
    }

    /// Passes an applied command's outcome to its waiter.
    fn decided(&mut self, waiter: Waiter, outcome: Result<Outcome, Rejection>) {
        match waiter {
            Waiter::Nobody | Waiter::Expiry(_) | Waiter::Reclaim(_) => {}
            Waiter::Plan => self.planning.settled(),
            Waiter::Timetable(id) => self.schedules.settled(id),
            Waiter::Upkeep => self.history.upkeep_ended(self.context.now_ms(), false),
            Waiter::Exec(call) => match outcome {
                Ok(_) => self.execs.send(&mut self.context, call),
                Err(rejection) => self.context.finish(call, Err(rejection.into())),
            },
            Waiter::OpenSession(call) => self.sessions.opened(&mut self.context, call, outcome),
            Waiter::Resume(call) => self.resume_session(call),
            Waiter::Report { call, answers } => {
                reports::decided(&mut self.context, &mut self.answers, call, answers, outcome);
            }
            Waiter::Stream { call, closing } => {
                streams::decided(&mut self.context, call, closing, outcome)
            }
            Waiter::Renewal {
                call,
                session,
                nonce,
            } => {
                self.sessions
                    .silence_cleared(&mut self.context, call, session, nonce);
            }
            Waiter::Write(call)
            | Waiter::Jobs(call)
            | Waiter::Removal(call)
            | Waiter::Mark(call) => self.write_decided(call, waiter, outcome),
        }
    }

    /// Attaches a worker that has reconnected, and sends it the instructions that it has missed.
    fn resume_session(&mut self, call: CallId) {
        let Some(resume) = self.sessions.resumed(&mut self.context, call) else {
            return;
        };
        self.logs.ask_again(resume.session);

        let state = self.context.state();
        self.planning.session_resumed(state, resume.session);

        let batch = InstructionBatch::for_resumed_session(state, &resume);
        let index = state.applied_index();
        self.instruct(resume.session, index, &batch);
    }

    /// Answers a unary call with the outcome of its command.
    fn write_decided(&mut self, call: CallId, waiter: Waiter, outcome: Result<Outcome, Rejection>) {
        match outcome {
            Ok(Outcome::Schedule(outcome)) if matches!(waiter, Waiter::Write(_)) => {
                self.schedules
                    .handlers()
                    .answer_write(&mut self.context, call, &outcome);
            }
            Ok(outcome) => self.parts().answer_write(call, waiter, outcome),
            // The submit's parts were lost in a change of leader: the client sends the whole submit again.
            Err(rejection) if rejection.reason == ErrorReason::PartNotFound => {
                self.context.finish(call, Err(refusal::leader_changed()));
            }
            Err(rejection) => self.context.finish(call, Err(rejection.into())),
        }
    }

    /// Fails the waiter of a command that was dropped, or whose outcome is unknown here.
    fn abandon(&mut self, waiter: Waiter, why: Refusal) {
        match waiter {
            Waiter::Nobody | Waiter::Renewal { .. } => {}
            Waiter::Expiry(session) => self.sessions.expiry_lost(session),
            Waiter::Reclaim(session) => self.sessions.reclaim_lost(session),
            Waiter::Timetable(id) => self.schedules.settled(id),
            Waiter::Plan => self.planning.dropped(self.context.now_ms()),
            Waiter::Upkeep => self.history.upkeep_ended(self.context.now_ms(), true),
            Waiter::Write(call) | Waiter::Jobs(call) | Waiter::Removal(call) | Waiter::Mark(call)
            | Waiter::Exec(call)
            | Waiter::OpenSession(call)
            | Waiter::Resume(call)
            // The worker comes back and is told from where to send again.
            | Waiter::Report { call, .. }
            // The client reconnects too, and resends its unanswered jobs.
            | Waiter::Stream { call, .. } => self.context.finish(call, Err(why)),
        }
    }

    /// Handles a proposed entry that will never be committed.
    fn dropped(&mut self, sequence: u64) {
        self.tick_in_flight = false;
        self.consistency.landed();
        self.tick_not_before_ms = self.context.now_ms() + limits::DROPPED_PAUSE_MS;

        for waiter in self.context.dropped(sequence) {
            self.abandon(waiter, refusal::leader_changed());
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
        self.planning.reset();
        self.pools.start_leading(term);
        self.tick_in_flight = false;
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
            self.abandon(waiter, refusal::leader_changed());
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
            IncomingRequest::Worker(message) => self.worker_message(call, message),
            IncomingRequest::Stream(message) => self.streams.message(
                &mut self.context,
                &self.consistency,
                &mut self.rate_limiter,
                call,
                message,
            ),
        }
    }

    /// Lends the parts that calls need to the routing table.
    fn parts(&mut self) -> Parts<'_> {
        let Self {
            context,
            specs,
            sessions,
            history,
            consistency,
            inputs,
            execs,
            logs,
            watches,
            streams,
            rate_limiter,
            pools,
            progress,
            schedules,
            ..
        } = self;
        Parts {
            context,
            specs,
            sessions,
            history,
            consistency,
            inputs,
            execs,
            logs,
            watches,
            streams,
            rate_limiter,
            pools,
            progress,
            schedules,
        }
    }

    /// A worker's message goes to the part of the core that it is for.
    fn worker_message(&mut self, call: CallId, message: WorkerMessage) {
        let Self {
            context,
            sessions,
            history,
            specs,
            ..
        } = self;

        match (sessions.session_of(call), message.message) {
            (Some(session), Some(Message::LogData(data))) => {
                self.logs.data(context, history, session, data)
            }
            (Some(session), Some(Message::WantInput(want))) => {
                self.inputs.want(context, specs, sessions, session, want)
            }
            (Some(_), Some(Message::Exec(answer))) => self.execs.answered(context, call, answer),
            (session, Some(Message::Report(mut report))) => {
                self.inputs.take_counts(context, session, &mut report);
                sessions.message(context, call, Some(Message::Report(report)));
            }
            (_, message) => sessions.message(context, call, message),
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
            self.instruct(session, no_index, &InstructionBatch::of_hints(changes));
        }

        self.guard_planning(Planning::plan);
    }

    /// Runs a step of the planner of grants, and handles its panic.
    fn guard_planning(&mut self, step: PlanningStep) {
        let heard = self.sessions.heard();
        let caches = self.sessions.caches();

        let result = self.planning_guard.run(&mut self.context, |context| {
            step(&mut self.planning, context, heard, caches)
        });
        let Err(panic) = result else {
            return;
        };

        let rehearsal = |state: &State| drop(self.planning.next_plan(state, heard, caches));
        self.planning_guard
            .cancel_faulty_jobs(&mut self.context, panic, rehearsal);
    }

    /// Evaluates the pools. After a panic their soft state may be half changed, so it begins again as at a new leader.
    fn scale_pools(&mut self) {
        let heard = self.sessions.heard();
        let has_granted = self.planning.has_just_granted();

        let result = self.pools_guard.run(&mut self.context, |context| {
            self.pools.tick(context, heard, has_granted)
        });
        let Err(panic) = result else {
            return;
        };
        if let Leadership::Leading { term, .. } = self.context.leadership() {
            self.pools.start_leading(term);
        }

        let settings = self.context.settings().clone();
        let now_ms = self.context.now_ms();
        let wall_ms = self.context.wall_ms();
        let rehearsal = |state: &State| {
            let mut context = Context::new(settings.clone(), state.applied_index(), state.clone());
            context.set_time(now_ms, wall_ms);
            Pools::default().tick(&mut context, heard, false);
        };
        self.pools_guard
            .cancel_faulty_jobs(&mut self.context, panic, rehearsal);
    }

    /// Proposes a `Tick` when a timer has expired or spending must be metered. It proposes no further one until an
    /// entry of its own is applied or dropped.
    fn fire_timers(&mut self) {
        let is_paused = self.context.now_ms() < self.tick_not_before_ms;
        if self.tick_in_flight || is_paused || !self.context.is_tick_due() {
            return;
        }

        self.tick_in_flight = true;
        self.context
            .propose_urgent(Command::Tick(Tick {}), Waiter::Nobody);
    }

    /// Turns the waiting commands into entries, and refuses those that are too large for one.
    fn propose(&mut self) {
        self.guard_planning(Planning::plan_with_submits);

        for (waiter, refused) in self.context.take_refused() {
            self.abandon(waiter, refused);
        }

        if self.context.now_ms() >= self.entries_not_before_ms {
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

/// Whether an accepted command of this entry may have reduced a caller's rights.
fn has_taken_rights(entry: &Entry, applied: &Applied) -> bool {
    entry
        .commands
        .iter()
        .zip(&applied.outcomes)
        .any(|(command, outcome)| outcome.is_ok() && takes_rights(command))
}

/// Whether this command can reduce a caller's rights.
fn takes_rights(command: &proto::internal::Command) -> bool {
    match &command.command {
        Some(Command::SetRole(set)) => set.revoked,
        Some(Command::SetRevocation(set)) => !set.lifted,
        Some(Command::RevokeToken(_)) => true,
        _ => false,
    }
}
