//! The core thread's inbox, in three lanes: consensus, then workers, then clients. The last two are bounded, so that a
//! flood of submits is refused before memory grows, and never delays a renewal or an end.

use std::{
    collections::VecDeque,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use coordinator_core::Input;
use proto::internal::call_request;
use proto::v1::{MemberStatus, worker_message};
use scheduler::{Archive, Segment, State};
use tokio::sync::oneshot;

/// Calls of clients that may wait, and their bytes.
const CLIENT_CALLS: usize = 16_384;
const CLIENT_BYTES: usize = 64 << 20;
/// Messages of workers that may wait, and their bytes.
const WORKER_MESSAGES: usize = 131_072;
const WORKER_BYTES: usize = 128 << 20;
/// Messages of the bounded lanes that one round of the core takes.
const ROUND: usize = 4_096;
/// Committed entries of this total weight wake the core even if no caller waits for them. A read at a follower therefore
/// finds little left to apply.
const DEFERRED_WEIGHT: usize = 16 << 10;
/// An entry's weight is its bytes plus this, which limits the number of small entries.
const ENTRY_WEIGHT: usize = 1 << 10;

/// Segments of the history, decoded; absent when no member that can be reached has one of them.
pub type Archives = Option<Vec<Arc<Archive>>>;

/// A message to the core thread.
pub enum Message {
    /// An input from the replica, another thread, or a call.
    Input(Input),
    /// Waits for the digest after `digest_index` (0: the newest).
    MemberStatus {
        digest_index: u64,
        answer: oneshot::Sender<MemberStatus>,
    },
    /// Asks for a clone of the state.
    State { answer: oneshot::Sender<State> },
    /// Asks for segments of the history.
    Archives {
        segments: Vec<(u32, Segment)>,
        answer: oneshot::Sender<Archives>,
    },
}

/// The lane of a call's messages; all take the same lane, so that they stay in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Sessions: renewals and reports.
    Workers,
    /// All other calls.
    Clients,
}

impl Lane {
    /// The lane of a request.
    pub fn of(request: &call_request::Request) -> Lane {
        match request {
            call_request::Request::WorkerConnect(_) => Lane::Workers,
            _ => Lane::Clients,
        }
    }
}

/// The lane is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneFullError;

/// The result of draining the inbox.
#[derive(Debug, Clone, Copy)]
pub struct Drained {
    /// The core thread is to end.
    pub closed: bool,
    /// The batch includes messages of clients.
    pub clients: bool,
}

/// The core thread's inbox.
#[derive(Default)]
pub struct Inbox {
    lanes: Mutex<Lanes>,
    filled: Condvar,
}

#[derive(Default)]
struct Lanes {
    consensus: VecDeque<Message>,
    /// The weight of the entries in `consensus` that were added by [`Inbox::defer`].
    deferred_weight: usize,
    workers: Bounded,
    clients: Bounded,
    closed: bool,
    /// The core thread's sleep state; a sender wakes a sleeping thread once.
    asleep: WakeOn,
}

/// The lanes whose messages wake the core thread.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum WakeOn {
    /// The thread is awake.
    #[default]
    No,
    /// The thread wakes for messages of any lane.
    ForAll,
    /// The thread wakes for any lane except the clients'.
    ButForClients,
}

#[derive(Default)]
struct Bounded {
    messages: VecDeque<(Message, usize)>,
    bytes: usize,
}

/// Whether a message can wait for the core thread's next wake-up, which its tick soon causes: a renewal is answered
/// with many others, a tenth of a second later. Ten thousand workers renew 3,333 times a second.
fn can_wait(message: &Message) -> bool {
    let Message::Input(Input::Worker { message, .. }) = message else {
        return false;
    };
    matches!(message.message, Some(worker_message::Message::Renew(_)))
}

impl Lanes {
    fn nothing_but_clients(&self) -> bool {
        self.consensus.is_empty() && self.workers.messages.is_empty() && !self.closed
    }
}

impl Bounded {
    fn push(&mut self, message: Message, bytes: usize) {
        self.bytes += bytes;
        self.messages.push_back((message, bytes));
    }

    fn take(&mut self, into: &mut Vec<Message>) {
        let count = self.messages.len().min(ROUND);
        for (message, bytes) in self.messages.drain(..count) {
            self.bytes -= bytes;
            into.push(message);
        }
    }
}

impl Inbox {
    /// Adds an input that must never be dropped. The lane is unbounded, so senders must limit themselves.
    pub fn push(&self, input: Input) {
        let mut lanes = self.lanes();
        lanes.consensus.push_back(Message::Input(input));
        self.wake(lanes, None);
    }

