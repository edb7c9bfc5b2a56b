//! Forwarding of the standard input of `run` to the task.
//!
//! The grid names the offset from which the task needs input. A task that restarts after a lost worker needs all of it
//! again. A file is read again; a pipe is copied to an unnamed temporary file, as far as there is room.

use std::{
    fs::File,
    io::{self, Read, Seek},
    os::{fd::AsFd, unix::fs::FileExt},
    sync::mpsc as threads,
    time::Duration,
};

use bytes::Bytes;
use proto::v1::{CancelJobRequest, WriteInputRequest};
use rustix::fs::{FileType, fstat};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tonic::Code;

use crate::{failure::Failure, terminal};

/// Bytes of one piece; the grid takes no larger ones.
const PIECE_BYTES: usize = proto::limits::INPUT_PIECE_BYTES;
/// The delay before a retry while the grid's buffer for input is full.
const FULL: Duration = Duration::from_secs(1);
/// No job takes longer than a century.
const FOR_EVER: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The most bytes of a pipe that are kept for a restarted task.
const KEPT_BYTES: u64 = 1 << 30;

/// Whether standard input is a pipe, a socket or a file: something that somebody may have meant for the task.
pub fn is_pipe_or_file() -> bool {
    let kind = fstat(io::stdin().as_fd()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket | FileType::RegularFile))
}

/// Standard input as a file that can be read again, and where in it the reading begins.
fn regular_file() -> Option<(File, u64)> {
    let mut file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let regular = file.metadata().is_ok_and(|metadata| metadata.is_file());
    let position = file.stream_position().ok()?;
    regular.then_some((file, position))
}

/// Forwards standard input for as long as the task may need it. If forwarding fails, the job is cancelled with the
/// reason: its task would otherwise wait for ever, or take a part of the input for the whole.
pub async fn send(grid: client::Grid, job_id: u64, quiet: bool) {
    // Like the job's watch, forwarding has no time limit.
    let grid = grid.until(Instant::now() + FOR_EVER);
    let Err(failure) = copy(&grid, job_id).await else { return };
    if let Failure::Grid(error) = &failure {
        // Another `run` of the same request writes now.
        if error.reason() == "NEWER_CALL" {
            return;
        }
        if matches!(error.code(), Code::PermissionDenied | Code::Unimplemented | Code::InvalidArgument) {
            return terminal::note(quiet, "this grid doesn't pass standard input on yet: the task has an empty one");
        }
    }
    let reason = format!("its standard input can't be passed on: {failure}");
    terminal::note(quiet, &format!("job {job_id} is cancelled: {reason}"));
    // The job's end is waited for elsewhere, where a failure shows too.
    let _ = grid.jobs().cancel(CancelJobRequest { job_id, reason, ..CancelJobRequest::default() }).await;
}

async fn copy(grid: &client::Grid, job_id: u64) -> Result<(), Failure> {
    let mut source = Source::new()?;
    let mut random = [0; 8];
    getrandom::fill(&mut random).expect("the operating system has randomness once it has booted");
    let writer = u64::from_ne_bytes(random);
    let mut offset = 0;
    for number in 1.. {
        let request =
            |data, end| WriteInputRequest { job_id, offset, data, end, writer, number, wait_until_read: false };
        let answer = match source.at(offset)? {
            Some((data, end)) => match grid.jobs().write_input(request(data, end)).await {
                Err(error) if error.code() == Code::ResourceExhausted => {
                    sleep(FULL).await;
                    continue;
                }
                answer => answer?,
            },
            // While nothing new comes, the task may still want something that was sent before.
            None => tokio::select! {
                more = source.read() => { more?; continue }
                answer = grid.jobs().write_input(request(Bytes::new(), false)) => answer?,
            },
        };
        if answer.over {
            break;
        }
        offset = answer.offset;
    }
    Ok(())
}

