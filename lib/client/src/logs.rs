//! A reader of a task's log that resumes after broken connections and delivers each byte once.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::v1::{
    LogStream, ReadLogsRequest, ReadLogsResponse, job_service_client::JobServiceClient,
};
use tokio::time::{Duration, Instant};
use tonic::Streaming;

use crate::{Answer, Connection, Error, Grid, backoff::Pauses, error::TryError};

/// After this long without data, the reason for the delay is logged as a warning.
const STALL_WARNING_DELAY: Duration = Duration::from_secs(3);

/// Some bytes of a task's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// Standard output or standard error.
    pub stream: LogStream,
    /// Number of the attempt that wrote it.
    pub attempt: u32,
    /// Offset of the first byte in the stream.
    pub offset: u64,
    /// The bytes; possibly none, at an end or where bytes were lost.
    pub data: Bytes,
    /// Number of bytes after `data` that were lost with their worker.
    pub lost_bytes: u64,
    /// Whether this is the last piece of the attempt's stream.
    pub end: bool,
}

/// The log of one task.
pub struct Logs {
    grid: Grid,
    request: ReadLogsRequest,
    open: Option<(Connection, Streaming<ReadLogsResponse>)>,
    pauses: Pauses,
    /// Whether the open stream was asked for one attempt although its caller wants all that follow.
    narrowed: bool,
    /// Whether the attempt that is read is not the first: its streams begin at 0, whatever the caller asked.
    later: bool,
    /// Number of the attempt that was read last.
    attempt: u32,
    stdout: Position,
    stderr: Position,
    times: BTreeMap<u64, u64>,
}

/// The read position in one stream of the current attempt.
#[derive(Clone, Copy, Default)]
struct Position {
    /// Offset of the next byte; `None` until the first message.
    next: Option<u64>,
    ended: bool,
}

impl Logs {
    pub(crate) fn new(grid: Grid, request: ReadLogsRequest) -> Self {
        let pauses = grid.pauses();
        let stdout = Position::default();
        let stderr = Position::default();
        let times = BTreeMap::new();
        Self {
            grid,
            request,
            open: None,
            pauses,
            narrowed: false,
            later: false,
            attempt: 0,
            stdout,
            stderr,
            times,
        }
    }

    /// The [times](ReadLogsResponse::times) of the latest piece, if the request asked for them.
    pub fn times(&self) -> &BTreeMap<u64, u64> {
        &self.times
    }

    /// The next piece; none at the end. Waits through any outage until the grid's deadline
    /// ([`Grid::until`]), else for ever.
    pub async fn next(&mut self) -> Result<Option<Piece>, Error> {
        let started = Instant::now();
        // The last transient refusal, reported as the cause if time runs out.
        let mut passing: Option<Box<Answer>> = None;
        let mut told = false;
        loop {
            let request = self.resumed();
            let (connection, stream) = match &mut self.open {
                Some(open) => open,
                closed => {
                    self.narrowed = request.attempt != self.request.attempt;
                    closed.insert(
                        open(&self.grid, request)
                            .await
                            .map_err(|error| late(error, passing.take()))?,
                    )
                }
            };
            let Some(message) = self.grid.message(stream).await else {
                return Err(late(
                    Error::TimedOut {
                        waited: started.elapsed(),
                        request_id: String::new(),
                    },
                    passing,
                ));
            };
            match message {
                Ok(Some(message)) => {
                    self.pauses = self.grid.pauses();
                    match self.take(message) {
                        MessageOutcome::Piece(piece) => return Ok(Some(piece)),
                        MessageOutcome::Nothing => {}
                        MessageOutcome::Skipped => self.open = None,
                    }
                    continue;
                }
                Ok(None) if self.narrowed && self.request.follow => {
                    // The attempt that was resumed is read to its end; there may be a later one. Asked from here on,
                    // the coordinator sends nothing of this one again.
                    (self.stdout.ended, self.stderr.ended) = (true, true);
                    self.narrowed = false;
                    let request = ReadLogsRequest {
                        attempt: self.request.attempt,
                        ..self.resumed()
                    };
                    self.open = Some(open(&self.grid, request).await?);
                    continue;
                }
                Ok(None) => return Ok(None),
                Err(status) => match TryError::from_status(&status, "") {
                    TryError::Final(answer) => return Err(Error::Refused(answer)),
                    TryError::Passing(answer) => passing = Some(answer),
                    TryError::Transport(_)
                    | TryError::Identity(_)
                    | TryError::OtherCluster { .. }
                    | TryError::Silence => {}
                },
            }
            if let Some(answer) = passing
                .as_ref()
                .filter(|_| !told && started.elapsed() >= STALL_WARNING_DELAY)
            {
                told = true;
                self.grid.notice(&format!(
                    "the log can't be read yet; still trying ({})",
                    answer.message
                ));
            }
            self.grid.discard(connection).await;
            self.open = None;
            self.pauses.wait(self.grid.deadline()).await;
        }
    }

