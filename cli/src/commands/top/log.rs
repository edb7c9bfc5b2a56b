//! The end of a log, as lines for the screen, in bounded memory.

use std::collections::VecDeque;

use cli_base::terminal;
use proto::v1::LogStream;

/// Lines that are kept.
pub const LINES: usize = 2000;
/// A longer line is broken.
pub const LINE_BYTES: usize = 1000;

/// Both streams of a task, in the order in which their lines arrived.
#[derive(Debug, Default)]
pub struct Log {
    whole: VecDeque<String>,
    /// For each stream: the line that has not ended, and the bytes of a character that has not.
    open: [(String, Vec<u8>); 2],
    attempt: u32,
    /// Lines between the bottom of the screen and the end; at 0 the screen follows the log.
    pub back: usize,
    /// Columns hidden on the left.
    pub left: u16,
}

impl Log {
    /// Appends a piece.
    pub fn add(&mut self, piece: &client::Piece) {
        if piece.attempt != self.attempt {
            self.attempt = piece.attempt;
            self.remark(&format!("attempt {}", piece.attempt));
        }
        let stream = usize::from(piece.stream == LogStream::Stderr);
        let (mut line, mut rest) = std::mem::take(&mut self.open[stream]);
        for letter in terminal::printable(&piece.data, &mut rest)
            .replace('\t', "    ")
            .chars()
        {
            if letter == '\n' || line.len() >= LINE_BYTES {
                self.push(std::mem::take(&mut line));
            }
            if letter != '\n' {
                line.push(letter);
            }
        }
        self.open[stream] = (line, rest);
        if piece.lost_bytes > 0 {
            self.remark(&format!(
                "{} bytes were lost with their worker",
                piece.lost_bytes
            ));
        }
    }

    /// Ends the open lines, and adds one that is not the task's.
    pub fn remark(&mut self, text: &str) {
        for (line, _) in std::mem::take(&mut self.open)
            .into_iter()
            .filter(|(line, _)| !line.is_empty())
        {
            self.push(line);
        }
        self.push(format!("-- {text} --"));
    }

    /// The lines, oldest first.
    pub fn lines(&self) -> Vec<&str> {
        let open = self
            .open
            .iter()
            .map(|(line, _)| line)
            .filter(|line| !line.is_empty());
        self.whole.iter().chain(open).map(String::as_str).collect()
    }

    fn push(&mut self, line: String) {
        if self.whole.len() == LINES {
            self.whole.pop_front();
        }
        self.whole.push_back(line);
        if self.back > 0 {
            self.back = (self.back + 1).min(LINES);
        }
    }
}
