//! The input, output and end of one command.
//!
//! Nothing is read before the caller asks for it, and nothing is taken that the command's pipe has no space for, so a slow
//! side holds the other one up. Reads and writes may be cancelled at any await without losing a byte.

use std::{
    io,
    net::Shutdown,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::PathBuf,
};

use bytes::Bytes;
use proto::{
    limits::EXEC_PIECE_BYTES,
    v1::{ExecExit, ExecSignal, ExecStart, ExecTaskResponse, TerminalSize},
};
use rustix::{buffer::spare_capacity, io::Errno};
use tokio::{io::unix::AsyncFd, sync::Mutex, task};
use worker_core::Key;
use worker_keeper::{
    exec::{self, ExecProcess},
    protocol::{End, Exec, Exited, Window},
};

/// Output that is still read after the command's end: two pipes of the largest size. A daemon may write for ever.
const LAST_BYTES: usize = 2 << 20;
/// Ctrl-D twice: the first may only end a line that was begun.
const END_OF_TERMINAL_INPUT: &[u8] = b"\x04\x04";

/// A command that the keeper has started. Dropping it kills the command.
pub struct Process {
    control: AsyncFd<UnixStream>,
    stdout: AsyncFd<OwnedFd>,
    /// Standard error; none with a terminal.
    stderr: Option<AsyncFd<OwnedFd>>,
    reading: Mutex<ReadState>,
    writing: Mutex<Writing>,
    signalled: Mutex<LatestStep>,
}

#[derive(Default)]
struct ReadState {
    latest: LatestStep,
    exit: Option<ExecExit>,
    bytes_since_exit: usize,
}

struct Writing {
    latest: LatestStep,
    stdin: Option<AsyncFd<OwnedFd>>,
}

/// The latest of numbered steps, with its answer.
#[derive(Default)]
pub struct LatestStep {
    pub number: u64,
    pub answer: ExecTaskResponse,
}

impl Process {
    /// Has the keeper start the command beside this attempt, or hand over the terminal of the attempt's own command.
    pub async fn start(state_dir: PathBuf, key: Key, start: ExecStart) -> io::Result<Self> {
        let ExecStart {
            command: argv,
            terminal,
            term,
            from_node: is_part,
            attach,
            ..
        } = start;
        let order = Exec {
            key: Some(key.into()),
            argv,
            terminal: terminal.map(window),
            term,
            is_part,
            attach,
            ..Exec::default()
        };
        let ExecProcess {
            control,
            stdin,
            stdout,
            stderr,
        } = task::spawn_blocking(move || ExecProcess::start(&state_dir, &order)).await??;
        Ok(Self {
            control: register(control)?,
            stdout: register(stdout)?,
            stderr: stderr.map(register).transpose()?,
            reading: Mutex::default(),
            signalled: Mutex::default(),
            writing: Mutex::new(Writing {
                latest: LatestStep::default(),
                stdin: Some(register(stdin)?),
            }),
        })
    }

    /// Waits for output, or for the end.
    pub async fn read(&self, number: u64) -> io::Result<ExecTaskResponse> {
        let mut reading = self.reading.lock().await;
        while reading.latest.is_followed_by(number)? {
            // The end is looked for first: then all that was written before it is in the pipes.
            reading.exit = reading
                .exit
                .take()
                .or_else(|| exec::end(self.control.get_ref()).map(exit));
            let stdout = piece(&self.stdout);
            let stderr = self.stderr.as_ref().map(piece).unwrap_or_default();
            let length = stdout.len() + stderr.len();
            if reading.exit.is_some() {
                reading.bytes_since_exit += length;
            } else if length == 0 {
                tokio::select! {
                    ready = readable(&self.control) => ready?,
                    ready = readable(&self.stdout) => ready?,
                    ready = readable(self.stderr.as_ref().unwrap_or(&self.stdout)) => ready?,
                }
                continue;
            }
            let exit = reading
                .exit
                .clone()
                .filter(|_| length == 0 || reading.bytes_since_exit > LAST_BYTES);
            reading.latest = LatestStep {
                number,
                answer: ExecTaskResponse {
                    stdout,
                    stderr,
                    exit,
                    ..Default::default()
                },
            };
        }
        Ok(reading.latest.answer.clone())
    }