    /// The request that resumes reading at the current offsets.
    fn resumed(&self) -> ReadLogsRequest {
        let from = |position: Position, asked: i64| match position.next {
            Some(next) => next as i64,
            None if self.later => 0,
            None => asked,
        };
        let mut request = self.request;
        request.stdout_offset = from(self.stdout, request.stdout_offset);
        request.stderr_offset = from(self.stderr, request.stderr_offset);
        if self.later {
            request.since_ms = 0;
        }
        // Offsets hold for the attempt that was being read alone.
        if self.attempt != 0 {
            request.attempt = self.attempt;
        }
        request
    }

    /// Drops bytes that were already delivered, and advances the stream's position.
    fn take(&mut self, message: ReadLogsResponse) -> MessageOutcome {
        if message.attempt < self.attempt {
            return MessageOutcome::Nothing;
        }
        if message.attempt > self.attempt {
            self.later = self.attempt != 0;
            self.attempt = message.attempt;
            (self.stdout, self.stderr) = (Position::default(), Position::default());
        }
        let stream = message.stream();
        let begin = if self.later { Some(0) } else { None };
        let position = match stream {
            LogStream::Stdout => &mut self.stdout,
            LogStream::Stderr => &mut self.stderr,
            LogStream::Unspecified => return MessageOutcome::Nothing,
        };
        if position.ended {
            return MessageOutcome::Nothing;
        }
        let expected = position.next.or(begin).unwrap_or(message.offset);
        if message.offset > expected && !self.narrowed {
            // The offsets were those of an earlier attempt. A request by number gets this attempt from its start.
            return MessageOutcome::Skipped;
        }
        let known = usize::try_from(expected.saturating_sub(message.offset)).unwrap_or(usize::MAX);
        let data = message.data.slice(known.min(message.data.len())..);
        let offset = expected.max(message.offset);
        position.next = Some(offset + data.len() as u64 + message.lost_bytes);
        position.ended = message.end;
        if data.is_empty() && message.lost_bytes == 0 && !message.end {
            return MessageOutcome::Nothing;
        }
        let attempt = message.attempt;
        let lost_bytes = message.lost_bytes;
        let end = message.end;
        self.times = message.times;
        MessageOutcome::Piece(Piece {
            stream,
            attempt,
            offset,
            data,
            lost_bytes,
            end,
        })
    }
}

/// The result of processing one message.
enum MessageOutcome {
    Piece(Piece),
    /// The message held nothing new.
    Nothing,
    /// The message begins after a gap, so the stream must be reopened.
    Skipped,
}

/// Turns a timeout into `Unavailable` if a coordinator gave a reason for the delay.
fn late(error: Error, passing: Option<Box<Answer>>) -> Error {
    match (error, passing) {
        (Error::TimedOut { waited, .. }, Some(answer)) => Error::Unavailable { waited, answer },
        (error, _) => error,
    }
}

async fn open(
    grid: &Grid,
    request: ReadLogsRequest,
) -> Result<(Connection, Streaming<ReadLogsResponse>), Error> {
    let attempt = |channel| async move { JobServiceClient::new(channel).read_logs(request).await };
    grid.call_until(grid.deadline(), "", attempt).await
}
