//! A bounded range of the bytes of standard output or standard error, and the lines in it.

use std::{collections::BTreeMap, ops::Range};

use proto::v1::{LogStream, ReadLogsRequest};

use super::streams::Stream;
use crate::{Call, error::ApiResult};

/// The offset that stands for the current end.
pub const END: u64 = i64::MAX as u64;
/// A line that is longer than a window becomes several events.
const WINDOW_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub struct Line {
    pub output: LogStream,
    /// The line's offsets, including its newline.
    pub bytes: Range<u64>,
    pub time_ms: u64,
    pub text: String,
}

#[derive(Default)]
pub struct Window {
    start: u64,
    data: Vec<u8>,
    times: BTreeMap<u64, u64>,
    /// The following bytes were lost with their worker, but later ones exist.
    pub ends_at_gap: bool,
}

impl Window {
    pub async fn after(
        call: &Call,
        stream: &Stream,
        output: LogStream,
        offset: u64,
        since_ms: u64,
    ) -> ApiResult<Self> {
        let request = ReadLogsRequest {
            since_ms,
            ..request(stream, output, offset as i64)
        };
        Self::read(call, stream, request, END).await
    }

    pub async fn before(
        call: &Call,
        stream: &Stream,
        output: LogStream,
        offset: u64,
    ) -> ApiResult<Self> {
        let start = if offset == END {
            -(WINDOW_BYTES as i64)
        } else {
            (offset as i64 - WINDOW_BYTES as i64).max(0)
        };
        Self::read(call, stream, request(stream, output, start), offset).await
    }

    /// Reads until the window is full or has reached the offset `end`.
    async fn read(
        call: &Call,
        stream: &Stream,
        request: ReadLogsRequest,
        end: u64,
    ) -> ApiResult<Self> {
        let mut window = Self::default();
        if !stream.has_first_time {
            return Ok(window);
        }

        let mut logs = call.grid.jobs().logs(request);
        while !window.is_full() && window.end() < end {
            let Some(piece) = logs.next().await? else {
                break;
            };
            if window.data.is_empty() {
                window.start = piece.offset;
            } else if piece.offset != window.end() {
                window.ends_at_gap = true;
                break;
            }
            window.data.extend_from_slice(&piece.data);
            window.times.extend(logs.times());
        }
        window
            .data
            .truncate(end.saturating_sub(window.start).min(WINDOW_BYTES as u64) as usize);
        Ok(window)
    }

    pub fn end(&self) -> u64 {
        self.start + self.data.len() as u64
    }

    pub fn is_full(&self) -> bool {
        self.data.len() >= WINDOW_BYTES
    }

    /// Ends the window after its last newline. A line that fills it is cut between two characters.
    pub fn drop_unfinished_line(&mut self) {
        let length = match self.data.iter().rposition(|byte| *byte == b'\n') {
            Some(newline) => newline + 1,
            None if self.is_full() => {
                self.data.len() - 1 - continuation_bytes(self.data.iter().rev())
            }
            None => 0,
        };
        self.data.truncate(length);
    }

    /// Starts the window at its second line, since the first may have begun earlier, or else at a whole character.
    pub fn drop_partial_start(&mut self) {
        let Some((_, inner)) = self.data.split_last().filter(|_| self.start > 0) else {
            return;
        };
        let newline = inner.iter().position(|byte| *byte == b'\n');
        let length =
            newline.map_or_else(|| continuation_bytes(inner.iter()), |newline| newline + 1);
        self.data.drain(..length);
        self.start += length as u64;
    }

    /// Each line is dated by the first mark at or after its end.
    pub fn lines(&self, stream: &Stream, output: LogStream) -> impl Iterator<Item = Line> {
        let mut offset = self.start;
        self.data
            .split_inclusive(|byte| *byte == b'\n')
            .map(move |line| {
                let bytes = offset..offset + line.len() as u64;
                offset = bytes.end;
                let mark = self.times.range(offset..).next();
                let text =
                    String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line)).into_owned();
                Line {
                    output,
                    bytes,
                    time_ms: stream.event_ms(mark.map(|(_, mark_ms)| *mark_ms)),
                    text,
                }
            })
    }
}

fn request(stream: &Stream, output: LogStream, offset: i64) -> ReadLogsRequest {
    let [job_id, index, attempt] = stream.key;
    ReadLogsRequest {
        job_id,
        index,
        attempt: attempt as u32,
        stream: output.into(),
        stdout_offset: offset,
        stderr_offset: offset,
        copies: true,
        times: true,
        ..ReadLogsRequest::default()
    }
}

/// The number of leading bytes that are inside a UTF-8 character.
fn continuation_bytes<'a>(bytes: impl Iterator<Item = &'a u8>) -> usize {
    bytes
        .take(3)
        .take_while(|byte| (0x80..0xC0).contains(*byte))
        .count()
}
