//! The context that all parts of a core share: the state, the time, the open calls, and the queues for effects,
//! proposals and reads.
//!
//! A part borrows the desk while it runs, and keeps its own state private. Only [`super::Core`] changes the replicated
//! state and the leadership.

use std::borrow::Cow;

use proto::internal::{Refusal, call_response::Response, command::Command};
use proto::v1::{CoordinatorMessage, coordinator_message::Message};
use scheduler::{Code, Pool, State};

use crate::{
    calls::Calls,
    clock::Clock,
    limits,
    messages::{CallId, Effect},
    note_budget::NoteBudget,
    observer::{Observer, Work},
    proposals::{Proposals, Waiter},
    reads::{Reader, Reads},
    refusal,
    settings::Settings,
    wall::Wall,
};

/// Whether this coordinator leads, and since when it may act on it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Leadership {
    Following,
    /// Elected, but the first entry of the term is not applied: older entries may still come in front of it.
    Elected {
        term: u64,
    },
    /// Everything of earlier terms is applied.
    Leading {
        term: u64,
        clock: Clock,
    },
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Desk {
    pub(super) settings: Settings,
    pub(super) state: State,
    pub(super) applied: u64,
    pub(super) leadership: Leadership,
    pub(super) now_ms: u64,
    pub(super) wall: Wall,
    pub(super) calls: Calls,
    /// Calls that have ended, and of which the parts of the core are still to hear.
    pub(super) ended: Vec<CallId>,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    pub(super) effects: Vec<Effect>,
    pub(super) observer: Observer,
    /// The disk is almost full: no new work is accepted while this coordinator leads.
    pub(super) disk_is_low: bool,
    notes: NoteBudget,
}

impl Desk {
    pub(super) fn new(settings: Settings, applied: u64, state: State) -> Self {
        Self {
            settings,
            state,
            applied,
            leadership: Leadership::Following,
            now_ms: 0,
            wall: Wall::default(),
            calls: Calls::default(),
            ended: Vec::new(),
            proposals: Proposals::default(),
            reads: Reads::default(),
            effects: Vec::new(),
            observer: Observer::default(),
            disk_is_low: false,
            notes: NoteBudget::default(),
        }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The largest workers that could ever be launched, as the configuration and pools have them; none: nobody knows.
    pub(crate) fn ceilings(&self) -> Cow<'_, [Pool]> {
        let known = &self.settings.pools;
        match known.is_empty() || !self.state.has_pools() {
            true => known.into(),
            false => self.state.ceilings(known).into(),
        }
    }

    /// The replicated state as far as it is applied here.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Highest index that is applied; entries without commands count.
    pub(crate) fn applied_index(&self) -> u64 {
        self.applied
    }

    /// Local time, which never goes back.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Log time, as far as this coordinator knows it.
    pub(crate) fn log_ms(&self) -> u64 {
        match self.leadership {
            Leadership::Leading { clock, .. } => clock.at(self.now_ms).max(self.state.time_ms()),
            Leadership::Following | Leadership::Elected { .. } => self.state.time_ms(),
        }
    }

    /// The time of day, for people alone.
    pub(crate) fn wall_ms(&self) -> i64 {
        self.wall.at(self.now_ms)
    }

    /// What this machine's clock shows, right or wrong.
    pub(crate) fn own_wall_ms(&self) -> i64 {
        self.wall.own_at(self.now_ms)
    }

    /// Whether the audit log takes another note about a caller now; if so, it is counted.
    pub(crate) fn may_note(&mut self, caller: &str) -> bool {
        self.notes.take(caller, self.now_ms)
    }

    /// The open calls, and whose they are.
    pub(crate) fn calls(&self) -> &Calls {
        &self.calls
    }

    /// Tells the observer which piece of work the core begins.
    pub(crate) fn begin(&self, work: Work) {
        self.observer.tell(work);
    }

    /// Proposes a command behind those that wait.
    ///
    /// A caller's command that is too new for a member, malformed or beyond a limit is refused here and never replicated.
    /// Other rejections depend on entries that may still be on their way, so the log decides them.
    pub(crate) fn propose(&mut self, command: Command, waiter: Waiter) -> Result<(), Refusal> {
        self.state.admit_kind(&command)?;
        // A command that is too large for an entry is refused for its size, with a better hint.
        if matches!(waiter, Waiter::Write(_) | Waiter::Jobs(_) | Waiter::Removal(_))
            && let Err(rejection) = self.state.admit(&command)
            && rejection.code == Code::InvalidArgument
            && command.encoded_len() <= limits::COMMAND_BYTES
        {
            return Err(rejection.into());
        }
        self.proposals.push(command, waiter).map_err(|()| refusal::overloaded("writes"))
    }

    /// Proposes a command that keeps work or sessions going, in front of all submits.
    pub(crate) fn propose_urgent(&mut self, command: Command, waiter: Waiter) {
        self.proposals.push_urgent(command, waiter);
    }

    /// Proposes a command at the back of the queue, ignoring the queue's size limit.
    pub(crate) fn propose_last(&mut self, command: Command, waiter: Waiter) {
        self.proposals.push_last(command, waiter);
    }

    /// See [`Proposals::lonely_submits`].
    pub(crate) fn lonely_submits(&self, most: usize) -> Option<Vec<proto::internal::Command>> {
        self.proposals.lonely_submits(most)
    }

    /// Has a read answered once a round has confirmed leadership.
    pub(crate) fn read(&mut self, reader: Reader) {
        self.reads.push(reader);
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Sends a message to a caller who is still there.
    pub(crate) fn respond(&mut self, call: CallId, response: Response) {
        if self.calls.contains(call) {
            self.effects.push(Effect::Respond { call, response });
        }
    }

    pub(crate) fn send_worker(&mut self, call: CallId, message: Message) {
        self.respond(call, Response::Coordinator(CoordinatorMessage { message: Some(message) }));
    }

    /// Answers a unary call.
    pub(crate) fn reply(&mut self, call: CallId, response: Response) {
        self.respond(call, response);
        self.finish(call, Ok(()));
    }

    /// Ends a call. The parts of the core drop their state for it after the current step.
    pub(crate) fn finish(&mut self, call: CallId, result: Result<(), Refusal>) {
        if self.calls.remove(call) {
            self.ended.push(call);
            self.effects.push(Effect::Finish { call, result: result.map_err(refusal::shortened) });
        }
    }

    /// Refuses what would add to the log without end while the disk is almost full. What workers report, renewals and
    /// cancels go on: they are what makes room again, and the surroundings keep a reserve for them.
    pub(crate) fn check_disk(&self) -> Result<(), Refusal> {
        if !self.disk_is_low {
            return Ok(());
        }
        let message =
            format!("the disk of the leader is almost full: {}; no new jobs until there is room", self.settings.disk);
        let hint = "free or add space there, or move leadership to a coordinator with room: `millgrid cluster \
                    transfer-leader NAME`";
        Err(refusal::refusal(Code::ResourceExhausted, refusal::DISK_LOW, message, hint))
    }
}
