//! A task's standard input: a pipe that the agent has filled piece by piece.
//!
//! The keeper owns the pipe, so that an agent restart doesn't close it. Only the keeper knows how many bytes were
//! written; it reports that offset to whichever agent is connected.

use std::{
    io,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use rustix::{
    event::epoll,
    fs::{OFlags, fcntl_setfl},
    io::Errno,
    pipe::{PipeFlags, pipe_with},
};

use crate::{
    isolation::Isolation,
    protocol::{Feed, SavedInput},
    upgrade::{Inherited, Passed},
};

/// The end of a task's pipe into which pieces go.
pub(crate) struct Input {
    writer: OwnedFd,
    /// The read end, kept until the process has been created.
    reader: Option<OwnedFd>,
    /// The epoll set that signals when a full pipe is writable again.
    rooms: Arc<OwnedFd>,
    /// The bytes written so far.
    offset: u64,
    /// The unwritten part of the latest piece.
    rest: Bytes,
    /// Whether the latest piece is the last.
    last: bool,
}

/// The readiness of a pipe for more input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ready {
    /// The pipe wants the piece at this offset.
    For(u64),
    /// No piece is wanted now: there is no room (see [`Input::new`]), or the next piece was asked for already.
    Later,
    /// No more pieces are wanted: the last one was written, or the reader is gone.
    Never,
}

impl Input {
    /// Makes the pipe. `rooms` is an epoll set that is ready once the pipe has room after [`Ready::Later`].
    pub fn new(rooms: Arc<OwnedFd>, room: &Isolation) -> io::Result<Input> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        room.own(&reader)?;
        fcntl_setfl(&writer, OFlags::NONBLOCK)?;
        epoll::add(&*rooms, &writer, epoll::EventData::new_u64(0), epoll::EventFlags::ONESHOT)?;
        Ok(Input { writer, reader: Some(reader), rooms, offset: 0, rest: Bytes::new(), last: false })
    }

    /// The input's state, for an upgrade.
    pub fn save(&self, passed: &mut Passed) -> SavedInput {
        SavedInput {
            writer_fd: passed.add(&self.writer),
            offset: self.offset,
            rest: self.rest.clone(),
            last: self.last,
        }
    }

    /// The same input after an upgrade; the next welcome has it go on.
    pub fn restore(rooms: Arc<OwnedFd>, saved: SavedInput, files: &Inherited) -> io::Result<Input> {
        let writer = files.take(saved.writer_fd)?;
        epoll::add(&*rooms, &writer, epoll::EventData::new_u64(0), epoll::EventFlags::ONESHOT)?;
        Ok(Input { writer, reader: None, rooms, offset: saved.offset, rest: saved.rest, last: saved.last })
    }

    /// The pipe end that the process gets as its descriptor 0.
    pub fn descriptor(&self) -> Option<RawFd> {
        self.reader.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Closes the keeper's read end; while it is open, writes would not fail after the task has closed its own.
    pub fn hand_over(&mut self) {
        self.reader = None;
    }

    /// Accepts the next piece and writes as much as fits. A piece at another offset is ignored; the result says which
    /// offset is wanted.
    pub fn take(&mut self, feed: Feed) -> Ready {
        if self.rest.is_empty() && !self.last && feed.offset == self.offset {
            (self.rest, self.last) = (feed.data, feed.end);
        }
        self.go_on()
    }

    /// Resumes writing after some pipe became writable. With nothing left to write, the next piece has been requested
    /// already, and a second request would have it sent twice.
    pub fn fill(&mut self) -> Ready {
        if self.rest.is_empty() { Ready::Later } else { self.go_on() }
    }

    /// Writes what is left of a piece, as far as there is room.
    pub fn go_on(&mut self) -> Ready {
        while !self.rest.is_empty() {
            match rustix::io::write(&self.writer, &self.rest) {
                Ok(length) => {
                    self.rest.advance(length);
                    self.offset += length as u64;
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    let once = epoll::EventFlags::OUT | epoll::EventFlags::ONESHOT;
                    let heard = epoll::modify(&*self.rooms, &self.writer, epoll::EventData::new_u64(0), once);
                    return if heard.is_ok() { Ready::Later } else { Ready::Never };
                }
                Err(_) => return Ready::Never,
            }
        }
        if self.last { Ready::Never } else { Ready::For(self.offset) }
    }
}
