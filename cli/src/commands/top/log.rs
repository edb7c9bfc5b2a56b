//! The end of a log, as lines for the screen, in bounded memory.

use std::collections::VecDeque;

use cli_base::terminal::{self, lines::Lines};
use proto::v1::LogStream;

/// Lines that are kept.
pub const LINES: usize = 2000;
/// A longer line is broken.
pub const LINE_BYTES: usize = 1000;

/// Both streams of a task, in the order in which their lines arrived.
#[derive(Debug)]
pub struct Log {
    whole: VecDeque<String>,
    streams: [Lines; 2],
    /// The lines of both streams that may still change.
    open: Vec<String>,
    attempt: u32,
    /// Lines between the bottom of the screen and the end; at 0 the screen follows the log.
    pub back: usize,
    /// Columns hidden on the left.
    pub left: u16,
}

impl Default for Log {
    fn default() -> Self {
        Self {
            whole: VecDeque::new(),
            streams: [Lines::new(LINE_BYTES), Lines::new(LINE_BYTES)],
            open: Vec::new(),
            attempt: 0,
            back: 0,
            left: 0,
        }
    }
}

impl Log {
    /// Appends a piece.
    pub fn add(&mut self, piece: &client::Piece) {
        if piece.attempt != self.attempt {
            self.attempt = piece.attempt;
            self.remark(&format!("attempt {}", piece.attempt));
        }
        let stream = usize::from(piece.stream == LogStream::Stderr);
        if !piece.data.is_empty() {
            self.streams[1 - stream].settle();
            self.take_lines();
        }
        self.streams[stream].write(&piece.data);
        self.take_lines();

        if piece.lost_bytes > 0 {
            self.remark(&format!(
                "{} bytes were lost with their worker",
                piece.lost_bytes
            ));
        }
    }

    /// Ends the open lines, and adds one that is not the task's.
    pub fn remark(&mut self, text: &str) {
        self.streams.iter_mut().for_each(Lines::finish);
        self.take_lines();
        self.push(format!("-- {text} --"));
    }

    /// The lines, oldest first.
    pub fn lines(&self) -> Vec<&str> {
        let all = self.whole.iter().chain(&self.open);
        all.map(String::as_str).collect()
    }

    fn take_lines(&mut self) {
        let finished = self.streams.each_mut().map(Lines::take_finished);
        for line in finished.iter().flatten() {
            self.push(printable(line));
        }

        let open = self.streams.iter().flat_map(Lines::open);
        self.open = open.map(|line| printable(line.text())).collect();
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

fn printable(line: &str) -> String {
    terminal::many_lines(line).replace('\t', "    ")
}
