//! The thread that reads: from memory, from the disk, and at last from another member.

use std::{
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::JoinHandle,
    time::Duration,
};

use bytes::Bytes;
use coordinator_core::Input;
use scheduler::{Archive, Segment};
use tokio::sync::oneshot;
use tracing::{error, warn};

use super::{Parts, writer};
use crate::{
    history::{Expected, Recent},
    threads::inbox::Archives,
};

/// The time without a read after which the cache shrinks to its limit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A message to the thread.
pub enum Message {
    /// Read these segments and answer.
    Read {
        recipient: ReadRecipient,
        segments: Vec<(u32, Segment)>,
    },
    /// The results of fetching a read's missing segments, in their order.
    Fetched {
        reading: PendingRead,
        fetched: Vec<Option<Bytes>>,
    },
    /// End the thread.
    Stop,
}

/// The receiver of a read's result.
pub enum ReadRecipient {
    /// The core, under this ticket.
    Core(u64),
    /// Another part of the process.
    Other(oneshot::Sender<Archives>),
}

/// One read in progress.
pub struct PendingRead {
    recipient: ReadRecipient,
    segments: Vec<(u32, Expected)>,
    /// The archive of each segment, once it was found.
    found: Vec<Option<Arc<Archive>>>,
}

/// Starts the thread. It ends at [`Message::Stop`].
pub fn start(
    parts: Parts,
    keeper: Sender<writer::Message>,
) -> std::io::Result<(Sender<Message>, JoinHandle<()>)> {
    let (sender, inbox): (_, Receiver<Message>) = channel();
    let mut thread = Thread {
        parts,
        keeper,
        myself: sender.clone(),
        recent: Recent::default(),
    };
    let handle = super::super::spawn("archives", move || {
        loop {
            match inbox.recv_timeout(IDLE_TIMEOUT) {
                Ok(Message::Read {
                    recipient,
                    segments,
                }) => thread.read(recipient, &segments),
                Ok(Message::Fetched { reading, fetched }) => thread.fetched(reading, fetched),
                Err(RecvTimeoutError::Timeout) => thread.recent.unpin(),
                Ok(Message::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    })?;
    Ok((sender, handle))
}

struct Thread {
    parts: Parts,
    keeper: Sender<writer::Message>,
    /// A sender to this thread's own inbox, for the results of fetches.
    myself: Sender<Message>,
    recent: Recent,
}

impl Thread {
    fn read(&mut self, recipient: ReadRecipient, segments: &[(u32, Segment)]) {
        let segments: Vec<_> = segments
            .iter()
            .map(|(number, segment)| (*number, Expected::from(segment)))
            .collect();
        self.recent.pin(segments.iter().map(|(number, _)| *number));
        let found = segments
            .iter()
            .map(|(number, expected)| self.find(*number, expected))
            .collect();
        let reading = PendingRead {
            recipient,
            segments,
            found,
        };
        let missing = reading.missing();
        if missing.is_empty() {
            return self.answer(reading);
        }
        let myself = self.myself.clone();
        self.parts.fetcher.fetch(missing, move |fetched| {
            // The send fails only when the process is ending.
            let _ = myself.send(Message::Fetched { reading, fetched });
        });
    }

    fn find(&mut self, number: u32, expected: &Expected) -> Option<Arc<Archive>> {
        if let Some(archive) = self.recent.get(number) {
            return Some(archive);
        }
        match self.parts.files.read(number, Some(expected)) {
            Ok(data) => self.decode(number, &data),
            Err(unreadable) => {
                if unreadable.is_damage() {
                    warn!(%unreadable, "a segment of the history is lost here; the other members are asked for it");
                }
                None
            }
        }
    }

    fn fetched(&mut self, mut reading: PendingRead, fetched: Vec<Option<Bytes>>) {
        for ((number, _), data) in reading.missing().into_iter().zip(fetched) {
            let Some(data) = data else { continue };
            let archive = self.decode(number, &data);
            for (place, _) in reading
                .segments
                .iter()
                .enumerate()
                .filter(|(_, (other, _))| *other == number)
            {
                reading.found[place].clone_from(&archive);
            }
            // The send fails only when the process is ending.
            let _ = self.keeper.send(writer::Message::Mend { number, data });
        }
        self.answer(reading);
    }

    /// Decodes and caches a segment whose checksum is already verified.
    fn decode(&mut self, number: u32, data: &Bytes) -> Option<Arc<Archive>> {
        match Archive::read(number, data) {
            Ok(archive) => {
                let archive = Arc::new(archive);
                self.recent
                    .put(number, Arc::clone(&archive), archive.bytes());
                Some(archive)
            }
            Err(malformed) => {
                error!(number, %malformed, "this release can't read a segment of the history");
                None
            }
        }
    }

    fn answer(&self, reading: PendingRead) {
        let archives = reading.found.into_iter().collect();
        match reading.recipient {
            ReadRecipient::Core(ticket) => self
                .parts
                .core
                .push(Input::HistoryRead { ticket, archives }),
            ReadRecipient::Other(answer) => drop(answer.send(archives)),
        }
    }
}

impl PendingRead {
    fn missing(&self) -> Vec<(u32, Expected)> {
        let places = self.segments.iter().zip(&self.found);
        places
            .filter(|(_, found)| found.is_none())
            .map(|(segment, _)| *segment)
            .collect()
    }
}