    /// Adds a committed entry of `bytes` that no caller waits for. It keeps its place among the other inputs, and is
    /// applied when the core next wakes: for its tick, for another message, or because many such entries wait.
    pub fn defer(&self, entry: Input, bytes: usize) {
        let mut lanes = self.lanes();
        lanes.consensus.push_back(Message::Input(entry));
        lanes.deferred_weight += bytes + ENTRY_WEIGHT;

        if lanes.deferred_weight >= DEFERRED_WEIGHT {
            self.wake(lanes, None);
        }
    }

    /// Asks for this member's status.
    pub fn ask_status(&self, digest_index: u64) -> oneshot::Receiver<MemberStatus> {
        self.ask(|answer| Message::MemberStatus {
            digest_index,
            answer,
        })
    }

    /// Asks for a clone of the state, as far as it is applied here.
    pub fn ask_state(&self) -> oneshot::Receiver<State> {
        self.ask(|answer| Message::State { answer })
    }

    /// Asks for segments of the history; the core's thread only passes the question on.
    pub fn ask_archives(&self, segments: Vec<(u32, Segment)>) -> oneshot::Receiver<Archives> {
        self.ask(|answer| Message::Archives { segments, answer })
    }

    fn ask<T>(&self, question: impl FnOnce(oneshot::Sender<T>) -> Message) -> oneshot::Receiver<T> {
        let (answer, answered) = oneshot::channel();
        let mut lanes = self.lanes();
        lanes.consensus.push_back(question(answer));
        self.wake(lanes, None);
        answered
    }

    /// Adds a call or a worker's message of about so many bytes, if there is room.
    pub fn offer(&self, lane: Lane, message: Message, bytes: usize) -> Result<(), LaneFullError> {
        self.offer_or_return(lane, message, bytes)
            .map_err(|_| LaneFullError)
    }

    /// Like `offer`, but returns the message if the lane is full, so that it can be offered again.
    #[allow(clippy::result_large_err)] // It is moved once, and only while there is too much to do.
    pub fn offer_or_return(
        &self,
        lane: Lane,
        message: Message,
        bytes: usize,
    ) -> Result<(), Message> {
        let mut lanes = self.lanes();
        let (bounded, messages, limit) = match lane {
            Lane::Workers => (&mut lanes.workers, WORKER_MESSAGES, WORKER_BYTES),
            Lane::Clients => (&mut lanes.clients, CLIENT_CALLS, CLIENT_BYTES),
        };
        if bounded.messages.len() >= messages || bounded.bytes + bytes > limit {
            return Err(message);
        }
        let patient = can_wait(&message);
        bounded.push(message, bytes);
        if !patient {
            self.wake(lanes, Some(lane));
        }
        Ok(())
    }

    /// Adds a hang-up or an acknowledgement behind the call's earlier messages, even to a full lane. Such inputs are
    /// small, and there are only a few per open call.
    pub fn follow(&self, lane: Lane, input: Input) {
        let mut lanes = self.lanes();
        match lane {
            Lane::Workers => lanes.workers.push(Message::Input(input), 0),
            Lane::Clients => lanes.clients.push(Message::Input(input), 0),
        }
        self.wake(lanes, Some(lane));
    }

    /// Moves the waiting messages into `into`, in the order of the lanes; blocks for at most `wait`. Clients wait until
    /// `clients_from`.
    pub fn take(&self, into: &mut Vec<Message>, wait: Duration, clients_from: Instant) -> Drained {
        let mut now = Instant::now();
        let end = now + wait;
        let mut lanes = self.lanes();
        let mut shut = now < clients_from;
        while now < end
            && lanes.nothing_but_clients()
            && (shut || lanes.clients.messages.is_empty())
        {
            lanes.asleep = if shut {
                WakeOn::ButForClients
            } else {
                WakeOn::ForAll
            };
            let until = if shut { end.min(clients_from) } else { end };
            let waited = self
                .filled
                .wait_timeout(lanes, until.saturating_duration_since(now));
            (lanes, _) = waited.unwrap_or_else(PoisonError::into_inner);
            now = Instant::now();
            shut = now < clients_from;
        }
        lanes.asleep = WakeOn::No;
        lanes.deferred_weight = 0;
        into.extend(lanes.consensus.drain(..));
        lanes.workers.take(into);
        let before = into.len();
        if !shut {
            lanes.clients.take(into);
        }
        Drained {
            closed: lanes.closed,
            clients: into.len() > before,
        }
    }

