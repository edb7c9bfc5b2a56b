//! Pipes across an upgrade. What tasks write meanwhile waits in them.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
};

use rustix::event::epoll;

use super::{LostOutput, Pipe, Spool, Streams, Written};
use crate::{
    protocol::SavedPipe,
    upgrade::{Inherited, InheritedDescriptors},
};

/// While this lives, no byte is between a pipe and its file.
pub(crate) struct PauseGuard<'a> {
    _spool: MutexGuard<'a, Spool>,
}

impl Written {
    /// Standard output and standard error, which are not read until `held` is dropped.
    pub fn save<'a>(
        &'a self,
        held: &mut Vec<PauseGuard<'a>>,
        passed: &mut InheritedDescriptors,
    ) -> [SavedPipe; 2] {
        self.pipes.each_ref().map(|pipe| {
            let spool = pipe.spool();
            let saved = SavedPipe {
                reader_fd: passed.add(&pipe.reader),
                writer_fd: passed.add(&pipe.writer),
                name: pipe
                    .name
                    .as_ref()
                    .map(|name| name.to_string_lossy().into_owned()),
                path: spool.path.to_string_lossy().into_owned(),
                lost_bytes: spool.lost.map_or(0, |lost| lost.bytes),
                lost_errno: spool.lost.map(|lost| lost.errno),
                times: Some(spool.times.save()),
            };
            held.push(PauseGuard { _spool: spool });
            saved
        })
    }
}

impl Streams {
    /// Goes on emptying the pipes of a task.
    pub fn restore(
        &self,
        [stdout, stderr]: [SavedPipe; 2],
        files: &Inherited,
    ) -> io::Result<Written> {
        let pipe = |saved: SavedPipe| -> io::Result<Arc<Pipe>> {
            let reader = files.take(saved.reader_fd)?;
            let writer = files.take(saved.writer_fd)?;
            let number = self.newest.fetch_add(1, Ordering::Relaxed);
            epoll::add(
                &self.epoll,
                &reader,
                epoll::EventData::new_u64(number),
                epoll::EventFlags::IN,
            )?;
            let lost = saved.lost_errno.map(|errno| LostOutput {
                bytes: saved.lost_bytes,
                errno,
            });
            let times = super::times::Times::resume(saved.path.as_ref(), saved.times);
            let spool = Mutex::new(Spool {
                path: saved.path.into(),
                file: None,
                lost,
                times,
            });
            let pipe = Arc::new(Pipe {
                number,
                name: saved.name.map(Into::into),
                reader,
                writer,
                spool,
            });
            self.all().insert(number, Arc::clone(&pipe));
            Ok(pipe)
        };
        Ok(Written {
            pipes: [pipe(stdout)?, pipe(stderr)?],
        })
    }
}
