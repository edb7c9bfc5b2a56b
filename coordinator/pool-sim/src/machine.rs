//! One machine and its worker, as the coordinator sees them.

use std::collections::BTreeMap;

use coordinator_core::{CallId, Input};
use proto::internal::{Caller, WorkerConnect, call_request::Request};
use proto::v1::{
    AttemptKey, Capacity, Cause, Ended, OpenSession, Report, ReportItem, Role, SpotNotice,
    WorkerMessage, open_session::Resume, report_item::Item, worker_message::Message,
};

/// The label of a worker that names its machine.
const MACHINE_LABEL: &str = "machine";

/// An attempt: job, ordinal of the task, number.
pub(crate) type Key = (u64, u32, u32);

pub(crate) fn key(attempt: &AttemptKey) -> Key {
    (attempt.job_id, attempt.ordinal, attempt.attempt)
}

fn attempt((job_id, ordinal, attempt): Key) -> AttemptKey {
    AttemptKey {
        job_id,
        ordinal,
        attempt,
    }
}

/// A machine from its start to its end.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    /// The position of its pool in the terms.
    pub pool: usize,
    /// The machine's name in the grid.
    pub name: String,
    /// The name of the machine's worker.
    pub worker: String,
    /// The time when billing for the machine began.
    pub since_ms: u64,
    /// The stream of the machine's worker, once that has joined.
    pub call: Option<CallId>,
    session: Option<u64>,
    /// The leader has opened or taken up the machine's session on this stream.
    is_attached: bool,
    /// Whether the machine has got a Spot interruption notice.
    pub reclaimed: bool,
    /// The running attempts, each with the time of its start.
    pub running: BTreeMap<Key, u64>,
    connection: u64,
    /// The number of report items sent in this session.
    reported: u64,
    /// Report items that are not sent yet.
    unsaid: Vec<ReportItem>,
}

impl Machine {
    pub fn new(pool: usize, name: String, worker: String, since_ms: u64) -> Self {
        Self {
            pool,
            name,
            worker,
            since_ms,
            ..Self::default()
        }
    }

    /// The worker's inputs to the leader when it joins, or reconnects after losing its stream.
    pub fn connect(&mut self, call: CallId, pool: &str, capacity: Capacity) -> [Input; 2] {
        (self.call, self.is_attached) = (Some(call), false);
        self.connection += 1;
        let unsaid = self.unsaid.iter().filter_map(|item| item.attempt);
        let held = self
            .running
            .keys()
            .map(|key| attempt(*key))
            .chain(unsaid)
            .collect();
        let resume = self.session.map(|session| Resume {
            session,
            connection: self.connection,
            held,
            ..Resume::default()
        });
        // An instance of a group is known by its worker's name.
        let is_named = self.name == self.worker;
        let label = is_named.then(|| (MACHINE_LABEL.to_owned(), self.name.clone()));
        let open = OpenSession {
            resume,
            pool: pool.to_owned(),
            labels: label.into_iter().collect(),
            capacity: Some(capacity),
            ..OpenSession::default()
        };
        let caller = Caller {
            name: self.worker.clone(),
            role: Role::Worker.into(),
            ..Caller::default()
        };
        let request = Request::WorkerConnect(WorkerConnect::default());
        [
            Input::Open {
                call,
                caller,
                request,
            },
            says(call, Message::Open(open)),
        ]
    }

    /// Notes that the leader has opened or resumed the session on this stream.
    pub fn opened(&mut self, session: u64) {
        (self.session, self.is_attached) = (Some(session), true);
    }

    /// Forgets the ended session and its attempts.
    pub fn forget_session(&mut self) {
        let fresh = Self::new(
            self.pool,
            std::mem::take(&mut self.name),
            std::mem::take(&mut self.worker),
            self.since_ms,
        );
        *self = Self {
            call: self.call,
            reclaimed: self.reclaimed,
            ..fresh
        };
    }

    /// Notes that the worker's stream has closed.
    pub fn disconnected(&mut self) {
        (self.call, self.is_attached) = (None, false);
    }

    /// Whether the worker has joined, and has nothing to run or to report.
    pub fn is_idle(&self) -> bool {
        self.call.is_some() && self.running.is_empty() && self.unsaid.is_empty()
    }

    fn stream(&self) -> Option<CallId> {
        self.call.filter(|_| self.is_attached)
    }

    /// The message with the Spot notice, if there is one and the worker has a session.
    pub fn notice(&self) -> Option<Input> {
        self.stream()
            .filter(|_| self.reclaimed)
            .map(|call| says(call, Message::SpotNotice(SpotNotice {})))
    }

    /// Ends an attempt; returns whether it was still running.
    pub fn end(&mut self, key: Key, cause: Cause, run_ms: u64) -> bool {
        let ended = Ended {
            cause: cause.into(),
            run_ms,
            retryable: true,
            ..Ended::default()
        };
        let is_running = self.running.remove(&key).is_some();
        if is_running {
            self.unsaid.push(ReportItem {
                attempt: Some(attempt(key)),
                item: Some(Item::Ended(ended)),
            });
        }
        is_running
    }

    /// The worker's pending report, once it has a session.
    pub fn report(&mut self) -> Option<Input> {
        let call = self.stream().filter(|_| !self.unsaid.is_empty())?;
        let items = std::mem::take(&mut self.unsaid);
        let first_sequence = self.reported + 1;
        self.reported += items.len() as u64;
        Some(says(
            call,
            Message::Report(Report {
                first_sequence,
                items,
            }),
        ))
    }
}

fn says(call: CallId, message: Message) -> Input {
    Input::Worker {
        call,
        message: WorkerMessage {
            message: Some(message),
        },
    }
}
