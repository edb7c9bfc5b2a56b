//! Holds messages back until the writes that they acknowledge are on the disk.

use std::collections::VecDeque;

use raft::eraftpb::Message;

/// Steps of the library that aren't known to be persisted, oldest first.
#[derive(Default)]
pub(super) struct HeldMessages {
    steps: VecDeque<UnpersistedReady>,
}

struct UnpersistedReady {
    number: u64,
    /// Whether the step's pending write must be synced; `None` if no write is pending.
    write: Option<bool>,
    messages: Vec<Message>,
}

impl HeldMessages {
    pub(super) fn push(&mut self, number: u64, write: Option<bool>, messages: Vec<Message>) {
        self.steps.push_back(UnpersistedReady {
            number,
            write,
            messages,
        });
    }

    /// Whether some write has to be synced still.
    pub(super) fn must_sync(&self) -> bool {
        self.steps.iter().any(|step| step.write == Some(true))
    }

    /// Marks all writes up to `number` as persisted. Returns the last released step's number and the messages to send.
    pub(super) fn persisted(&mut self, number: u64) -> Option<(u64, Vec<Message>)> {
        for step in self
            .steps
            .iter_mut()
            .take_while(|step| step.number <= number)
        {
            step.write = None;
        }
        self.released()
    }

    /// Steps with nothing to write are persisted as soon as those before them are.
    pub(super) fn released(&mut self) -> Option<(u64, Vec<Message>)> {
        let mut released: Option<(u64, Vec<Message>)> = None;
        while let Some(step) = self.steps.pop_front_if(|step| step.write.is_none()) {
            let (number, messages) = released.get_or_insert_default();
            *number = step.number;
            messages.extend(step.messages);
        }
        released
    }
}
