//! The last state of the lines of a log, which progress bars redraw. This is not a terminal emulator:
//!
//! - Text after a carriage return or after a move to another line replaces that line.
//! - A newline after text finishes the lines above it, and its own line unless that was redrawn. Nested bars move the cursor
//!   up, but only through unfinished lines.
//! - Backspaces and erasing a line work, colours are dropped, and other control characters stay for the caller to replace.
//!
//! Python and the dashboard have the same rule, and all three are tested with `redraws.json`.

use std::mem;

/// The most unfinished lines of a stream, and so the deepest nesting of bars.
const MAX_OPEN_LINES: usize = 32;
/// A longer escape sequence is ordinary text.
const MAX_SEQUENCE_BYTES: usize = 64;
const ESCAPE: char = '\x1b';

/// Splits one stream into lines, piece by piece.
#[derive(Debug)]
pub struct Lines {
    /// A longer line is broken.
    max_line_bytes: usize,
    finished: Vec<String>,
    has_finished_any: bool,
    /// Never empty.
    open: Vec<OpenLine>,
    /// The index of the line that gets the next text.
    cursor: usize,
    /// Whether the cursor's line got text since the cursor came there.
    has_written: bool,
    /// Whether a carriage return came after the last text of the cursor's line.
    has_returned: bool,
    /// The bytes of a character, and an escape sequence, that the next piece completes.
    character: Vec<u8>,
    sequence: String,
}

/// A line that may still change.
#[derive(Debug, Default)]
pub struct OpenLine {
    text: String,
    is_redrawn: bool,
}

impl OpenLine {
    /// The present text, without the blanks by which a bar covers its longer predecessor.
    pub fn text(&self) -> &str {
        if self.is_redrawn {
            self.text.trim_end_matches(' ')
        } else {
            &self.text
        }
    }

    /// Whether the text was written after a carriage return, as that of a bar is.
    pub fn is_redrawn(&self) -> bool {
        self.is_redrawn
    }
}

/// All lines of these bytes, each in its last state.
pub fn last_states(bytes: &[u8]) -> Vec<String> {
    let mut lines = Lines::new(usize::MAX);
    lines.write(bytes);
    lines.finish();
    lines.take_finished()
}

impl Lines {
    /// Lines of at most this length.
    pub fn new(max_line_bytes: usize) -> Self {
        Self {
            max_line_bytes,
            finished: Vec::new(),
            has_finished_any: false,
            open: vec![OpenLine::default()],
            cursor: 0,
            has_written: false,
            has_returned: false,
            character: Vec::new(),
            sequence: String::new(),
        }
    }

