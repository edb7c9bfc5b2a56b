//! The scheduling of snapshots of the state.

use crate::{core::context::Context, history::History, messages::Effect};

/// The amount applied since the last snapshot, and the conditions that delay the next.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    running: bool,
    /// A snapshot that waits until the segments up to this number are on the disk.
    waiting: Option<(u32, Effect)>,
    wanted: bool,
    bytes: u64,
    commands: u64,
    /// The term of the last entry that was applied; 0: none was since the start, so there is nothing to store.
    term: u64,
}

impl Snapshots {
    pub(crate) fn applied(&mut self, term: u64, bytes: usize, commands: usize) {
        self.term = term;
        self.bytes += bytes as u64;
        self.commands += commands as u64;
    }

    /// The state was replaced. A snapshot that still waits for segments is of the old one, and is never asked for.
    pub(crate) fn restored(&mut self) {
        *self = Self {
            running: self.running && self.waiting.is_none(),
            ..Self::default()
        };
    }

    /// A follower needs a snapshot that is newer than the last.
    pub(crate) fn want(&mut self) {
        self.wanted = true;
    }

    /// The requested snapshot is on the disk, or could not be written.
    pub(crate) fn ended(&mut self) {
        self.running = false;
    }

    /// Requests a snapshot when one is due. Its segments must be on the disk first, as compaction drops their entries.
    pub(crate) fn take(&mut self, context: &mut Context, history: &History) {
        let state = context.state();
        let settings = context.settings();
        let due = self.bytes >= settings.snapshot_bytes
            || self.commands >= settings.snapshot_commands
            || self.wanted;
        if due && !self.running && self.term > 0 {
            let index = context.applied_index();
            let term = self.term;
            let snapshot = Effect::Snapshot {
                index,
                term,
                state: Box::new(state.clone()),
            };
            let waiting = Some((state.segments().len() as u32, snapshot));
            *self = Self {
                running: true,
                waiting,
                term,
                ..Self::default()
            };
        }
        if let Some((_, snapshot)) = self
            .waiting
            .take_if(|(through, _)| history.has_stored(*through))
        {
            context.emit(snapshot);
        }
    }
}
