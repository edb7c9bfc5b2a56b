//! Commands on their way into the log: waiting commands are batched into entries, and outcomes matched to waiters.
//!
//! Workers' reports and the upkeep of sessions go before submits. An entry is found again by its proposer and sequence;
//! the log keeps the order of one leader's entries, so that a sequence which is passed over was lost.
//!
//! *Invariant*: no command is larger than [`limits::MAX_COMMAND_BYTES`]. This module checks every proposal.

mod size;

use std::collections::VecDeque;

use proto::internal::{Command, Entry, Refusal, command};

use crate::{jobs::answers::TaskAnswer, limits, messages::CallId};

/// The most bytes that a command's tag and length add to an entry.
const COMMAND_FRAMING_BYTES: usize = 6;

/// The receiver of a command's outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Waiter {
    Nobody,
    /// A call that is answered with the command's subject: a job, a blob, a queue.
    Write(CallId),
    /// A call that is answered with all jobs of a submit, as a list.
    Jobs(CallId),
    /// A call that is answered without its subject, which is gone by then.
    Removal(CallId),
    /// A call that is answered with the index of the mark.
    Mark(CallId),
    /// The start of a command beside a task waits for its audit record.
    Exec(CallId),
    /// A worker's stream asked for a new session.
    OpenSession(CallId),
    /// A worker's stream takes its session up again, now that everything in front is decided.
    Resume(CallId),
    Report {
        call: CallId,
        /// The tasks' answers, which are stored once their ends are accepted.
        answers: Vec<TaskAnswer>,
    },
    /// A stream that is answered with the outcomes of one message's jobs; the last message ends it.
    Stream {
        call: CallId,
        closing: bool,
    },
    /// A renewal that is answered once the note of its session's silence is cleared.
    Renewal {
        call: CallId,
        session: u64,
        nonce: u64,
    },
    /// This session is to end.
    Expiry(u64),
    /// This session is to drain: its machine is taken back.
    Reclaim(u64),
    Plan,
    /// The leader's own upkeep of the history and of the rules.
    Upkeep,
    /// The firing of the schedule with this id, or with `None` the end of delays.
    Timetable(Option<u64>),
}

#[derive(Debug)]
struct QueuedCommand {
    command: Command,
    size: usize,
    waiter: Waiter,
}

/// An entry that was proposed and not applied yet.
#[derive(Debug)]
struct InFlight {
    sequence: u64,
    waiters: Vec<Waiter>,
}

/// All commands between a call and its outcome.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    next_sequence: u64,
    urgent: VecDeque<QueuedCommand>,
    ordinary: VecDeque<QueuedCommand>,
    bytes: usize,
    in_flight: VecDeque<InFlight>,
    /// Waiters whose commands were too large to be proposed, and why.
    refused: Vec<(Waiter, Refusal)>,
}

impl Proposals {
    /// Puts a command that keeps work or sessions going in front of all submits.
    pub(crate) fn push_urgent(&mut self, command: command::Command, waiter: Waiter) {
        let queued = self.admit(command, waiter);
        self.urgent.extend(queued);
    }

    /// Queues a command at the back; `Err` when the queue is full.
    pub(crate) fn push(&mut self, command: command::Command, waiter: Waiter) -> Result<(), ()> {
        if self.bytes > limits::MAX_WAITING_BYTES {
            return Err(());
        }
        self.push_last(command, waiter);
        Ok(())
    }

    /// Counts a command's bytes as waiting, and returns it for a queue. A command that is too large for an entry is
    /// dropped instead, and its waiter is kept for [`Self::take_refused`].
    fn admit(&mut self, command: command::Command, waiter: Waiter) -> Option<QueuedCommand> {
        let command = Command {
            command: Some(command),
        };
        let size = command.encoded_len() + COMMAND_FRAMING_BYTES;
        if let Some(refused) = size::too_large(&command, size) {
            self.refused.push((waiter, refused));
            return None;
        }

        self.bytes += size;
        Some(QueuedCommand {
            command,
            size,
            waiter,
        })
    }