    /// Takes the next piece of the stream. Bytes that aren't UTF-8 are replaced.
    pub fn write(&mut self, piece: &[u8]) {
        let mut bytes = mem::take(&mut self.character);
        bytes.extend_from_slice(piece);

        let mut chunks = bytes.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            for letter in chunk.valid().chars() {
                self.read(letter);
            }

            let invalid = chunk.invalid();
            let is_cut = str::from_utf8(invalid).is_err_and(|error| error.error_len().is_none());
            if is_cut && chunks.peek().is_none() {
                self.character = invalid.to_vec();
            } else if !invalid.is_empty() {
                self.read('\u{fffd}');
            }
        }
    }

    /// Removes the lines that won't change any more.
    pub fn take_finished(&mut self) -> Vec<String> {
        mem::take(&mut self.finished)
    }

    /// The lines that follow the finished ones, without empty ones from the cursor on.
    pub fn open(&self) -> &[OpenLine] {
        let last_with_text = self.open.iter().rposition(|line| !line.text().is_empty());
        let count = last_with_text.map_or(0, |last| last + 1).max(self.cursor);
        &self.open[..count]
    }

    /// Finishes the bars that have ended with a newline, because output of another stream follows them.
    pub fn settle(&mut self) {
        if self.open().len() == self.cursor {
            self.finish_first(self.cursor);
        }
    }

    /// Finishes all lines.
    pub fn finish(&mut self) {
        if !mem::take(&mut self.character).is_empty() {
            self.read('\u{fffd}');
        }
        self.print_sequence();

        self.finish_first(self.open().len());
        self.open = vec![OpenLine::default()];
        self.move_to(0);
    }

    fn read(&mut self, letter: char) {
        if !self.sequence.is_empty() && self.continue_sequence(letter) {
            return;
        }

        match letter {
            ESCAPE => self.sequence.push(letter),
            '\n' => self.newline(),
            '\r' => self.has_returned = true,
            '\x08' if self.is_appending() => {
                self.open[self.cursor].text.pop();
            }
            '\x08' => {}
            _ => self.print(letter),
        }
    }

    /// Whether the letter belongs to the escape sequence. If not, the sequence so far was text.
    fn continue_sequence(&mut self, letter: char) -> bool {
        let is_complete = match (self.sequence.strip_prefix("\x1b["), letter) {
            (None, '[') => false,
            (Some(_), '0'..='9' | ';' | ':' | '?') if self.sequence.len() < MAX_SEQUENCE_BYTES => {
                false
            }
            (Some(_), 'A' | 'K' | 'm') | (Some("?25"), 'h' | 'l') => true,
            _ => {
                self.print_sequence();
                return false;
            }
        };
        if !is_complete {
            self.sequence.push(letter);
            return true;
        }

        let parameter = mem::take(&mut self.sequence).split_off(2);
        match letter {
            'A' => self.move_up(parameter.parse::<usize>().unwrap_or(1).max(1)),
            'K' if parameter == "2" || self.has_returned => self.clear(),
            _ => {}
        }
        true
    }

    fn print_sequence(&mut self) {
        for letter in mem::take(&mut self.sequence).chars() {
            self.print(letter);
        }
    }

    fn is_appending(&self) -> bool {
        self.has_written && !self.has_returned
    }

    fn print(&mut self, letter: char) {
        if !self.is_appending() {
            self.clear();
        }
        if self.open[self.cursor].text.len() + letter.len_utf8() > self.max_line_bytes {
            self.newline();
            self.clear();
        }

        self.open[self.cursor].text.push(letter);
    }

    /// Begins the cursor's line again.
    fn clear(&mut self) {
        let line = &mut self.open[self.cursor];
        line.text.clear();
        line.is_redrawn = self.has_returned || self.has_written;

        self.has_written = true;
        self.has_returned = false;
    }

    fn newline(&mut self) {
        let line = self.cursor;
        let finished_count = match (self.has_written, self.open[line].is_redrawn) {
            (true, false) => line + 1,
            (true, true) => line,
            (false, _) => (line + 2).saturating_sub(MAX_OPEN_LINES),
        };

        if line + 1 == self.open.len() {
            self.open.push(OpenLine::default());
        }
        self.move_to(line + 1);
        self.finish_first(finished_count);
    }

    fn move_up(&mut self, count: usize) {
        if self.cursor > 0 {
            self.move_to(self.cursor.saturating_sub(count));
        } else if !self.has_finished_any {
            // The tail of a log may begin in the middle of an inner bar.
            self.open[0].text.clear();
            self.move_to(0);
        }
    }

    fn move_to(&mut self, line: usize) {
        self.cursor = line;
        self.has_written = false;
        self.has_returned = false;
    }

    fn finish_first(&mut self, count: usize) {
        let lines = self.open.drain(..count);
        self.finished
            .extend(lines.map(|line| line.text().to_owned()));

        self.has_finished_any |= count > 0;
        self.cursor = self.cursor.saturating_sub(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has a name, a log, and its lines. The logs of tqdm and curl are recordings.
    const CASES: &str = include_str!("redraws.json");

    #[test]
    fn a_log_has_the_same_last_state_however_it_is_cut() {
        let cases: Vec<(String, String, Vec<String>)> = serde_json::from_str(CASES).unwrap();
        for (name, log, expected) in cases {
            for piece_bytes in [1, 7, log.len()] {
                let mut lines = Lines::new(usize::MAX);
                for piece in log.as_bytes().chunks(piece_bytes) {
                    lines.write(piece);
                }
                lines.finish();

                assert_eq!(lines.take_finished(), expected, "{name}, {piece_bytes}");
            }
        }
    }

    #[test]
    fn other_sequences_and_invalid_bytes_are_text() {
        let found = last_states(b"\x1b[2Ja\x1b]0;b\x07\xff\n\x1b\x1b[31\nc\xc3");
        assert_eq!(
            found,
            ["\x1b[2Ja\x1b]0;b\x07\u{fffd}", "\x1b\x1b[31", "c\u{fffd}"]
        );
    }

    #[test]
    fn unfinished_lines_are_bounded() {
        let mut lines = Lines::new(10);
        lines.write(&[b'\n'; 100]);
        assert!(lines.open().len() < MAX_OPEN_LINES);

        lines.write(&[b'x'; 25]);
        assert_eq!(lines.take_finished().len(), 102);
        assert_eq!(lines.open()[0].text(), "xxxxx");
    }

    #[test]
    fn only_a_bar_that_has_ended_makes_way_for_another_stream() {
        let mut lines = Lines::new(usize::MAX);
        lines.write(b"\router\n\rinner\x1b[A");
        lines.settle();
        assert!(lines.take_finished().is_empty());

        lines.write(b"\n\r     \x1b[A\rdone\n");
        lines.settle();
        assert_eq!(lines.take_finished(), ["done"]);
    }
}
