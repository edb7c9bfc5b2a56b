//! Logs on a terminal. Finished lines scroll, and the unfinished ones of all tasks are redrawn below them.
//!
//! The only escape sequences that reach the terminal are written here; none of a task's does.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
    mem,
    sync::{Mutex, MutexGuard, PoisonError},
};

use unicode_truncate::UnicodeTruncateStr;

use super::{
    Sink, Size,
    lines::{Lines, OpenLine},
    many_lines,
};

/// A longer line is broken.
const MAX_LINE_BYTES: usize = 1 << 20;
/// The size of a terminal that doesn't know its own.
const DEFAULT_SIZE: Size = Size {
    columns: 80,
    lines: 24,
};
/// A terminal may draw an emoji wider than expected. Without wrapping, that can't add a row.
const STOP_WRAPPING: &str = "\x1b[?7l";
const RESUME_WRAPPING: &str = "\x1b[?7h";
const CURSOR_UP: &str = "\x1b[A";
const ERASE_TO_END: &str = "\r\x1b[J";

/// The process has one terminal, which both its streams and all its threads share.
static SCREEN: Mutex<Screen> = Mutex::new(Screen::new());

/// Decides whether a line is shown.
type Filter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Writes one stream of a log: every byte to a file or a pipe, and its lines to a terminal.
pub struct LogWriter {
    sink: Sink,
    is_terminal: bool,
    /// The text before each line on a terminal.
    prefix: String,
    filter: Filter,
    lines: Lines,
    /// The number of lines to which the next piece is cut.
    tail: Option<usize>,
    /// The key of this stream's unfinished lines on the screen.
    id: u64,
}

struct Screen {
    /// The rows of each stream's unfinished lines.
    open: BTreeMap<u64, Vec<String>>,
    /// The number of rows that are drawn. The cursor is at the end of the last one.
    drawn_rows: usize,
    next_id: u64,
}

impl LogWriter {
    /// A writer whose lines have no prefix.
    pub fn new(sink: Sink) -> Self {
        Self::with_prefix(sink, String::new(), |_| true)
    }

    /// A writer that shows a terminal only the lines that pass the filter, each after the prefix.
    pub fn with_prefix(
        sink: Sink,
        prefix: String,
        filter: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        let mut screen = lock();
        screen.next_id += 1;

        Self {
            sink,
            is_terminal: sink.is_terminal(),
            prefix,
            filter: Box::new(filter),
            lines: Lines::new(MAX_LINE_BYTES),
            tail: None,
            id: screen.next_id,
        }
    }

    /// Whether this writes lines, and not the exact bytes.
    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Shows a terminal only the last lines of the next piece. Nested bars are shown together, even if they are more.
    pub fn keep_last(&mut self, lines: usize) {
        self.tail = Some(lines);
    }

    /// Writes the next piece of the stream.
    pub fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        if !self.is_terminal {
            return self.sink.write(piece);
        }

        self.lines.write(piece);
        self.show()
    }

    /// Lets the bars that have ended scroll, so that what another stream writes next comes below them.
    pub fn settle(&mut self) -> io::Result<()> {
        if self.lines.open().is_empty() {
            return Ok(());
        }

        self.lines.settle();
        self.show()
    }

    /// Leaves the unfinished lines on the terminal in their last state. Dropping the writer does so too.
    pub fn finish(&mut self) -> io::Result<()> {
        if !self.is_terminal {
            return Ok(());
        }

        self.lines.finish();
        self.show()
    }

    fn show(&mut self) -> io::Result<()> {
        let mut finished = self.lines.take_finished();
        let open = self.lines.open();
        if let Some(lines) = self.tail.take() {
            let hidden_count = (finished.len() + open.len()).saturating_sub(lines);
            finished.drain(..hidden_count.min(finished.len()));
        }

        let mut text = String::new();
        for line in finished.iter().filter(|line| self.matches(line)) {
            text += &self.prefix;
            text += &many_lines(line);
            text.push('\n');
        }

        let mut rows = Vec::new();
        if !open.is_empty() && !super::is_dumb() {
            let size = size();
            for line in open.iter().filter(|line| self.matches(line.text())) {
                rows.extend(rows_of(&self.prefix, line, size));
            }
        }

        let mut screen = lock();
        let has_changed = screen.set_open(self.id, rows);
        if text.is_empty() && !has_changed {
            return Ok(());
        }
        screen.write_above(self.sink, &text)
    }

    fn matches(&self, line: &str) -> bool {
        (self.filter)(line)
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        let _ = self.finish();
    }
}