    /// The waiters whose commands were refused since the last time.
    pub(crate) fn take_refused(&mut self) -> Vec<(Waiter, Refusal)> {
        std::mem::take(&mut self.refused)
    }

    /// The commands of the next entry, if no entry is in flight and they are small, at most `most` in number, and
    /// include a submit.
    pub(crate) fn lonely_submits(&self, most: usize) -> Option<Vec<Command>> {
        let count = self.urgent.len() + self.ordinary.len();
        if !self.in_flight.is_empty() || count > most || self.fills_large_entry() {
            return None;
        }

        let queued = self.urgent.iter().chain(&self.ordinary);
        let commands: Vec<Command> = queued.map(|queued| queued.command.clone()).collect();
        let has_submit = commands
            .iter()
            .any(|command| matches!(command.command, Some(command::Command::SubmitJobs(_))));

        has_submit.then_some(commands)
    }

    fn fills_large_entry(&self) -> bool {
        self.bytes >= limits::LARGE_ENTRY_BYTES
    }

    /// Queues a command at the back, ignoring the queue's size limit.
    pub(crate) fn push_last(&mut self, command: command::Command, waiter: Waiter) {
        let queued = self.admit(command, waiter);
        self.ordinary.extend(queued);
    }

    /// Batches waiting commands into the next entry, and returns it with its sequence. `None` if no command waits, or
    /// too many entries are in flight.
    pub(crate) fn next_entry(
        &mut self,
        proposer: u64,
        time_ms: u64,
        wall_ms: i64,
    ) -> Option<(u64, Entry)> {
        let is_empty = self.urgent.is_empty() && self.ordinary.is_empty();
        if is_empty || self.in_flight.len() >= self.max_in_flight() {
            return None;
        }

        let mut commands = Vec::new();
        let mut waiters = Vec::new();
        let mut entry_bytes = 0;
        while let Some(queued) = self.pop_if_it_fits(entry_bytes) {
            entry_bytes += queued.size;
            commands.push(queued.command);
            waiters.push(queued.waiter);
        }
        self.bytes -= entry_bytes;

        self.next_sequence += 1;
        let sequence = self.next_sequence;
        self.in_flight.push_back(InFlight { sequence, waiters });

        let entry = Entry {
            proposer,
            sequence,
            time_ms,
            wall_ms,
            commands,
        };
        Some((sequence, entry))
    }

    /// The limit on entries in flight. It is lower while few bytes wait, so that small commands gather into batches.
    fn max_in_flight(&self) -> usize {
        if self.fills_large_entry() {
            limits::MAX_IN_FLIGHT_ENTRIES
        } else {
            limits::MAX_IN_FLIGHT_SMALL_ENTRIES
        }
    }

    /// Takes the next command, urgent ones first, if an entry of `entry_bytes` has space for it. An empty entry takes any.
    fn pop_if_it_fits(&mut self, entry_bytes: usize) -> Option<QueuedCommand> {
        let queue = if self.urgent.is_empty() {
            &mut self.ordinary
        } else {
            &mut self.urgent
        };

        queue.pop_front_if(|next| {
            entry_bytes == 0 || entry_bytes + next.size <= limits::MAX_ENTRY_BYTES
        })
    }

    /// The waiters of an applied entry, one for each of its commands, and those of entries that it passed over.
    pub(crate) fn settle(&mut self, sequence: u64) -> (Vec<Waiter>, Vec<Waiter>) {
        let mut lost = Vec::new();
        while let Some(front) = self
            .in_flight
            .pop_front_if(|front| front.sequence <= sequence)
        {
            if front.sequence == sequence {
                return (front.waiters, lost);
            }
            lost.extend(front.waiters);
        }
        (Vec::new(), lost)
    }

    /// The waiters of an entry that will never be committed.
    pub(crate) fn dropped(&mut self, sequence: u64) -> Vec<Waiter> {
        let Some(position) = self
            .in_flight
            .iter()
            .position(|entry| entry.sequence == sequence)
        else {
            return Vec::new();
        };

        let entry = self.in_flight.remove(position).expect("it was found above");
        entry.waiters
    }

