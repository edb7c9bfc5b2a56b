//! Flow control: bounds the messages and bytes that a stream has sent and its caller has not consumed.

use std::collections::VecDeque;

use crate::limits;

/// The messages of one stream on their way to its caller.
#[derive(Debug, Default)]
pub(crate) struct UnreadMessages {
    sizes: VecDeque<usize>,
    bytes: usize,
    /// The local time at which the caller last consumed a message, or was sent one with none outstanding.
    since_ms: u64,
}

impl UnreadMessages {
    pub(crate) fn sent(&mut self, bytes: usize, now_ms: u64) {
        if self.sizes.is_empty() {
            self.since_ms = now_ms;
        }
        self.sizes.push_back(bytes);
        self.bytes += bytes;
    }

    pub(crate) fn taken(&mut self, count: u32, now_ms: u64) {
        let count = self.sizes.len().min(count as usize);
        self.bytes -= self.sizes.drain(..count).sum::<usize>();
        self.since_ms = now_ms;
    }

    /// Whether more may be sent. Acknowledgements come in batches, so the byte limit spares the first few messages.
    pub(crate) fn has_space(&self) -> bool {
        let count = self.sizes.len();
        count < limits::MAX_UNREAD_MESSAGES as usize
            && (count < limits::ACK_BATCH_MESSAGES || self.bytes < limits::MAX_UNREAD_BYTES)
    }

    /// Whether the stream has been full and unread for so long that it is to be ended.
    pub(crate) fn is_forgotten(&self, now_ms: u64) -> bool {
        !self.has_space() && now_ms >= self.since_ms + limits::UNREAD_TIMEOUT_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_waits_for_its_reader_and_ends_when_there_is_none() {
        let mut untaken = UnreadMessages::default();
        let mut sent = 0;
        while untaken.has_space() {
            untaken.sent(limits::MAX_UNREAD_BYTES / 2, 1_000);
            sent += 1;
        }
        assert_eq!(sent, limits::ACK_BATCH_MESSAGES);
        assert!(!untaken.is_forgotten(999 + limits::UNREAD_TIMEOUT_MS));
        assert!(untaken.is_forgotten(1_000 + limits::UNREAD_TIMEOUT_MS));
        untaken.taken(1, 5_000);
        assert!(untaken.has_space());
        assert!(!untaken.is_forgotten(u64::MAX / 2));
        untaken.taken(99, 5_000);
        (0..limits::MAX_UNREAD_MESSAGES).for_each(|_| untaken.sent(1, 6_000));
        assert!(!untaken.has_space());
        assert!(untaken.is_forgotten(6_000 + limits::UNREAD_TIMEOUT_MS));
    }
}
