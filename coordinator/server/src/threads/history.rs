//! The threads of the history: one stores segments and gets those that are missing, one reads them back. Neither waits
//! for the network, and reads don't wait for writes.

mod reading;
mod writer;

use std::{
    sync::{Arc, mpsc::Sender},
    thread::JoinHandle,
};

use bytes::Bytes;
use scheduler::{Segment, Segments};
use tokio::sync::oneshot;

use crate::{
    exit::Ending,
    history::{Counts, Fetcher, Files},
    threads::inbox::{Archives, Inbox},
};

/// The history threads' dependencies.
#[derive(Clone)]
pub struct Parts {
    /// The folder of segments.
    pub files: Arc<Files>,
    /// The fetcher of segments from the other members.
    pub fetcher: Fetcher,
    /// The core thread's inbox.
    pub core: Arc<Inbox>,
    /// The handle that ends the process.
    pub ending: Ending,
    /// The history's counts for the metrics.
    pub counts: Arc<Counts>,
}

/// A handle on both threads. Dropping it stops them.
pub struct History {
    keeper: Sender<writer::Message>,
    reader: Sender<reading::Message>,
}

/// Starts both threads.
pub fn start(parts: Parts) -> std::io::Result<(History, [JoinHandle<()>; 2])> {
    let (keeper, keeping) = writer::start(parts.clone())?;
    let (reader, reading) = reading::start(parts, keeper.clone())?;
    Ok((History { keeper, reader }, [keeping, reading]))
}

impl History {
    /// A handle without threads, for tests.
    #[cfg(test)]
    pub fn nowhere() -> Self {
        Self {
            keeper: std::sync::mpsc::channel().0,
            reader: std::sync::mpsc::channel().0,
        }
    }

    /// Makes a segment durable that this coordinator has just cut.
    pub fn store(&self, number: u32, data: Bytes) {
        // Here and below, a send fails only after a failure of the thread, which ends the process.
        let _ = self.keeper.send(writer::Message::Store { number, data });
    }

    /// Says which of all `segments` are here, and gets the rest.
    pub fn keep(&self, segments: Segments) {
        let _ = self.keeper.send(writer::Message::Keep { segments });
    }

    /// Answers the core with the decoded segments.
    pub fn read(&self, ticket: u64, segments: Vec<(u32, Segment)>) {
        let _ = self.reader.send(reading::Message::Read {
            recipient: reading::ReadRecipient::Core(ticket),
            segments,
        });
    }

    /// Like `read`, but answers on a channel instead of to the core.
    pub fn read_for(&self, answer: oneshot::Sender<Archives>, segments: Vec<(u32, Segment)>) {
        let _ = self.reader.send(reading::Message::Read {
            recipient: reading::ReadRecipient::Other(answer),
            segments,
        });
    }
}

impl Drop for History {
    fn drop(&mut self) {
        // Each thread holds a sender to its own inbox, so the channel never closes by itself.
        let _ = self.keeper.send(writer::Message::Stop);
        let _ = self.reader.send(reading::Message::Stop);
    }
}

#[cfg(test)]
mod tests;