    /// Leadership is gone: all waiters, of entries whose fate is unknown and of commands that were never proposed.
    pub(crate) fn abandon(&mut self) -> Vec<Waiter> {
        self.bytes = 0;
        let in_flight = self
            .in_flight
            .drain(..)
            .flat_map(|in_flight| in_flight.waiters);
        let waiting = self
            .urgent
            .drain(..)
            .chain(self.ordinary.drain(..))
            .map(|waiting| waiting.waiter);
        let refused = self.refused.drain(..).map(|(waiter, _)| waiter);
        in_flight.chain(waiting).chain(refused).collect()
    }

    /// Bytes of commands that wait for an entry.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proto::internal::{PutBlob, Tick};

    fn put(bytes: usize) -> command::Command {
        command::Command::PutBlob(PutBlob {
            data: vec![7; bytes].into(),
            ..PutBlob::default()
        })
    }

    #[test]
    fn all_that_wait_become_one_entry_and_what_keeps_work_going_is_first() {
        let mut proposals = Proposals::default();
        proposals.push(put(1), Waiter::Write(CallId(1))).unwrap();
        proposals.push(put(2), Waiter::Write(CallId(2))).unwrap();
        proposals.push_urgent(command::Command::Tick(Tick {}), Waiter::Nobody);
        let (sequence, entry) = proposals.next_entry(9, 5, 6).unwrap();
        assert_eq!((sequence, entry.commands.len(), entry.time_ms), (1, 3, 5));
        assert!(matches!(
            entry.commands[0].command,
            Some(command::Command::Tick(_))
        ));
        let (waiters, lost) = proposals.settle(1);
        assert_eq!(
            waiters,
            [
                Waiter::Nobody,
                Waiter::Write(CallId(1)),
                Waiter::Write(CallId(2))
            ]
        );
        assert!(lost.is_empty());
        assert!(proposals.waiting_bytes() == 0);
    }

    #[test]
    fn an_entry_never_exceeds_its_bound() {
        let mut proposals = Proposals::default();
        for call in 0..10 {
            proposals
                .push(put(200 << 10), Waiter::Write(CallId(call)))
                .unwrap();
        }
        let mut commands = 0;
        while let Some((_, entry)) = proposals.next_entry(1, 0, 0) {
            assert!(proto::entry::encode(&entry).len() <= proto::entry::MAX_BYTES);
            commands += entry.commands.len();
        }
        assert_eq!(commands, 10);
    }

    #[test]
    fn small_commands_wait_for_company_while_two_entries_are_on_their_way_and_large_ones_do_not() {
        let mut proposals = Proposals::default();
        let push =
            |proposals: &mut Proposals, bytes| proposals.push(put(bytes), Waiter::Nobody).unwrap();
        for sequence in 1..=2 {
            push(&mut proposals, 10);
            assert_eq!(proposals.next_entry(1, 0, 0).unwrap().0, sequence);
        }
        push(&mut proposals, 10);
        assert!(proposals.next_entry(1, 0, 0).is_none());
        push(&mut proposals, limits::LARGE_ENTRY_BYTES);
        assert_eq!(proposals.next_entry(1, 0, 0).unwrap().1.commands.len(), 2);
        push(&mut proposals, 10);
        push(&mut proposals, 10);
        assert!(proposals.next_entry(1, 0, 0).is_none());
        proposals.settle(2);
        assert_eq!(proposals.next_entry(1, 0, 0).unwrap().1.commands.len(), 2);
    }

    #[test]
    fn an_entry_that_was_passed_over_is_lost() {
        let mut proposals = Proposals::default();
        proposals.push(put(1), Waiter::Write(CallId(1))).unwrap();
        proposals.next_entry(1, 0, 0).unwrap();
        proposals.push(put(1), Waiter::Write(CallId(2))).unwrap();
        proposals.next_entry(1, 0, 0).unwrap();
        assert_eq!(
            proposals.settle(2),
            (
                vec![Waiter::Write(CallId(2))],
                vec![Waiter::Write(CallId(1))]
            )
        );
    }
}
