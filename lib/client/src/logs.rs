//! A reader of a task's log that resumes after broken connections and delivers each byte once.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::{
    ErrorReason,
    v1::{
        LogLink, LogStream, ReadLogsRequest, ReadLogsResponse, UsageCurves,
        job_service_client::JobServiceClient,
    },
};
use tokio::time::{Duration, Instant};

use crate::{Answer, Error, Grid, backoff::Pauses, connections::ServerStream, error::TryError};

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
    open: Option<ServerStream<ReadLogsResponse>>,
    pauses: Pauses,
    /// Whether the open stream was asked for one attempt although its caller wants all that follow.
    is_narrowed: bool,
    /// Whether the attempt that is read is not the first: its streams begin at 0, whatever the caller asked.
    is_later_attempt: bool,
    /// Number of the attempt that was read last.
    attempt: u32,
    stdout: Position,
    stderr: Position,
    times: BTreeMap<u64, u64>,
    link: Option<LogLink>,
    usage: Option<UsageCurves>,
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
        Self {
            grid,
            request,
            open: None,
            pauses,
            is_narrowed: false,
            is_later_attempt: false,
            attempt: 0,
            stdout: Position::default(),
            stderr: Position::default(),
            times: BTreeMap::new(),
            link: None,
            usage: None,
        }
    }

    /// The [times](ReadLogsResponse::times) of the latest piece, if the request asked for them.
    pub fn times(&self) -> &BTreeMap<u64, u64> {
        &self.times
    }

    /// The [link](ReadLogsResponse::link) of the latest piece, if the request allowed one.
    pub fn link(&self) -> Option<&LogLink> {
        self.link.as_ref()
    }

    /// Reads the answer to a request for usage.
    pub(crate) async fn into_usage(mut self) -> Result<Option<UsageCurves>, Error> {
        self.next().await?;
        Ok(self.usage)
    }

    /// Closes the stream, whose unread bytes would use up the connection's window. [`Logs::next`] resumes it.
    pub fn pause(&mut self) {
        self.open = None;
    }

    /// The next piece; none at the end. Waits through any outage until the grid's deadline
    /// ([`Grid::until`]), else for ever. With a handle of [`Grid::for_transfer`], a log that isn't followed fails once the
    /// grid couldn't read it from S3 for two minutes.
    pub async fn next(&mut self) -> Result<Option<Piece>, Error> {
        let started = Instant::now();
        // The last transient refusal, reported as the cause if time runs out.
        let mut last_refusal: Option<Box<Answer>> = None;
        let mut has_warned_of_stall = false;

        loop {
            let request = self.resumed();
            let stream = match &mut self.open {
                Some(stream) => stream,
                closed => {
                    self.is_narrowed = request.attempt != self.request.attempt;
                    match open(&self.grid, request).await {
                        Ok(stream) => closed.insert(stream),
                        Err(error) => return Err(with_cause(error, last_refusal)),
                    }
                }
            };

            let Some(received) = self.grid.message(&mut stream.messages).await else {
                let timed_out = Error::TimedOut {
                    waited: started.elapsed(),
                    request_id: String::new(),
                };
                return Err(with_cause(timed_out, last_refusal));
            };
            match received {
                Ok(Some(message)) => {
                    self.pauses = self.grid.pauses();
                    match self.take(message) {
                        MessageOutcome::Piece(piece) => return Ok(Some(piece)),
                        MessageOutcome::Nothing => {}
                        MessageOutcome::Skipped => self.open = None,
                    }
                    continue;
                }
                Ok(None) if self.is_narrowed && self.request.follow => {
                    let widened = self.widen();
                    self.open = Some(open(&self.grid, widened).await?);
                    continue;
                }
                Ok(None) => return Ok(None),
                Err(status) => match TryError::from_status(&status, "") {
                    TryError::Final(answer) if self.grid.is_backpressure(&answer) => {
                        last_refusal = Some(answer);
                        self.open = None;
                        self.pauses.wait(self.grid.deadline()).await;
                        continue;
                    }
                    TryError::Final(answer) => return Err(Error::Refused(answer)),
                    TryError::Passing(answer) => {
                        let is_store_away = answer.reason == ErrorReason::LogStore.as_str();
                        let waited = started.elapsed();
                        if is_store_away && !self.request.follow && self.grid.gives_up_after(waited)
                        {
                            self.open = None;
                            return Err(Error::Unavailable { waited, answer });
                        }

                        // While S3 is away, the worker may still have the log.
                        self.request.links &= !is_store_away;
                        last_refusal = Some(answer);
                    }
                    TryError::Transport(_)
                    | TryError::NoRoute(_)
                    | TryError::Identity(_)
                    | TryError::OtherCluster { .. }
                    | TryError::Silence => {}
                },
            }

            if let Some(answer) = &last_refusal
                && !has_warned_of_stall
                && started.elapsed() >= STALL_WARNING_DELAY
            {
                has_warned_of_stall = true;
                self.grid.notice(&format!(
                    "the log can't be read yet; still trying ({})",
                    answer.message
                ));
            }

            // The stream has broken. The next one resumes at the current offsets.
            self.grid.discard(&stream.connection).await;
            self.open = None;
            self.pauses.wait(self.grid.deadline()).await;
        }
    }

    /// Ends the attempt that a narrowed stream was for, and returns the request for the attempts that may follow. At
    /// these offsets, the coordinator sends nothing of the ended attempt again.
    fn widen(&mut self) -> ReadLogsRequest {
        self.stdout.ended = true;
        self.stderr.ended = true;
        self.is_narrowed = false;

        ReadLogsRequest {
            attempt: self.request.attempt,
            ..self.resumed()
        }
    }

    /// The request that resumes reading at the current offsets.
    fn resumed(&self) -> ReadLogsRequest {
        let mut request = self.request;

        // The caller's offsets and start time apply only to the first attempt.
        if self.is_later_attempt {
            request.stdout_offset = 0;
            request.stderr_offset = 0;
            request.since_ms = 0;
        }

        if let Some(next) = self.stdout.next {
            request.stdout_offset = next as i64;
        }
        if let Some(next) = self.stderr.next {
            request.stderr_offset = next as i64;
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
            self.begin_attempt(message.attempt);
        }

        let stream = message.stream();
        let position = match stream {
            LogStream::Stdout => &mut self.stdout,
            LogStream::Stderr => &mut self.stderr,
            LogStream::Unspecified => return MessageOutcome::Nothing,
        };
        if position.ended {
            return MessageOutcome::Nothing;
        }

        let expected_offset = match position.next {
            Some(next) => next,
            None if self.is_later_attempt => 0,
            None => message.offset,
        };
        if message.offset > expected_offset && !self.is_narrowed {
            // The offsets were those of an earlier attempt. A request by number gets this attempt from its start.
            return MessageOutcome::Skipped;
        }

        let data = data_from(&message, expected_offset);
        let offset = expected_offset.max(message.offset);
        position.next = Some(offset + data.len() as u64 + message.lost_bytes);
        position.ended = message.end;

        if data.is_empty() && message.lost_bytes == 0 && !message.end {
            return MessageOutcome::Nothing;
        }

        self.times = message.times;
        self.link = message.link;
        self.usage = message.usage;
        MessageOutcome::Piece(Piece {
            stream,
            attempt: message.attempt,
            offset,
            data,
            lost_bytes: message.lost_bytes,
            end: message.end,
        })
    }

    fn begin_attempt(&mut self, attempt: u32) {
        self.is_later_attempt = self.attempt != 0;
        self.attempt = attempt;
        self.stdout = Position::default();
        self.stderr = Position::default();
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

/// The message's data, without the bytes that come before this offset of the stream.
fn data_from(message: &ReadLogsResponse, offset: u64) -> Bytes {
    let earlier_bytes = offset.saturating_sub(message.offset);
    let start = earlier_bytes.min(message.data.len() as u64);
    message.data.slice(start as usize..)
}

/// Turns a timeout into `Unavailable` if a coordinator gave a reason for the delay.
fn with_cause(error: Error, last_refusal: Option<Box<Answer>>) -> Error {
    match (error, last_refusal) {
        (Error::TimedOut { waited, .. }, Some(answer)) => Error::Unavailable { waited, answer },
        (error, _) => error,
    }
}

async fn open(
    grid: &Grid,
    request: ReadLogsRequest,
) -> Result<ServerStream<ReadLogsResponse>, Error> {
    let attempt = |channel| async move { JobServiceClient::new(channel).read_logs(request).await };

    let (connection, messages) = grid.call_until(grid.stream_deadline(), "", attempt).await?;
    Ok(ServerStream {
        connection,
        messages,
    })
}
