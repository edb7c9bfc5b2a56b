//! The time index of a spool: a file beside it with lines `MILLISECONDS OFFSET`, each of which says that the spool had been
//! written up to this offset by this time. Offsets are beginnings of lines.
//!
//! Output is dated in periods, which are whole seconds of the wall clock. A mark is written in two halves: the period's last
//! millisecond before its first byte, and the offset when the next period begins. The time of a line is therefore known
//! before anybody can read the line, and never changes.

use std::{
    io::Write,
    ops::Range,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use crate::protocol::{SavedTimes, Spawn};

/// The length of a period at first. It grows by as much with every [`MARKS_PER_STEP`] marks, which keeps the index of a
/// month of constant output near 5 MB.
const STEP_MS: u64 = 1_000;
const MARKS_PER_STEP: u64 = 10_000;

#[derive(Default)]
pub(super) struct Times {
    /// Whether the first second of output is dated only when more follows, so that short tasks never have the file.
    is_lazy: bool,
    length: u64,
    /// The offset after the last finished line, and when that line was finished.
    line_start: u64,
    line_ms: u64,
    /// The present period; empty before the first output.
    period: Range<u64>,
    /// Whether the index ends with the first half of that period's mark.
    is_open: bool,
    marks: u64,
}

impl Times {
    /// The index of a new spool. Creating the file costs little beside the start of an image, but much beside a fork.
    pub fn of_task(spawn: &Spawn) -> Times {
        let has_image = spawn
            .sandbox()
            .is_some_and(|sandbox| !sandbox.root.is_empty());
        Times {
            is_lazy: !has_image || !spawn.fork_server.is_empty(),
            ..Times::default()
        }
    }

    /// The index's state, for an upgrade.
    pub fn save(&self) -> SavedTimes {
        SavedTimes {
            line_start: self.line_start,
            open_ms: self.is_open.then(|| self.period.end - 1),
        }
    }

    /// Continues the index of a spool that a keeper has written before its upgrade. Older keepers save nothing.
    pub fn resume(spool: &Path, saved: Option<SavedTimes>) -> Times {
        let length = spool.symlink_metadata().map_or(0, |spool| spool.len());
        let open_ms = saved.and_then(|saved| saved.open_ms);
        Times {
            length,
            line_start: saved.map_or(length, |saved| saved.line_start),
            period: open_ms.map_or(0..0, |last_ms| last_ms - last_ms % STEP_MS..last_ms + 1),
            is_open: open_ms.is_some(),
            ..Times::default()
        }
    }

    /// Takes note of bytes that are about to be appended to `spool`.
    pub fn note(&mut self, spool: &Path, data: &[u8]) {
        if self.length == 0 {
            // The agent may have written whole lines before the start.
            self.length = spool.symlink_metadata().map_or(0, |spool| spool.len());
            self.line_start = self.length;
        }

        let now_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_millis() as u64);
        if let Some(text) = self.advance(now_ms, data) {
            let index = super::open(&spool.with_added_extension("times"));
            // Without this mark a reader merely begins earlier.
            let _ = index.and_then(|mut index| index.write_all(text.as_bytes()));
        }
    }

    /// Returns the text that must be added to the index before `data` is written, if any.
    fn advance(&mut self, now_ms: u64, data: &[u8]) -> Option<String> {
        if self.is_lazy && self.length == 0 {
            self.period = now_ms..now_ms + STEP_MS;
        }
        let text = (!self.period.contains(&now_ms)).then(|| self.begin_period(now_ms));

        // `contains` is much faster than `rposition` on data without lines.
        if data.contains(&b'\n')
            && let Some(newline) = data.iter().rposition(|byte| *byte == b'\n')
        {
            self.line_start = self.length + newline as u64 + 1;
            self.line_ms = now_ms;
        }
        self.length += data.len() as u64;
        text
    }

    /// Returns the rest of the last period's mark, and the first half of the new one's.
    fn begin_period(&mut self, now_ms: u64) -> String {
        let closing = if self.is_open {
            format!("{}\n", self.line_start)
        } else if self.line_ms > 0 {
            format!("{} {}\n", self.line_ms, self.line_start)
        } else {
            String::new()
        };

        let start_ms = now_ms - now_ms % STEP_MS;
        let end_ms = start_ms + STEP_MS * (1 + self.marks / MARKS_PER_STEP);
        self.period = start_ms..end_ms;
        self.is_open = true;
        self.marks += 1;

        format!("{closing}{} ", end_ms - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(times: &mut Times, writes: &[(u64, &str)]) -> String {
        writes
            .iter()
            .filter_map(|(now_ms, data)| times.advance(*now_ms, data.as_bytes()))
            .collect()
    }

    #[test]
    fn a_second_is_dated_before_its_first_byte_and_never_ends_inside_a_line() {
        let mut times = Times::default();
        assert_eq!(index(&mut times, &[(5_200, "a\n")]), "5999 ");
        assert_eq!(index(&mut times, &[(5_900, "b\nc")]), "");
        assert_eq!(index(&mut times, &[(6_000, "c")]), "4\n6999 ");
        assert_eq!(index(&mut times, &[(9_500, "c\n")]), "4\n9999 ");
    }

    #[test]
    fn a_lazy_index_begins_after_a_second_of_output() {
        let mut times = Times {
            is_lazy: true,
            ..Times::default()
        };
        assert_eq!(index(&mut times, &[(5_900, "a\n"), (6_800, "b\n")]), "");
        assert_eq!(index(&mut times, &[(8_000, "c\n")]), "6800 4\n8999 ");
    }

    #[test]
    fn an_upgrade_finishes_the_open_mark() {
        let mut old = Times::default();
        assert_eq!(index(&mut old, &[(5_200, "a\nb")]), "5999 ");

        let mut new = Times::resume(Path::new(""), Some(old.save()));
        assert_eq!(index(&mut new, &[(5_300, "b"), (7_000, "\n")]), "2\n7999 ");
    }
}
