//! The test harness: the only coordinator of a grid.

use bytes::Bytes;
use coordinator_core::{CallId, Core, Effect, FleetOrder, Input, Settings};
use proto::internal::{
    Caller, Refusal, WorkerConnect, call_request::Request, call_response::Response,
};
use proto::v1::{
    AttemptKey, CoordinatorMessage, Ended, Instructions, JobSpec, OpenSession, Report, ReportItem,
    Role, WatchJobsResponse, WorkerMessage, coordinator_message::Message as Down, report_item,
    worker_message::Message as Up,
};
use scheduler::State;

use crate::sample;

pub const TERM: u64 = 2;

/// One coordinator whose proposals are committed at once, as in a grid of one, or by hand.
pub struct Harness {
    pub core: Core,
    pub index: u64,
    pub now_ms: u64,
    /// The wall clock's lead over `now_ms`; without one, the wall clock stands at 0.
    pub wall_lead_ms: Option<i64>,
    pub answers: Vec<(CallId, Response)>,
    pub finished: Vec<CallId>,
    /// The finished calls that were refused.
    pub refused: Vec<(CallId, Refusal)>,
    /// Machines that were to be started or stopped.
    pub fleet: Vec<Vec<FleetOrder>>,
    /// Every committed entry.
    pub log: Vec<Bytes>,
    /// Entries wait in `proposed`, and the newest round of reads in `round`, until the test lets them through.
    pub by_hand: bool,
    pub proposed: Vec<Bytes>,
    pub round: Option<u64>,
    /// Effects that are neither routine nor carried out here.
    pub others: Vec<Effect>,
}

pub fn settings() -> Settings {
    Settings::new("c".to_owned(), 7)
}

impl Harness {
    /// A follower with an empty log.
    pub fn new(settings: Settings) -> Self {
        Self {
            core: Core::new(settings, 0, State::new()),
            index: 0,
            now_ms: 1_000,
            wall_lead_ms: None,
            answers: Vec::new(),
            finished: Vec::new(),
            refused: Vec::new(),
            fleet: Vec::new(),
            log: Vec::new(),
            by_hand: false,
            proposed: Vec::new(),
            round: None,
            others: Vec::new(),
        }
    }

    /// A leader with the usual settings.
    pub fn leader() -> Self {
        Self::new(settings()).leading()
    }

    pub fn leading(mut self) -> Self {
        self.elect();
        self.start_leading();
        self
    }

    pub fn with_worker(mut self, number: u64) -> Self {
        self.connect_worker(number);
        self
    }

    pub fn wall_ms(&self) -> i64 {
        self.wall_lead_ms
            .map_or(0, |lead_ms| lead_ms + self.now_ms as i64)
    }

    pub fn step(&mut self, input: Input) {
        self.core.step(input, self.now_ms, self.wall_ms());
        loop {
            let effects = self.core.flush(self.now_ms, self.wall_ms());
            let is_last = effects.is_empty() || self.by_hand;
            effects
                .into_iter()
                .for_each(|effect| self.carry_out(effect));
            if is_last {
                return;
            }
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Propose { data, .. } if self.by_hand => self.proposed.push(data),
            Effect::Propose { data, .. } => self.commit(data),
            Effect::Read { context } if self.by_hand => self.round = Some(context),
            Effect::Read { context } => self.core.step(
                Input::ReadReady {
                    context,
                    index: self.index,
                },
                self.now_ms,
                self.wall_ms(),
            ),
            Effect::Respond { call, response } => self.answers.push((call, response)),
            Effect::Finish { call, result } => {
                self.finished.push(call);
                self.refused
                    .extend(result.err().map(|refusal| (call, refusal)));
            }
            Effect::AskCalendar { ticket, question } => {
                let answer = coordinator_core::calendar::answer(&question);
                self.core.step(
                    Input::Calendar { ticket, answer },
                    self.now_ms,
                    self.wall_ms(),
                );
            }
            Effect::Fleet(orders) => self.fleet.push(orders),
            Effect::Halt { reason } => panic!("{reason}"),
            Effect::Applied { .. } | Effect::KeepSegments { .. } | Effect::Report(_) => {}
            other => self.others.push(other),
        }
    }

    pub fn pass(&mut self, milliseconds: u64) {
        self.now_ms += milliseconds;
        self.step(Input::Tick);
    }

