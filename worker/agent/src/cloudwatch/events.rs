//! Lines as log events, and events as batches within the limits of `PutLogEvents`
//! (docs.aws.amazon.com/AmazonCloudWatchLogs/latest/APIReference/API_PutLogEvents.html).

use std::collections::VecDeque;

pub use aws_sdk_cloudwatchlogs::types::InputLogEvent as Event;
use serde_json::json;
use worker_core::Key;

/// A longer line becomes several events. Escaped, it is still far below the limit of one.
pub const LINE_BYTES: usize = 16 << 10;
/// The most lines of one piece; of more, the newest are taken.
const PIECE_LINES: usize = 2_000;
const BATCH_EVENTS: usize = 10_000;
const BATCH_BYTES: usize = 1 << 20;
/// CloudWatch counts so many bytes for an event beside its message.
const EVENT_OVERHEAD: usize = 26;

/// New output of one stream of an attempt.
pub struct Piece {
    pub key: Key,
    pub index: u64,
    pub stream: &'static str,
    /// The time of the read, since the Unix epoch.
    pub time_ms: i64,
    /// Bytes before the piece that are left out.
    pub skipped: u64,
    pub bytes: Vec<u8>,
}

/// Events that wait for a batch.
#[derive(Default)]
pub struct Events {
    waiting: VecDeque<Event>,
    bytes: usize,
}

impl Events {
    /// Adds an event for each line. A line is a JSON string in it, so a task can't pass for another.
    pub fn add(&mut self, piece: &Piece) {
        let Piece {
            key, index, stream, ..
        } = piece;
        let lines = piece
            .bytes
            .split_inclusive(|byte| *byte == b'\n')
            .flat_map(|line| line.chunks(LINE_BYTES));
        let newest: Vec<&[u8]> = lines.rev().take(PIECE_LINES).collect();
        let taken: usize = newest.iter().map(|line| line.len()).sum();
        let mut skipped = piece.skipped + (piece.bytes.len() - taken) as u64;
        for line in newest.into_iter().rev() {
            let line = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line));
            let mut fields = json!({"job": key.job, "index": index, "attempt": key.attempt, "stream": stream, "line": line});
            if let bytes @ 1.. = std::mem::take(&mut skipped) {
                fields["skipped_bytes"] = bytes.into();
            }
            let message = fields.to_string();
            self.bytes += message.len() + EVENT_OVERHEAD;
            let event = Event::builder()
                .timestamp(piece.time_ms)
                .message(message)
                .build();
            self.waiting
                .push_back(event.expect("both required fields are set"));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn fill_a_batch(&self) -> bool {
        self.bytes >= BATCH_BYTES || self.waiting.len() >= BATCH_EVENTS
    }

    /// Takes the oldest events that fit one call.
    pub fn batch(&mut self) -> Vec<Event> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(size) = self
            .waiting
            .front()
            .map(|event| event.message.len() + EVENT_OVERHEAD)
            && bytes + size <= BATCH_BYTES
            && batch.len() < BATCH_EVENTS
        {
            bytes += size;
            batch.extend(self.waiting.pop_front());
        }
        self.bytes -= bytes;
        // CloudWatch refuses a batch that is out of order, as after the clock was set back.
        batch.sort_by_key(|event| event.timestamp);
        batch
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn events(bytes: Vec<u8>) -> Events {
        let mut events = Events::default();
        let key = Key {
            job: 4,
            ordinal: 0,
            attempt: 1,
        };
        events.add(&Piece {
            key,
            index: 7,
            stream: "stdout",
            time_ms: 1,
            skipped: 5,
            bytes,
        });
        events
    }

    #[test]
    fn the_first_line_after_a_gap_says_how_much_is_missing() {
        let batch = events(b"\xff\"\n".repeat(PIECE_LINES + 10)).batch();
        let expected = json!({"job": 4, "index": 7, "attempt": 1, "stream": "stdout", "line": "\u{fffd}\"", "skipped_bytes": 35});
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&batch[0].message).unwrap(),
            expected
        );
        assert!(batch.len() == PIECE_LINES);
        assert!(!batch[1].message.contains("skipped"));
    }

    #[test]
    fn binary_output_is_split_by_its_escaped_size() {
        let mut events = events(vec![0; 16 * LINE_BYTES]);
        assert!(events.fill_a_batch());
        assert_eq!(
            [events.batch().len(), events.batch().len(), events.bytes],
            [10, 6, 0]
        );
    }
}
