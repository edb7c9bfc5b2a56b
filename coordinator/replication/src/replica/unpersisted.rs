//! Holds messages back until the writes that they acknowledge are on the disk.

use std::collections::VecDeque;

use raft::eraftpb::Message;

use crate::Write;

/// The messages of each `Ready` of raft-rs that isn't known to be persisted, oldest first.
#[derive(Default)]
pub(super) struct HeldMessages {
    queue: VecDeque<UnpersistedReady>,
}

struct UnpersistedReady {
    number: u64,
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
    pub(super) fn push(&mut self, number: u64, write: WriteState, messages: Vec<Message>) {
        self.queue.push_back(UnpersistedReady {
            number,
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

    /// Marks all writes up to `number` as persisted.
    pub(super) fn mark_persisted(&mut self, number: u64) {
        for ready in &mut self.queue {
            if ready.number > number {
                break;
            }
            ready.write = WriteState::Done;
        }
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
            messages.extend(ready.messages);
        }

        Some(ReleasedMessages {
            last_number: last_number?,
            messages,
        })
    }
}
