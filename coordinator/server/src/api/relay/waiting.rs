//! Bounds on the frames that wait for the network on their way to the leader.
//!
//! Messages of streams and new calls have a budget each, so that neither shuts the other out. One stream has no more of its
//! budget than it leaves free.

use std::collections::HashMap;

use proto::internal::{RelayUp, relay_up::Frame};

/// The frames of one budget, and their bytes.
const FRAMES: usize = 16_384;
const BYTES: usize = 64 << 20;

/// The counts of the frames that are queued on one link.
#[derive(Default)]
pub struct QueuedFrames {
    calls: Amount,
    streams: Amount,
    /// The queued amount of each stream that has queued frames, by call.
    by_stream: HashMap<u64, Amount>,
}

#[derive(Default, Clone, Copy)]
struct Amount {
    frames: usize,
    bytes: usize,
}

impl QueuedFrames {
    /// Whether another call may be opened.
    pub fn takes_call(&self) -> bool {
        self.calls.frames < FRAMES && self.calls.bytes < BYTES
    }

    /// Whether this stream, of a worker or of submits, may send another message.
    pub fn takes_message(&self, call: u64) -> bool {
        let own = self.by_stream.get(&call).copied().unwrap_or_default();
        self.streams.frames + own.frames < FRAMES && self.streams.bytes + own.bytes < BYTES
    }

    /// Counts a frame of so many bytes.
    pub fn add(&mut self, frame: &RelayUp, bytes: usize) {
        self.change(frame, |amount| Amount {
            frames: amount.frames + 1,
            bytes: amount.bytes + bytes,
        });
    }

    /// Takes off a frame that was added before.
    pub fn sent(&mut self, frame: &RelayUp, bytes: usize) {
        self.change(frame, |amount| Amount {
            frames: amount.frames - 1,
            bytes: amount.bytes - bytes,
        });
    }

    fn change(&mut self, frame: &RelayUp, changed: impl Fn(Amount) -> Amount) {
        if !matches!(frame.frame, Some(Frame::Worker(_) | Frame::Stream(_))) {
            self.calls = changed(self.calls);
            return;
        }
        self.streams = changed(self.streams);
        let own = changed(self.by_stream.remove(&frame.call).unwrap_or_default());
        if own.frames > 0 {
            self.by_stream.insert(frame.call, own);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_worker_leaves_space_for_other_workers_and_for_calls() {
        let frame = RelayUp {
            call: 1,
            frame: Some(Frame::Worker(Default::default())),
        };
        for bytes in [1, 1 << 20] {
            let mut waiting = QueuedFrames::default();
            let mut count = 0;
            while waiting.takes_message(1) {
                waiting.add(&frame, bytes);
                count += 1;
            }
            assert!(waiting.takes_call());
            assert!(waiting.takes_message(2));
            (0..count).for_each(|_| waiting.sent(&frame, bytes));
            assert!(waiting.takes_message(1));
            assert!(waiting.by_stream.is_empty());
        }
    }
}
