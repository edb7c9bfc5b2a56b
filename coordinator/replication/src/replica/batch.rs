//! Batches messages: contiguous appends to the same follower are merged.
//!
//! The batching of raft-rs extends any empty append, even one for another position in the log, so that the follower
//! would acknowledge entries that it doesn't have.

use proto::internal::PeerMessage;

use crate::position::LogPosition;

const APPEND: u32 = 3;

/// Adds a message to those that are to be sent, merged into the last one for its receiver if possible. Merging never
/// takes a message's data beyond `max_bytes`.
pub(super) fn push(messages: &mut Vec<PeerMessage>, mut message: PeerMessage, max_bytes: u64) {
    let previous = messages
        .iter_mut()
        .rfind(|previous| previous.to == message.to);

    if let Some(previous) = previous
        && continues(previous, &message)
        && fits(previous, &message, max_bytes)
    {
        previous.entries.append(&mut message.entries);
        previous.commit = previous.commit.max(message.commit);
    } else {
        messages.push(message);
    }
}

/// Whether both messages are appends of one term, and `message` begins where `previous` ends.
fn continues(previous: &PeerMessage, message: &PeerMessage) -> bool {
    let are_appends = previous.kind == APPEND && message.kind == APPEND;
    if !are_appends || previous.term != message.term {
        return false;
    }

    let previous_end = match previous.entries.last() {
        Some(entry) => LogPosition::of_entry(entry),
        None => LogPosition::before_append(previous),
    };
    previous_end == LogPosition::before_append(message)
}

/// Whether the entries of `message` can be added to `previous`. An empty append always fits.
fn fits(previous: &PeerMessage, message: &PeerMessage, max_bytes: u64) -> bool {
    message.entries.is_empty() || data_bytes(previous) + data_bytes(message) <= max_bytes
}

fn data_bytes(message: &PeerMessage) -> u64 {
    message
        .entries
        .iter()
        .map(|entry| entry.data.len() as u64)
        .sum()
}

#[cfg(test)]
mod tests {
    use proto::internal::LogEntry;

    use super::*;

    fn append(index: u64, entries: u64, commit: u64) -> PeerMessage {
        let entries = (index + 1..=index + entries).map(|index| LogEntry {
            index,
            term: 2,
            ..LogEntry::default()
        });
        PeerMessage {
            kind: APPEND,
            to: 2,
            term: 2,
            log_term: 2,
            index,
            entries: entries.collect(),
            commit,
            ..Default::default()
        }
    }

    fn check(messages: [PeerMessage; 2], expected: &[(u64, usize, u64)]) {
        let mut batched = Vec::new();
        messages
            .into_iter()
            .for_each(|message| push(&mut batched, message, 100));
        let found: Vec<_> = batched
            .iter()
            .map(|message| (message.index, message.entries.len(), message.commit))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn an_append_that_goes_on_joins_the_one_before() {
        check([append(5, 2, 4), append(7, 3, 6)], &[(5, 5, 6)]);
        check([append(5, 2, 4), append(7, 0, 6)], &[(5, 2, 6)]);
    }

    #[test]
    fn an_append_of_another_place_goes_alone() {
        check([append(9, 0, 4), append(5, 3, 4)], &[(9, 0, 4), (5, 3, 4)]);
        check([append(5, 2, 4), append(6, 1, 4)], &[(5, 2, 4), (6, 1, 4)]);
    }
}
