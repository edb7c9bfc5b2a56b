//! The standard input of tasks, on its way from the grid to the keeper, which has their pipes.
//!
//! The keeper says how much a process has had, and the agent asks the grid for what comes next. So an agent that is
//! restarted, or a stream that breaks, loses nothing: both are asked again.

use proto::v1::{InputData, WantInput, WorkerMessage, worker_message::Message};
use worker_core::Key;
use worker_keeper::protocol::{Fed, Feed, from_agent};

use super::Agent;
use crate::keeper;

impl Agent {
    /// Requests more input after the keeper has written everything up to `fed.offset`.
    pub(super) fn fed(&mut self, fed: &Fed) {
        let Some(key) = keeper::core_key(fed.key) else {
            return;
        };
        let Some(record) = self.records.get_mut(&key) else {
            return;
        };
        record.reads_from = Some(fed.offset);
        self.want_input(key, fed.offset);
    }

    /// Repeats all input requests on a new stream, whose coordinator doesn't know them.
    pub(super) fn want_inputs(&self) {
        for (key, record) in &self.records {
            if let Some(offset) = record.reads_from {
                self.want_input(*key, offset);
            }
        }
    }

    fn want_input(&self, key: Key, offset: u64) {
        // A stream accepts no other message before the session is open on it.
        if let Some(stream) = self
            .stream
            .as_ref()
            .filter(|stream| Some(stream.number) == self.session_stream)
        {
            let want = WantInput {
                attempt: Some(key.into()),
                offset,
            };
            stream.send(WorkerMessage {
                message: Some(Message::WantInput(want)),
            });
        }
    }

    pub(super) fn feed(&mut self, input: InputData) {
        let Some(key) = input.attempt.map(Key::from) else {
            return;
        };
        let Some(record) = self.records.get_mut(&key) else {
            return;
        };
        // The next offset is unknown until the keeper has acknowledged this piece.
        record.reads_from = None;
        let InputData {
            offset,
            data,
            end,
            wait_until_read,
            ..
        } = input;
        let feed = Feed {
            key: Some(keeper::key(key)),
            offset,
            data,
            end,
            wait_until_read,
        };
        self.tell_keeper(from_agent::Message::Feed(feed));
    }
}
