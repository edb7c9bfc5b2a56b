//! Holds messages back until the writes that they acknowledge are on the disk.

use std::collections::VecDeque;

use raft::eraftpb::Message;

use crate::Write;

/// The messages of each `Ready` of raft-rs that isn't known to be persisted, oldest first.
pub(super) struct HeldMessages {
    queue: VecDeque<UnpersistedReady>,
    persisted_term: u64,
}

struct UnpersistedReady {
    number: u64,
    /// The replica's term when the `Ready` was taken.
    term: u64,
    write: WriteState,
    messages: Vec<Message>,
}

/// The progress of the write that belongs to a `Ready`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteState {
    /// The write is persisted, or there was nothing to write.
    Done,
    /// The write is on its way to the log, and needs no sync.
    AwaitsAppend,
    /// The write is on its way to the log, and must be synced.
    AwaitsSync,
}

impl WriteState {
    /// The state of a write that was just handed out, if there is one.
    pub(super) fn of(write: Option<&Write>) -> WriteState {
        match write {
            None => WriteState::Done,
            Some(write) if write.must_sync => WriteState::AwaitsSync,
            Some(_) => WriteState::AwaitsAppend,
        }
    }
}

/// Messages that are now safe to send.
pub(super) struct ReleasedMessages {
    /// The number of the last `Ready` that is persisted.
    pub last_number: u64,
    pub messages: Vec<Message>,
}

impl HeldMessages {
    pub(super) fn new(persisted_term: u64) -> HeldMessages {
        HeldMessages {
            queue: VecDeque::new(),
            persisted_term,
        }
    }

    /// The latest term that is known to be on the disk.
    pub(super) fn persisted_term(&self) -> u64 {
        self.persisted_term
    }

    /// Whether some write is on its way to the disk.
    pub(super) fn awaits_write(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn push(
        &mut self,
        number: u64,
        term: u64,
        write: WriteState,
        messages: Vec<Message>,
    ) {
        self.queue.push_back(UnpersistedReady {
            number,
            term,
            write,
            messages,
        });
    }

    /// Whether some write has to be synced still.
    pub(super) fn must_sync(&self) -> bool {
        self.queue
            .iter()
            .any(|ready| ready.write == WriteState::AwaitsSync)
    }

    /// Marks all writes up to `number` as persisted, and returns whether one of them needed a sync.
    pub(super) fn mark_persisted(&mut self, number: u64) -> bool {
        let mut was_synced = false;
        for ready in &mut self.queue {
            if ready.number > number {
                break;
            }
            was_synced |= ready.write == WriteState::AwaitsSync;
            ready.write = WriteState::Done;
        }
        was_synced
    }

    /// Removes every `Ready` before the first one that still waits for its write; `None` if there is none to remove.
    pub(super) fn release(&mut self) -> Option<ReleasedMessages> {
        let mut last_number = None;
        let mut messages = Vec::new();
        while let Some(ready) = self
            .queue
            .pop_front_if(|ready| ready.write == WriteState::Done)
        {
            last_number = Some(ready.number);
            self.persisted_term = ready.term;
            messages.extend(ready.messages);
        }

        Some(ReleasedMessages {
            last_number: last_number?,
            messages,
        })
    }
}