    /// Ends the core thread.
    pub fn close(&self) {
        let mut lanes = self.lanes();
        lanes.closed = true;
        self.wake(lanes, None);
    }

    fn wake(&self, mut lanes: MutexGuard<'_, Lanes>, lane: Option<Lane>) {
        let wakes = match lanes.asleep {
            WakeOn::No => false,
            WakeOn::ForAll => true,
            WakeOn::ButForClients => lane != Some(Lane::Clients),
        };
        if wakes {
            lanes.asleep = WakeOn::No;
        }
        drop(lanes);
        // Notifying costs a system call even without a waiter, so it is done only when needed.
        if wakes {
            self.filled.notify_one();
        }
    }

    fn lanes(&self) -> MutexGuard<'_, Lanes> {
        // Poisoning is harmless: no code panics while the lanes are inconsistent.
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use coordinator_core::CallId;
    use proto::v1::WorkerMessage;

    use super::*;

    fn renewal(call: u64) -> Message {
        Message::Input(Input::Worker {
            call: CallId(call),
            message: WorkerMessage::default(),
        })
    }

    fn taken(inbox: &Inbox) -> Vec<u64> {
        let mut messages = Vec::new();
        inbox.take(&mut messages, Duration::ZERO, Instant::now());
        messages
            .into_iter()
            .map(|message| match message {
                Message::Input(Input::Worker { call, .. } | Input::Hangup { call }) => call.0,
                Message::Input(Input::Tick) => 0,
                _ => unreachable!(),
            })
            .collect()
    }

    #[test]
    fn consensus_goes_before_workers_and_workers_before_clients() {
        let inbox = Inbox::default();
        inbox.follow(Lane::Clients, Input::Hangup { call: CallId(3) });
        inbox.offer(Lane::Workers, renewal(2), 10).unwrap();
        inbox.push(Input::Tick);
        assert_eq!(taken(&inbox), [0, 2, 3]);
    }

    #[test]
    fn a_full_lane_of_clients_leaves_space_for_workers_and_for_hanging_up() {
        let inbox = Inbox::default();
        inbox
            .offer(Lane::Clients, renewal(1), CLIENT_BYTES)
            .unwrap();
        assert_eq!(
            inbox.offer(Lane::Clients, renewal(1), 1),
            Err(LaneFullError)
        );
        inbox.offer(Lane::Workers, renewal(2), 10).unwrap();
        inbox.follow(Lane::Clients, Input::Hangup { call: CallId(1) });
        assert_eq!(taken(&inbox), [2, 1, 1]);
        inbox
            .offer(Lane::Clients, renewal(1), CLIENT_BYTES)
            .unwrap();
    }

    #[test]
    fn deferred_entries_wake_the_core_only_when_many_wait() {
        let inbox = Inbox::default();
        let wakes = |bytes| {
            inbox.lanes().asleep = WakeOn::ForAll;
            inbox.defer(Input::Tick, bytes);
            inbox.lanes().asleep == WakeOn::No
        };

        assert!(!wakes(100));
        assert!(wakes(DEFERRED_WEIGHT));
        assert_eq!(taken(&inbox), [0, 0]);

        let small_entries = (1..100).find(|_| wakes(0));
        assert_eq!(small_entries, Some(DEFERRED_WEIGHT / ENTRY_WEIGHT));
    }

    #[test]
    fn closing_ends_the_wait() {
        let inbox = Inbox::default();
        inbox.close();
        let now = Instant::now();
        assert!(
            inbox
                .take(
                    &mut Vec::new(),
                    Duration::from_secs(60),
                    now + Duration::from_secs(90)
                )
                .closed
        );
    }

    #[test]
    fn clients_wait_until_their_time_and_nobody_else_does() {
        let inbox = Inbox::default();
        let mut messages = Vec::new();
        inbox.offer(Lane::Clients, renewal(1), 1).unwrap();
        let later = Instant::now() + Duration::from_secs(3_600);
        let taken = inbox.take(&mut messages, Duration::ZERO, later);
        assert!(!taken.clients);
        assert!(messages.is_empty());
        inbox.offer(Lane::Workers, renewal(2), 1).unwrap();
        let taken = inbox.take(&mut messages, Duration::from_secs(3_600), later);
        assert!(!taken.clients, "workers end the wait");
        assert!(messages.len() == 1, "workers end the wait");
        let taken = inbox.take(
            &mut messages,
            Duration::from_secs(3_600),
            Instant::now() + Duration::from_millis(1),
        );
        assert!(taken.clients, "so does the clients' time");
        assert!(messages.len() == 2, "so does the clients' time");
    }
}