    pub fn commit(&mut self, data: Bytes) {
        assert!(
            data.len() <= proto::entry::MAX_BYTES,
            "an entry of {} bytes",
            data.len()
        );
        self.index += 1;
        self.log.push(data.clone());
        self.core.step(
            Input::Committed {
                index: self.index,
                term: TERM,
                data,
            },
            self.now_ms,
            self.wall_ms(),
        );
    }

    pub fn elect(&mut self) {
        self.step(Input::Role {
            term: TERM,
            leading: true,
        });
    }

    /// Commits the first entry of the term, which a new leader waits for.
    pub fn start_leading(&mut self) {
        self.commit(Bytes::new());
        self.step(Input::Tick);
    }

    pub fn change_leader(&mut self) {
        self.step(Input::Role {
            term: TERM,
            leading: false,
        });
        self.elect();
        self.start_leading();
    }

    pub fn open(&mut self, call: u64, caller: Caller, request: Request) {
        self.step(Input::Open {
            call: CallId(call),
            caller,
            request,
        });
    }

    /// Has a client make a call.
    pub fn ask(&mut self, call: u64, request: Request) {
        self.open(call, sample::caller("ann", Role::Client), request);
    }

    /// Makes a call that ends at once, and returns its answer or the reason of its refusal.
    pub fn call(&mut self, caller: Caller, request: Request) -> Result<Response, String> {
        let call = 1_000 + self.finished.len() as u64;
        self.open(call, caller, request);
        let answer = self
            .answers
            .iter()
            .find(|(to, _)| to.0 == call)
            .map(|(_, answer)| answer.clone());
        answer.ok_or_else(|| {
            self.refused
                .iter()
                .find(|(to, _)| to.0 == call)
                .unwrap()
                .1
                .reason
                .clone()
        })
    }

    pub fn submit(&mut self, call: u64, spec: JobSpec) {
        self.ask(call, sample::submit("", spec));
    }

    pub fn connect(&mut self, call: u64, caller: Caller, open: OpenSession) {
        self.open(
            call,
            caller,
            Request::WorkerConnect(WorkerConnect::default()),
        );
        self.say(call, Up::Open(open));
    }

    pub fn connect_worker(&mut self, number: u64) {
        self.connect(
            number,
            sample::caller(&format!("worker-{number}"), Role::Worker),
            sample::opening(),
        );
    }

    /// Sends a message on a worker's stream.
    pub fn say(&mut self, worker: u64, message: Up) {
        self.step(Input::Worker {
            call: CallId(worker),
            message: WorkerMessage {
                message: Some(message),
            },
        });
    }

    /// Has a worker report the end of an attempt, whether or not it holds that attempt.
    pub fn report_end(
        &mut self,
        worker: u64,
        first_sequence: u64,
        attempt: AttemptKey,
        ended: Ended,
    ) {
        let items = vec![ReportItem {
            attempt: Some(attempt),
            item: Some(report_item::Item::Ended(ended)),
        }];
        self.say(
            worker,
            Up::Report(Report {
                first_sequence,
                items,
            }),
        );
    }

    /// The messages sent to a worker since the last call.
    pub fn heard(&mut self, worker: u64) -> Vec<Down> {
        let told = self
            .answers
            .extract_if(.., |(call, _)| *call == CallId(worker));
        told.filter_map(|(_, response)| match response {
            Response::Coordinator(CoordinatorMessage { message }) => message,
            _ => None,
        })
        .collect()
    }

    /// The instructions among the messages sent to a worker.
    pub fn instructions(&mut self, worker: u64) -> Vec<Instructions> {
        let instructions = |message| {
            if let Down::Instructions(given) = message {
                Some(given)
            } else {
                None
            }
        };
        self.heard(worker)
            .into_iter()
            .filter_map(instructions)
            .collect()
    }

    /// The messages sent to a watch.
    pub fn told(&self, call: u64) -> Vec<WatchJobsResponse> {
        let of_watch = |(to, response): &'_ (CallId, Response)| match response {
            Response::WatchJobs(news) if *to == CallId(call) => Some(news.clone()),
            _ => None,
        };
        self.answers.iter().filter_map(of_watch).collect()
    }

    pub fn sessions(&self) -> Vec<(CallId, u64)> {
        let opened = |(call, response): &(CallId, Response)| match response {
            Response::Coordinator(CoordinatorMessage {
                message: Some(Down::Opened(opened)),
            }) => Some((*call, opened.session)),
            _ => None,
        };
        self.answers.iter().filter_map(opened).collect()
    }
}
