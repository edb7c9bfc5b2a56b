//! The lines that wait to be written.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// The most bytes that wait. Beyond this the oldest lines are dropped, because the newest explain an exit.
const MAX_BYTES: usize = 4 << 20;

/// A bounded queue of lines. Writing to it never waits for its reader.
#[derive(Default)]
pub(super) struct Backlog {
    state: Mutex<State>,
    added: Condvar,
    emptied: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    is_writing: bool,
}

impl Backlog {
    pub fn add(&self, line: Vec<u8>) {
        let mut state = self.lock();
        while state.bytes + line.len() > MAX_BYTES && state.pop().is_some() {
            state.dropped += 1;
        }

        state.bytes += line.len();
        state.lines.push_back(line);
        drop(state);
        self.added.notify_one();
    }

    /// Waits for lines, and writes until none is left. Returns the number that were dropped since the last call.
    pub fn write_to(&self, output: &mut impl Write) -> u64 {
        let waited = self
            .added
            .wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);

        state.is_writing = true;
        while let Some(line) = state.pop() {
            drop(state);
            // There is no place to report this error.
            let _ = output.write_all(&line);
            state = self.lock();
        }
        state.is_writing = false;

        self.emptied.notify_all();
        std::mem::take(&mut state.dropped)
    }

    /// Waits until all lines are written, or the timeout is over.
    pub fn await_empty(&self, timeout: Duration) {
        let has_lines = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(
            self.emptied
                .wait_timeout_while(self.lock(), timeout, has_lines),
        );
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pop(&mut self) -> Option<Vec<u8>> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }
}

/// The subscriber writes each line with one call.
impl Write for &Backlog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.add(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_reader_the_oldest_lines_are_dropped_and_counted() {
        let backlog = Backlog::default();
        for number in 0..10 {
            backlog.add(vec![number; MAX_BYTES / 4]);
        }

        let mut written = Vec::new();
        assert_eq!(backlog.write_to(&mut written), 6);
        written.dedup();
        assert_eq!(written, [6, 7, 8, 9]);
    }
}