/// Standard input, as far as it was read.
struct Source {
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    /// Lets the reading thread go on: it reads ahead by one piece alone.
    more: threads::Sender<()>,
    /// A copy of the input, beginning at offset `kept_from`; `None` if no file could be created.
    kept: Option<File>,
    kept_from: u64,
    /// The offset up to which standard input is in the file.
    kept_to: u64,
    /// The offset of the newest piece, which is available even if it could not be stored.
    newest_at: u64,
    newest: Bytes,
    ended: bool,
}

impl Source {
    fn new() -> Result<Self, Failure> {
        let (kept, kept_from, kept_to) = match regular_file() {
            Some((file, position)) => (Some(file), position, u64::MAX),
            None => (tempfile::tempfile().ok(), 0, 0),
        };
        let (sender, pieces) = mpsc::channel(1);
        let (more, wanted) = threads::channel();
        let reader = move || {
            let mut stdin = io::stdin().lock();
            while wanted.recv().is_ok() {
                let mut piece = vec![0; PIECE_BYTES];
                let read = loop {
                    match stdin.read(&mut piece) {
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        read => break read,
                    }
                };
                let last = !matches!(read, Ok(1..));
                let read = read.map(|length| {
                    piece.truncate(length);
                    Bytes::from(piece)
                });
                if sender.blocking_send(read).is_err() || last {
                    return;
                }
            }
        };
        // A thread of its own, which nobody waits for: a read of a terminal or a pipe can't be broken off.
        std::thread::Builder::new().name("stdin".to_owned()).spawn(reader).map_err(|error| {
            Failure::local(format!("can't start a thread: {error}"))
                .hint("end some of your processes, or raise `ulimit -u`")
        })?;
        let _ = more.send(());
        Ok(Self { pieces, more, kept, kept_from, kept_to, newest_at: 0, newest: Bytes::new(), ended: false })
    }

    fn length(&self) -> u64 {
        self.newest_at + self.newest.len() as u64
    }

    /// The piece at this offset, and whether nothing comes behind it; `None` when that isn't known yet.
    fn at(&self, offset: u64) -> Result<Option<(Bytes, bool)>, Failure> {
        if offset >= self.length() {
            return Ok(self.ended.then(|| (Bytes::new(), true)));
        }
        if offset >= self.newest_at {
            let piece = self.newest.slice((offset - self.newest_at) as usize..);
            return Ok(Some((piece, self.ended)));
        }
        let Some(kept) = self.kept.as_ref().filter(|_| self.newest_at <= self.kept_to) else {
            let message = "the task begins anew, and not all of what a pipe had for it could be kept";
            return Err(Failure::local(message).hint("give a file on S3 as an input, `--in s3://...`"));
        };
        let length = (self.newest_at - offset).min(PIECE_BYTES as u64) as usize;
        let mut piece = vec![0; length];
        kept.read_exact_at(&mut piece, self.kept_from + offset).map_err(|error| {
            Failure::local(format!("can't read what was kept of standard input: {error}"))
                .hint("name a folder with room in TMPDIR")
        })?;
        Ok(Some((piece.into(), false)))
    }

    /// Waits for the next piece. Cancel-safe.
    async fn read(&mut self) -> Result<(), Failure> {
        let piece = match self.pieces.recv().await {
            Some(piece) => piece.map_err(|error| {
                Failure::local(format!("can't read standard input: {error}"))
                    .hint("give the task no input with `</dev/null`")
            })?,
            None => Bytes::new(),
        };
        if piece.is_empty() {
            self.ended = true;
            return Ok(());
        }
        let _ = self.more.send(());
        let at = self.length();
        // A piece that can't be stored is still delivered; only a restarted task would miss it.
        if at == self.kept_to
            && at < KEPT_BYTES
            && self.kept.as_ref().is_some_and(|kept| kept.write_all_at(&piece, at).is_ok())
        {
            self.kept_to = at + piece.len() as u64;
        }
        (self.newest_at, self.newest) = (at, piece);
        Ok(())
    }
}
