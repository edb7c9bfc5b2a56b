//! Reads a stream's lines in either direction, and merges standard output and standard error by time.

use std::{collections::VecDeque, fmt};

use proto::v1::LogStream;

use super::{
    streams::Stream,
    window::{END, Line, Window},
};
use crate::{Call, error::ApiResult, paging::numbers};

/// A place between two lines, and a direction. Its text is a token of `GetLogEvents`.
#[derive(Clone, Copy)]
pub struct Cursor {
    pub is_forward: bool,
    /// The offsets in standard output and standard error.
    offsets: [u64; 2],
}

impl Cursor {
    pub fn start(is_forward: bool) -> Self {
        Self {
            is_forward,
            offsets: [if is_forward { 0 } else { END }; 2],
        }
    }

    pub fn parse(token: &str) -> Option<Self> {
        let (direction, offsets) = token
            .split_once('/')
            .filter(|(direction, _)| ["f", "b"].contains(direction))?;
        let offsets: [u64; 2] = numbers(offsets)?;
        offsets.iter().all(|offset| *offset < END).then_some(Self {
            is_forward: direction == "f",
            offsets,
        })
    }

    pub fn reversed(self) -> Self {
        Self {
            is_forward: !self.is_forward,
            ..self
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}-{}",
            if self.is_forward { 'f' } else { 'b' },
            self.offsets[0],
            self.offsets[1]
        )
    }
}

/// A reader that holds one window of each output.
pub struct Reader<'a> {
    call: &'a Call,
    stream: &'a Stream,
    since_ms: u64,
    is_forward: bool,
    outputs: [Output; 2],
}

struct Output {
    kind: LogStream,
    offset: u64,
    /// The next lines, in the order of reading.
    lines: VecDeque<Line>,
    has_more: bool,
}

impl<'a> Reader<'a> {
    /// A forward reader may skip the lines from before `since_ms`.
    pub async fn open(
        call: &'a Call,
        stream: &'a Stream,
        cursor: Cursor,
        since_ms: u64,
    ) -> ApiResult<Self> {
        let output = |kind, offset| Output {
            kind,
            offset,
            lines: VecDeque::new(),
            has_more: true,
        };
        let outputs = [
            output(LogStream::Stdout, cursor.offsets[0]),
            output(LogStream::Stderr, cursor.offsets[1]),
        ];
        let mut reader = Self {
            call,
            stream,
            since_ms,
            is_forward: cursor.is_forward,
            outputs,
        };
        reader.fill().await?;
        Ok(reader)
    }

    /// The place before the next line.
    pub fn cursor(&self) -> Cursor {
        Cursor {
            is_forward: self.is_forward,
            offsets: self.outputs.each_ref().map(|output| output.offset),
        }
    }

    pub async fn peek(&mut self) -> ApiResult<Option<&Line>> {
        self.fill().await?;
        Ok(self.next_output().lines.front())
    }

    /// Moves past the line that [`Self::peek`] returned.
    pub fn advance(&mut self) {
        let is_forward = self.is_forward;
        let output = self.next_output();
        if let Some(line) = output.lines.pop_front() {
            output.offset = if is_forward {
                line.bytes.end
            } else {
                line.bytes.start
            };
        }
    }

    /// Of two lines with the same time, that of standard output is the earlier.
    fn next_output(&mut self) -> &mut Output {
        let [stdout, stderr] = &mut self.outputs;
        let is_stdout = match (stdout.lines.front(), stderr.lines.front()) {
            (Some(out), Some(error)) => (out.time_ms <= error.time_ms) == self.is_forward,
            (out, _) => out.is_some(),
        };
        if is_stdout { stdout } else { stderr }
    }

    async fn fill(&mut self) -> ApiResult<()> {
        for output in &mut self.outputs {
            while output.lines.is_empty() && output.has_more {
                // Boxing keeps the future of `peek` small, which is made for every line.
                if self.is_forward {
                    Box::pin(output.fill_forward(self.call, self.stream, self.since_ms)).await?;
                } else {
                    Box::pin(output.fill_backward(self.call, self.stream)).await?;
                }
            }
        }
        Ok(())
    }
}

impl Output {
    async fn fill_forward(&mut self, call: &Call, stream: &Stream, since_ms: u64) -> ApiResult<()> {
        let mut window = Window::after(call, stream, self.kind, self.offset, since_ms).await?;
        self.has_more = window.is_full() || window.ends_at_gap;
        if window.is_full() || !stream.has_ended {
            window.drop_unfinished_line();
        }
        self.lines = window.lines(stream, self.kind).collect();
        self.has_more &= !self.lines.is_empty();
        Ok(())
    }

    async fn fill_backward(&mut self, call: &Call, stream: &Stream) -> ApiResult<()> {
        let mut window = Window::before(call, stream, self.kind, self.offset).await?;
        if self.offset == END {
            if !stream.has_ended {
                window.drop_unfinished_line();
            }
            self.offset = window.end();
        }
        window.drop_partial_start();
        window
            .lines(stream, self.kind)
            .for_each(|line| self.lines.push_front(line));
        self.has_more = self.lines.back().is_some_and(|line| line.bytes.start > 0);
        Ok(())
    }
}