    /// Waits until some of `data` is taken; empty data ends the input.
    pub async fn write(&self, number: u64, data: &[u8]) -> io::Result<ExecTaskResponse> {
        let mut writing = self.writing.lock().await;
        if writing.latest.is_followed_by(number)? {
            let bytes = if data.is_empty() && self.stderr.is_none() {
                END_OF_TERMINAL_INPUT
            } else {
                data
            };
            let written = match &writing.stdin {
                Some(stdin) if !bytes.is_empty() => {
                    offer(stdin, bytes).await?.min(data.len()) as u32
                }
                _ => 0,
            };
            writing.stdin.take_if(|_| written == 0);
            writing.latest = LatestStep {
                number,
                answer: ExecTaskResponse {
                    written,
                    ..Default::default()
                },
            };
        }
        Ok(writing.latest.answer.clone())
    }

    /// Sets the size of the command's terminal; fails if it has none.
    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        exec::resize(self.stdout.get_ref(), window(size))
    }

    /// Has the keeper send a signal to the command's own process, unless that has ended.
    pub async fn signal(&self, ExecSignal { number, signal }: ExecSignal) -> io::Result<()> {
        let Ok(signal @ 1..=64) = u8::try_from(signal) else {
            return Err(io::Error::other(format!(
                "`signal` is {signal}, but must be from 1 to 64"
            )));
        };
        let mut latest = self.signalled.lock().await;
        if latest.is_followed_by(number)? {
            offer(&self.control, &[signal]).await?;
            latest.number = number;
        }
        Ok(())
    }

    /// Has the keeper kill the command now, though steps may still refer to it.
    pub fn kill(&self) {
        let _ = self.control.get_ref().shutdown(Shutdown::Write);
    }
}

impl LatestStep {
    /// True for the next number, false for a repeat, an error for any other.
    pub fn is_followed_by(&self, number: u64) -> io::Result<bool> {
        match number.checked_sub(self.number) {
            Some(ahead @ 0..=1) => Ok(ahead == 1),
            _ => Err(io::Error::other(format!(
                "`number` is {number}, but the next step is {}",
                self.number + 1
            ))),
        }
    }
}

#[allow(unsafe_code)]
fn register<T: AsRawFd + Into<OwnedFd>>(file: T) -> io::Result<AsyncFd<T>> {
    // SAFETY: `file` owns its descriptor, and this module never replaces it.
    Ok(unsafe { AsyncFd::register(file) }?)
}

/// The output that can be read without waiting. A terminal gives a few kilobytes at a time.
fn piece(output: &AsyncFd<OwnedFd>) -> Bytes {
    let mut data = Vec::with_capacity(EXEC_PIECE_BYTES);
    while data.len() < EXEC_PIECE_BYTES
        && matches!(rustix::io::read(output, spare_capacity(&mut data)), Ok(1..))
    {}
    data.into()
}

async fn readable(file: &AsyncFd<impl AsRawFd>) -> io::Result<()> {
    // A descriptor that was hung up stays ready, and must not keep the step's time limit from being seen.
    task::yield_now().await;
    file.readable().await.map(|mut ready| ready.clear_ready())
}

/// Writes as soon as there is space; 0: nothing reads any more.
async fn offer(input: &AsyncFd<impl AsFd + AsRawFd>, data: &[u8]) -> io::Result<usize> {
    loop {
        let mut ready = input.writable().await?;
        match rustix::io::write(input.get_ref(), data) {
            Err(Errno::AGAIN) if !ready.ready().is_write_closed() => ready.clear_ready(),
            written => return Ok(written.unwrap_or(0)),
        }
    }
}

/// A terminal's size in the keeper's protocol.
pub fn window(TerminalSize { rows, columns }: TerminalSize) -> Window {
    Window { rows, columns }
}

fn exit(exited: Exited) -> ExecExit {
    let code = match exited.end() {
        End::ExitCode => exited.exit_code,
        End::Signal => 128 + exited.signal,
        End::CommandNotFound => 127,
        End::CommandNotExecutable => 126,
        _ => 125,
    };
    ExecExit {
        code: code.cast_unsigned(),
        detail: exited.detail,
    }
}
