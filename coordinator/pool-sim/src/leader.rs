//! The coordinator's core as the leader of a grid of one: its proposals are committed at once.

use std::collections::VecDeque;

use bytes::Bytes;
use coordinator_core::{CallId, Core, Effect, FleetOrder, Input, Settings};
use proto::internal::{
    Caller, Command, Entry, ExpireSession, call_request::Request, call_response::Response, command,
};
use proto::v1::{AttemptKey, CoordinatorMessage, Role, coordinator_message::Message};
use scheduler::State;

/// Simulated workers never renew, and their sessions end only by [`Leader::expire`].
const NEVER_MS: u64 = u64::MAX / 8;

/// An output of the leader.
#[derive(Debug)]
pub(crate) enum LeaderOutput {
    /// A worker is to start the attempts of the first list, and to stop those of the second.
    Instructed(CallId, Vec<AttemptKey>, Vec<AttemptKey>),
    /// A worker's session was opened.
    Opened(CallId, u64),
    /// A worker's session is over: it begins anew.
    Over(CallId),
    /// A job was accepted, with this number.
    Accepted(CallId, u64),
    /// A call is over, and why if it was refused.
    Finished(CallId, Option<String>),
    /// A machine is to be started or stopped.
    Fleet(Vec<FleetOrder>),
}

/// A leader, its log and its clock.
#[derive(Debug)]
pub(crate) struct Leader {
    core: Core,
    index: u64,
    term: u64,
    now_ms: u64,
    /// The lead of the clock over log time, which stands still between a term's last entry and the next term.
    log_lag_ms: u64,
    /// Stored segments of the history that the core hasn't heard of yet.
    stored: VecDeque<u32>,
}

impl Leader {
    /// An elected leader with an empty state; see [`Settings::lazy_pools`].
    pub fn new(now_ms: u64, lazy_pools: bool) -> Self {
        let settings = Settings {
            lazy_pools,
            renew_interval_ms: NEVER_MS,
            session_lifetime_ms: NEVER_MS,
            silent_after_ms: NEVER_MS,
            session_expiry_ms: NEVER_MS,
            failover_expiry_ms: NEVER_MS,
            snapshot_bytes: u64::MAX,
            snapshot_commands: u64::MAX,
            ..Settings::new("forecast".to_owned(), 1)
        };
        let core = Core::new(settings, 0, State::new());
        let mut leader = Self {
            core,
            index: 0,
            term: 0,
            now_ms,
            log_lag_ms: 0,
            stored: VecDeque::new(),
        };
        leader.elect();
        // The new leader raises the rules version step by step to its own.
        leader.settle();
        leader
    }

    /// Begins a new term; the leader forgets everything that is not in the log.
    pub fn elect(&mut self) {
        if self.term > 0 {
            self.step(Input::Role {
                term: self.term + 1,
                leading: false,
            });
        }
        self.term += 1;
        self.step(Input::Role {
            term: self.term,
            leading: true,
        });
        self.commit(Bytes::new());
        self.log_lag_ms = self.now_ms - self.state().time_ms();
    }

    /// Ends a worker's session, if it has one, by the entry that a leader proposes when renewals stay away.
    pub fn expire(&mut self, worker: &str) {
        let Some((session, _)) = self.state().session_of(worker) else {
            return;
        };
        let expire = command::Command::ExpireSession(ExpireSession {
            session,
            reason: "its machine is gone".to_owned(),
        });
        let time_ms = self.now_ms - self.log_lag_ms;
        let wall_ms = self.now_ms as i64;
        let commands = vec![Command {
            command: Some(expire),
        }];
        self.commit(proto::entry::encode(&Entry {
            proposer: 0,
            sequence: 0,
            time_ms,
            wall_ms,
            commands,
        }));
    }

    /// The time before which the core does nothing by itself.
    pub fn wake_ms(&self) -> Option<u64> {
        self.core.wake_ms()
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn state(&self) -> &State {
        self.core.state()
    }

    /// Advances the clock.
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    pub fn step(&mut self, input: Input) {
        self.core.step(input, self.now_ms, self.now_ms as i64);
    }

    /// Makes a call as an admin.
    pub fn ask(&mut self, call: CallId, request: Request) {
        let caller = Caller {
            name: "forecast".to_owned(),
            role: Role::Client.into(),
            ..Caller::default()
        };
        self.step(Input::Open {
            call,
            caller,
            request,
        });
    }

    /// Ends a batch of inputs, with all that follows at this moment.
    pub fn settle(&mut self) -> Vec<LeaderOutput> {
        let mut told = Vec::new();
        loop {
            let outputs = self.core.flush(self.now_ms, self.now_ms as i64);
            if outputs.is_empty() {
                return told;
            }
            outputs
                .into_iter()
                .for_each(|output| told.extend(self.obey(output)));
            while let Some(number) = self.stored.pop_front() {
                self.step(Input::SegmentsHeld {
                    first: number,
                    last: number,
                });
            }
        }
    }

    fn commit(&mut self, data: Bytes) {
        self.index += 1;
        self.step(Input::Committed {
            index: self.index,
            term: self.term,
            data,
        });
    }

    fn obey(&mut self, output: Effect) -> Option<LeaderOutput> {
        match output {
            Effect::Propose { data, .. } => self.commit(data),
            Effect::Read { context } => self.step(Input::ReadReady {
                context,
                index: self.index,
            }),
            Effect::StoreSegment { number, .. } => self.stored.push_back(number),
            Effect::Fleet(orders) => return Some(LeaderOutput::Fleet(orders)),
            Effect::Finish { call, result } => {
                return Some(LeaderOutput::Finished(
                    call,
                    result.err().map(|refusal| refusal.message),
                ));
            }
            Effect::Respond { call, response } => return answer(call, response),
            Effect::Halt { reason } => {
                unreachable!("the core reads what it wrote itself: {reason}")
            }
            Effect::Applied { .. }
            | Effect::Snapshot { .. }
            | Effect::Digest { .. }
            | Effect::KeepSegments { .. }
            | Effect::ReadHistory { .. }
            | Effect::Summarize { .. }
            | Effect::DeclarationRefused { .. }
            | Effect::PanicSkipped { .. }
            | Effect::AskCalendar { .. }
            | Effect::Audit(_)
            | Effect::Report(_)
            | Effect::Split { .. } => {}
        }
        None
    }
}

fn answer(call: CallId, response: Response) -> Option<LeaderOutput> {
    match response {
        Response::Job(job) => Some(LeaderOutput::Accepted(call, job.id)),
        Response::Coordinator(CoordinatorMessage {
            message: Some(Message::Opened(opened)),
        }) => Some(LeaderOutput::Opened(call, opened.session)),
        Response::Coordinator(CoordinatorMessage {
            message: Some(Message::Ended(_)),
        }) => Some(LeaderOutput::Over(call)),
        Response::Coordinator(CoordinatorMessage {
            message: Some(Message::Instructions(instructions)),
        }) => {
            let grants = instructions
                .grants
                .into_iter()
                .filter_map(|grant| grant.attempt)
                .collect();
            let kills = instructions
                .kills
                .into_iter()
                .filter_map(|kill| kill.attempt)
                .collect();
            Some(LeaderOutput::Instructed(call, grants, kills))
        }
        _ => None,
    }
}
