//! A task's standard input: a pipe that the agent has filled piece by piece.
//!
//! The keeper owns the pipe, so that an agent restart doesn't close it. Only the keeper knows how many bytes were
//! written; it reports that offset to whichever agent is connected. The bytes written, less those that are still in the
//! pipe, are what the task has read; that count is reported with the task's end.

use std::{
    io,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use rustix::{
    event::{PollFd, PollFlags, Timespec, epoll, poll},
    fs::{OFlags, fcntl_setfl},
    io::{Errno, ioctl_fionread},
    param::page_size,
    pipe::{PipeFlags, fcntl_setpipe_size, pipe_with},
};

use crate::{
    isolation::user::Isolation,
    protocol::{Feed, SavedInput},
    upgrade::{Inherited, InheritedDescriptors},
};

/// The pipe of a task's standard input.
pub(crate) struct Input {
    /// The write end; `None` once the input has ended.
    writer: Option<OwnedFd>,
    /// The read end, which tells how much is unread. `None` if a keeper that didn't keep it has started the task.
    reader: Option<OwnedFd>,
    /// The epoll set that signals when a full pipe is writable again.
    writable_inputs: Arc<OwnedFd>,
    /// The bytes written so far.
    offset: u64,
    /// The unwritten part of the latest piece.
    rest: Bytes,
    /// Whether the latest piece is the last.
    last: bool,
    /// Whether the next piece has been requested.
    requested: bool,
}

/// The readiness of a pipe for more input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ready {
    /// The pipe wants the piece at this offset.
    For(u64),
    /// No piece is wanted now: there is no space (see [`Input::new`]), or the next piece was asked for already.
    Later,
    /// No more pieces are wanted: the last one was written, or the pipe has failed.
    Never,
}

impl Input {
    /// Makes the pipe. `writable_inputs` is an epoll set that is ready once the pipe has space after [`Ready::Later`].
    pub fn new(writable_inputs: Arc<OwnedFd>, isolation: &Isolation) -> io::Result<Input> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        isolation.own(&reader)?;
        fcntl_setfl(&writer, OFlags::NONBLOCK)?;
        epoll::add(
            &*writable_inputs,
            &writer,
            epoll::EventData::new_u64(0),
            epoll::EventFlags::ONESHOT,
        )?;
        let writer = Some(writer);
        let reader = Some(reader);
        Ok(Input {
            writer,
            reader,
            writable_inputs,
            offset: 0,
            rest: Bytes::new(),
            last: false,
            requested: false,
        })
    }

    /// The input's state, for an upgrade; `None` if both ends are closed.
    pub fn save(&self, passed: &mut InheritedDescriptors) -> Option<SavedInput> {
        let reader_fd = self.reader.as_ref().map(|reader| passed.add(reader));
        let writer_fd = self
            .writer
            .as_ref()
            .map(|writer| passed.add(writer))
            .or(reader_fd)?;
        Some(SavedInput {
            writer_fd,
            reader_fd,
            offset: self.offset,
            rest: self.rest.clone(),
            last: self.last,
        })
    }

    /// The same input after an upgrade; the next welcome has it go on.
    pub fn restore(
        writable_inputs: Arc<OwnedFd>,
        saved: SavedInput,
        files: &Inherited,
    ) -> io::Result<Input> {
        let SavedInput {
            writer_fd,
            reader_fd,
            offset,
            rest,
            last,
        } = saved;
        let reader = reader_fd.map(|number| files.take(number)).transpose()?;
        let writer = (reader_fd != Some(writer_fd))
            .then(|| files.take(writer_fd))
            .transpose()?;
        if let Some(writer) = &writer {
            epoll::add(
                &*writable_inputs,
                writer,
                epoll::EventData::new_u64(0),
                epoll::EventFlags::ONESHOT,
            )?;
        }
        Ok(Input {
            writer,
            reader,
            writable_inputs,
            offset,
            rest,
            last,
            requested: false,
        })
    }

    /// The pipe end that the process gets as its descriptor 0.
    pub fn descriptor(&self) -> Option<RawFd> {
        self.reader.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Closes the write end, which gives the process end-of-file after the buffered bytes.
    pub fn close(&mut self) {
        (self.writer, self.rest, self.last) = (None, Bytes::new(), true);
    }

    /// The bytes that the task has read so far, if that is known.
    pub fn bytes_read(&self) -> Option<u64> {
        let unread = ioctl_fionread(self.reader.as_ref().or(self.writer.as_ref())?).ok()?;
        // A task can write to its own standard input through `/proc`.
        Some(self.offset.saturating_sub(unread))
    }

    /// Accepts the next piece and writes as much as fits. A piece at another offset is ignored; the result says which
    /// offset is wanted.
    pub fn take(&mut self, feed: Feed) -> Ready {
        if self.rest.is_empty() && !self.last && feed.offset == self.offset {
            if let Some(writer) = self.writer.as_ref().filter(|_| feed.wait_until_read) {
                // The kernel has no event for an empty pipe, but a pipe of one page is writable only when it is empty.
                // If this fails, the next piece is merely requested early.
                let _ = fcntl_setpipe_size(writer, page_size());
            }
            (self.rest, self.last) = (feed.data, feed.end);
        }
        self.go_on()
    }

    /// Resumes after some pipe became writable. A second request for the next piece would have it sent twice.
    pub fn fill(&mut self) -> Ready {
        if self.requested {
            Ready::Later
        } else {
            self.go_on()
        }
    }

    /// Writes what is left of a piece, as far as there is space. The next piece is wanted once there is space for more.
    pub fn go_on(&mut self) -> Ready {
        self.requested = false;
        let Some(writer) = &self.writer else {
            return Ready::Never;
        };
        while !self.rest.is_empty() {
            match rustix::io::write(writer, &self.rest) {
                Ok(length) => {
                    self.rest.advance(length);
                    self.offset += length as u64;
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return self.wait_for_space(writer),
                Err(_) => return Ready::Never,
            }
        }
        if self.last {
            return Ready::Never;
        }
        let mut writable = [PollFd::new(writer, PollFlags::OUT)];
        if !matches!(poll(&mut writable, Some(&Timespec::default())), Ok(1..)) {
            return self.wait_for_space(writer);
        }
        self.requested = true;
        Ready::For(self.offset)
    }

    fn wait_for_space(&self, writer: &OwnedFd) -> Ready {
        let once = epoll::EventFlags::OUT | epoll::EventFlags::ONESHOT;
        let heard = epoll::modify(
            &*self.writable_inputs,
            writer,
            epoll::EventData::new_u64(0),
            once,
        );
        if heard.is_ok() {
            Ready::Later
        } else {
            Ready::Never
        }
    }
}
