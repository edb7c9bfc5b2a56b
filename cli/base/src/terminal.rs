//! Writing to a terminal: control characters in untrusted text are replaced.

pub mod colour;
pub mod lines;
pub mod progress;
pub mod screen;
pub mod signals;

use std::{
    borrow::Cow,
    io::{self, IsTerminal, Write},
};

use client::cell::is_control;
use unicode_truncate::UnicodeTruncateStr;
use unicode_width::UnicodeWidthStr;

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The width, at least 1.
    pub columns: usize,
    /// The height, at least 1.
    pub lines: usize,
}

/// The size of stdout, if that is a terminal which knows its size and can move its cursor.
pub fn size() -> Option<Size> {
    if !io::stdout().is_terminal() || is_dumb() {
        return None;
    }
    window_size()
}

fn window_size() -> Option<Size> {
    let size = ratatui::crossterm::terminal::window_size()
        .ok()
        .filter(|size| size.columns > 0 && size.rows > 0)?;
    Some(Size {
        columns: size.columns.into(),
        lines: size.rows.into(),
    })
}

/// Whether the terminal understands no escape sequences.
pub fn is_dumb() -> bool {
    std::env::var_os("TERM").is_some_and(|term| term == "dumb")
}

/// The text in at most so many columns, with an ellipsis where it was cut.
pub fn cut(text: &str, columns: usize) -> String {
    if text.width() <= columns {
        return text.to_owned();
    }
    columns
        .checked_sub(1)
        .map(|text_columns| format!("{}…", text.unicode_truncate(text_columns).0))
        .unwrap_or_default()
}

/// Writes exactly one line to stderr, with control characters replaced. Unlike `eprintln!` it doesn't panic when the
/// reader has closed the pipe.
#[macro_export]
macro_rules! tell {
    ($($format:tt)*) => {
        $crate::terminal::note(false, &format!($($format)*))
    };
}
pub use tell;

/// Stderr for `tracing`, which writes each event in one call; an event becomes one line.
pub struct LogLines;

impl Write for LogLines {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        note(false, String::from_utf8_lossy(event).trim_end());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A name in one line: every control character is shown as a question mark in a box.
pub fn one_line(text: &str) -> Cow<'_, str> {
    if text.contains(is_control) {
        Cow::Owned(
            text.chars()
                .map(|letter| {
                    if is_control(letter) {
                        '\u{fffd}'
                    } else {
                        letter
                    }
                })
                .collect(),
        )
    } else {
        Cow::Borrowed(text)
    }
}

/// As [`one_line`], but newlines and tabs stay.
pub fn many_lines(text: &str) -> Cow<'_, str> {
    let is_replaced = |letter| is_control(letter) && letter != '\n' && letter != '\t';
    if text.contains(is_replaced) {
        Cow::Owned(text.replace(is_replaced, "\u{fffd}"))
    } else {
        Cow::Borrowed(text)
    }
}

/// The same JSON value, with `\u` escapes for the control characters that JSON lets through: DEL, C1, line separators and
/// bidirectional overrides. These can only occur inside strings.
pub fn escape_json(json: String) -> String {
    let is_escaped = |letter: char| letter >= '\x7f' && is_control(letter);
    if !json.contains(is_escaped) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for letter in json.chars() {
        if is_escaped(letter) {
            escaped += &format!("\\u{:04x}", u32::from(letter));
        } else {
            escaped.push(letter);
        }
    }
    escaped
}

/// As [`many_lines`], but a carriage return begins a new line.
pub fn printable(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    many_lines(&text).into_owned()
}

/// The stream of this process that a log is written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sink {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Sink {
    /// Whether the stream is a terminal.
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Stdout => io::stdout().is_terminal(),
            Self::Stderr => io::stderr().is_terminal(),
        }
    }

    /// Writes text: as it is to a file or a pipe, and printable to a terminal.
    pub fn write_text(self, text: &str) -> io::Result<()> {
        if self.is_terminal() {
            self.write(printable(text).as_bytes())
        } else {
            self.write(text.as_bytes())
        }
    }

    fn write(self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Stdout => {
                let mut out = io::stdout().lock();
                out.write_all(bytes)?;
                out.flush()
            }
            Self::Stderr => io::stderr().lock().write_all(bytes),
        }
    }
}

/// A remark for people on stderr, unless they asked for quiet.
pub fn note(quiet: bool, text: &str) {
    if !quiet {
        let _ = screen::write_note(&format!("{}\n", one_line(text)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        let table = [
            ("plain\n\ttext\n", "plain\n\ttext\n"),
            ("\x1b[31mred\x07", "\u{fffd}[31mred\u{fffd}"),
            ("10%\r20%\r\n", "10%\n20%\n"),
            ("\u{9b}2J", "\u{fffd}2J"),
            ("é\u{202e}", "é\u{fffd}"),
        ];
        for (text, expected) in table {
            assert_eq!(printable(text), expected, "{text:?}");
        }
        assert_eq!(one_line("a\nb\x1b"), "a\u{fffd}b\u{fffd}");
    }

    #[test]
    fn escaped_json_is_the_same_value() {
        let text = "é\x1b\x7f\u{9b}\\\u{202e}\u{2028}";
        let json = escape_json(serde_json::to_string(text).unwrap());
        assert_eq!(json, r#""é\u001b\u007f\u009b\\\u202e\u2028""#);
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