/// Writes whole lines to stderr, above the unfinished lines of logs.
pub(super) fn write_note(text: &str) -> io::Result<()> {
    if io::stderr().is_terminal() {
        lock().write_above(Sink::Stderr, text)
    } else {
        Sink::Stderr.write(text.as_bytes())
    }
}

impl Screen {
    const fn new() -> Self {
        Self {
            open: BTreeMap::new(),
            drawn_rows: 0,
            next_id: 0,
        }
    }

    /// Replaces the rows of a stream; returns whether they have changed.
    fn set_open(&mut self, id: u64, rows: Vec<String>) -> bool {
        let has_changed = self.open.remove(&id).unwrap_or_default() != rows;
        if !rows.is_empty() {
            self.open.insert(id, rows);
        }
        has_changed
    }

    fn write_above(&mut self, sink: Sink, text: &str) -> io::Result<()> {
        let height = if self.open.is_empty() {
            0
        } else {
            size().lines
        };
        sink.write(self.redrawn(text, height).as_bytes())
    }

    /// The output that erases the unfinished lines, writes the text in their place, and draws them again.
    fn redrawn(&mut self, text: &str, height: usize) -> String {
        let mut output = String::new();
        if let Some(rows_above) = mem::take(&mut self.drawn_rows).checked_sub(1) {
            output += &CURSOR_UP.repeat(rows_above);
            output += ERASE_TO_END;
        }
        output += text;

        // The cursor can't return to a row that has scrolled out of sight.
        let rows: Vec<&str> = self.open.values().flatten().map(String::as_str).collect();
        let rows = &rows[rows.len().saturating_sub(height)..];
        if !rows.is_empty() {
            output += STOP_WRAPPING;
            output += &rows.join("\n");
            output += RESUME_WRAPPING;
            self.drawn_rows = rows.len();
        }
        output
    }
}

/// The rows of an unfinished line. A bar is cut to one row, and other text wraps, for at most one screen.
fn rows_of(prefix: &str, line: &OpenLine, size: Size) -> Vec<String> {
    let text = format!("{prefix}{}", many_lines(line.text())).replace('\t', "    ");
    if line.is_redrawn() {
        return vec![super::cut(&text, size.columns)];
    }

    let mut rows = Vec::new();
    let mut rest = text.as_str();
    while rows.len() < size.lines {
        let (row, _) = rest.unicode_truncate(size.columns);
        rows.push(row.to_owned());

        rest = &rest[row.len()..];
        if rest.is_empty() {
            break;
        }
    }
    rows
}

fn size() -> Size {
    super::window_size().unwrap_or(DEFAULT_SIZE)
}

fn lock() -> MutexGuard<'static, Screen> {
    SCREEN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_line_goes_above_the_bars_that_fit_the_screen() {
        let mut screen = Screen::new();
        assert_eq!(screen.redrawn("plain\n", 2), "plain\n");

        for (id, bar) in [(1, "a"), (2, "b"), (3, "c")] {
            assert!(screen.set_open(id, vec![bar.to_owned()]));
        }
        assert_eq!(screen.redrawn("", 2), "\x1b[?7lb\nc\x1b[?7h");

        screen.open.clear();
        assert_eq!(screen.redrawn("end\n", 2), "\x1b[A\r\x1b[Jend\n");
        assert_eq!(screen.redrawn("plain\n", 2), "plain\n");
    }

    #[test]
    fn a_row_fits_the_width_and_has_no_control_characters() {
        let cases: [(&str, &[&str]); 3] = [
            ("\r学習中 50%", &["7 | 学…"]),
            ("学習中 50%", &["7 | 学習", "中 50%"]),
            ("\r\x1b[2J", &["7 | \u{fffd}[2J"]),
        ];
        let size = Size {
            columns: 8,
            lines: 5,
        };

        for (log, expected) in cases {
            let mut lines = Lines::new(MAX_LINE_BYTES);
            lines.write(log.as_bytes());
            assert_eq!(rows_of("7 | ", &lines.open()[0], size), expected);
        }
    }
}
