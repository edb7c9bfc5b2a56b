//! The time index of a spool: a file beside it with lines `MILLISECONDS OFFSET`, each of which says that the spool had been
//! written up to this offset at this time. Offsets are beginnings of lines.
//!
//! A mark is added when output goes on a second or more after the last mark, so short tasks never have the file.

use std::{
    io::Write,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

/// Least time between two marks at first. It grows by as much with every [`MARKS_PER_STEP`] marks, which keeps the index
/// of a month of constant output near 5 MB.
const STEP_MS: u64 = 1_000;
const MARKS_PER_STEP: u64 = 10_000;
/// The end of each write is searched so far for a newline.
const SEARCHED_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Times {
    length: u64,
    /// The offset of the last known line, and when the line before it was finished.
    line_start: u64,
    line_ms: u64,
    /// Offset of the last mark, and when it was made; before the first, when output began.
    marked: u64,
    marked_ms: u64,
    marks: u64,
}

impl Times {
    /// Continues the index of a spool that a keeper has written before its upgrade.
    pub fn resume(spool: &Path) -> Times {
        Times {
            length: spool.symlink_metadata().map_or(0, |spool| spool.len()),
            ..Times::default()
        }
    }

    /// Takes note of bytes that are about to be appended to `spool`.
    pub fn note(&mut self, spool: &Path, data: &[u8]) {
        let now_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_millis() as u64);
        if let Some((time_ms, offset)) = self.advance(now_ms, data) {
            let index = super::open(&spool.with_added_extension("times"));
            // Without this mark a reader merely begins earlier.
            let _ = index
                .and_then(|mut index| index.write_all(format!("{time_ms} {offset}\n").as_bytes()));
        }
    }

    /// Returns the mark for what was written before `data`, if one is due.
    fn advance(&mut self, now_ms: u64, data: &[u8]) -> Option<(u64, u64)> {
        if self.length == 0 {
            self.marked_ms = now_ms;
        }
        let is_due = now_ms.abs_diff(self.marked_ms) >= STEP_MS * (1 + self.marks / MARKS_PER_STEP);
        let mark =
            (is_due && self.line_start > self.marked).then_some((self.line_ms, self.line_start));
        if mark.is_some() {
            (self.marked, self.marked_ms, self.marks) = (self.line_start, now_ms, self.marks + 1);
        }
        self.length += data.len() as u64;
        if let Some(unfinished) = data
            .iter()
            .rev()
            .take(SEARCHED_BYTES)
            .position(|byte| *byte == b'\n')
        {
            (self.line_start, self.line_ms) = (self.length - unfinished as u64, now_ms);
        }
        mark
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_a_second_apart_and_never_inside_a_line() {
        let mut times = Times::default();
        for (now_ms, data, mark) in [
            (5_000, "a\n", None),
            (5_900, "b\nc", None),
            (8_000, "c", Some((5_900, 4))),
            (9_500, "c\n", None),
            (9_600, "d\n", Some((9_500, 8))),
            (9_700, "e\n", None),
        ] {
            assert_eq!(times.advance(now_ms, data.as_bytes()), mark, "at {now_ms}");
        }
    }
}
