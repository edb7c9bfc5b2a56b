//! A copy of what tasks write, for Amazon CloudWatch Logs (`task_log_group`).
//!
//! The copy is for searching; the log on S3 is the record. No task waits for CloudWatch, and what exceeds a bound is left out.

mod events;
mod sender;

use std::{collections::BTreeMap, io, os::unix::fs::FileExt, path::Path, sync::Arc};

use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use worker_core::Key;

use self::events::Piece;
use crate::{
    attempt::record::{Calls, Record},
    config::Config,
    files,
    layout::{STDERR, STDOUT},
    machine,
};

/// The most bytes read from one stream per poll. Of more, the newest are taken: they say how the task ended.
const PIECE_BYTES: u64 = 256 << 10;
/// Bytes that may wait for CloudWatch. Running tasks get half, since their output can still be read later.
const QUEUE_BYTES: usize = 16 << 20;
/// The bytes charged for a piece in addition to its content.
const PIECE_OVERHEAD: u32 = 256;

/// A piece, and its space in the queue.
type Queued = (Piece, OwnedSemaphorePermit);

/// Reads spools, and queues what is new in them.
pub struct TaskLogs {
    queue: mpsc::UnboundedSender<Queued>,
    space: Arc<Semaphore>,
    /// Bytes of ended tasks that found the queue full, since that was last logged.
    dropped: u64,
    /// The running task whose turn is next, so that tasks which write much don't starve the others.
    next: Option<Key>,
    sender: Option<tokio::task::JoinHandle<()>>,
}

impl TaskLogs {
    /// Starts the sender on `runtime`; `None` if the worker has no log group.
    pub fn start(config: &Config, runtime: &Handle) -> Option<Self> {
        let (queue, queued) = mpsc::unbounded_channel();
        let sender = runtime.spawn(sender::run(
            config.task_log_group.clone()?,
            config.name.clone(),
            queued,
        ));
        Some(Self {
            sender: Some(sender),
            ..Self::new(queue)
        })
    }

    /// Waits until all queued lines are sent.
    pub async fn finish(self) {
        drop(self.queue);
        if let Some(sender) = self.sender {
            let _ = sender.await;
        }
    }

    fn new(queue: mpsc::UnboundedSender<Queued>) -> Self {
        Self {
            queue,
            space: Arc::new(Semaphore::new(QUEUE_BYTES)),
            dropped: 0,
            next: None,
            sender: None,
        }
    }

    /// Queues the new lines of running tasks. To be called every few seconds.
    pub fn forward_running(&mut self, records: &mut BTreeMap<Key, Record>) {
        if let bytes @ 1.. = std::mem::take(&mut self.dropped) {
            tracing::warn!(
                bytes,
                "CloudWatch Logs can't keep up, so some task output is not sent"
            );
        }
        let first = self.next.take();
        let running = records
            .iter_mut()
            .filter(|(_, record)| !matches!(record.calls, Calls::Over));
        for (key, record) in running.skip_while(|(key, _)| Some(**key) < first) {
            if self.space.available_permits() < QUEUE_BYTES / 2 {
                self.next = Some(*key);
                return;
            }
            self.forward(*key, record);
        }
    }

    /// Queues the new lines of one attempt. They are read at once, since the spools of an ended attempt are soon used again.
    pub fn forward(&mut self, key: Key, record: &mut Record) {
        let has_ended = matches!(record.calls, Calls::Over);
        let streams = [("stdout", STDOUT), ("stderr", STDERR)]
            .into_iter()
            .zip(&mut record.forwarded);
        // The standard output of a function's call is its encoded result.
        for ((stream, name), forwarded) in streams.skip(usize::from(record.memo.answers)) {
            let Ok(Some((skipped, bytes))) =
                news(&record.directory.join(name), *forwarded, has_ended)
            else {
                continue;
            };
            *forwarded += skipped + bytes.len() as u64;
            let Ok(permit) =
                Arc::clone(&self.space).try_acquire_many_owned(bytes.len() as u32 + PIECE_OVERHEAD)
            else {
                self.dropped += bytes.len() as u64;
                continue;
            };
            let piece = Piece {
                key,
                index: record.memo.index,
                stream,
                time_ms: machine::wall_ms(),
                skipped,
                bytes,
            };
            // A sender that has ended has logged why.
            let _ = self.queue.send((piece, permit));
        }
    }
}

/// The count of bytes skipped from `offset` on, and the data after them, but for a running task's unfinished line.
fn news(spool: &Path, offset: u64, has_ended: bool) -> io::Result<Option<(u64, Vec<u8>)>> {
    let Some(length) = files::length(spool).filter(|length| *length > offset) else {
        return Ok(None);
    };
    let begin = offset.max(length.saturating_sub(PIECE_BYTES));
    let mut bytes = vec![0; (length - begin) as usize];
    files::open(spool)?.read_exact_at(&mut bytes, begin)?;
    let whole = bytes
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |last| last + 1);
    if !has_ended && bytes.len() - whole < events::LINE_BYTES {
        bytes.truncate(whole);
    }
    Ok((!bytes.is_empty()).then_some((begin - offset, bytes)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;
    use crate::attempt::record::AttemptMemo;

    fn key(job: u64) -> Key {
        Key {
            job,
            ordinal: 0,
            attempt: 1,
        }
    }

    #[test]
    fn each_line_is_queued_once_and_whole() {
        let folder = tempfile::tempdir().unwrap();
        let (queue, mut queued) = mpsc::unbounded_channel();
        let mut logs = TaskLogs::new(queue);
        let mut record = Record::new(folder.path().into(), AttemptMemo::default());
        let mut check = |written: &str, calls, expected: Option<&str>| {
            fs::write(folder.path().join(STDERR), written).unwrap();
            record.calls = calls;
            logs.forward(key(1), &mut record);
            assert_eq!(
                queued.try_recv().ok().map(|(piece, _)| piece.bytes),
                expected.map(Vec::from)
            );
        };
        check("one\ntw", Calls::None, Some("one\n"));
        check("one\ntwo", Calls::None, None);
        check("one\ntwo\nend", Calls::Over, Some("two\nend"));
    }

    #[test]
    fn the_result_of_a_function_is_not_copied_by_a_later_agent_either() {
        let folder = tempfile::tempdir().unwrap();
        let (queue, mut queued) = mpsc::unbounded_channel();
        let kept = prost::Message::encode_to_vec(&AttemptMemo {
            answers: true,
            ..AttemptMemo::default()
        });
        fs::write(folder.path().join(STDOUT), "result\n").unwrap();
        TaskLogs::new(queue).forward(
            key(1),
            &mut Record::new(folder.path().into(), AttemptMemo::read(&kept.into())),
        );
        assert!(queued.try_recv().is_err());
    }

    #[test]
    fn tasks_that_flood_take_turns_and_leave_space_for_those_that_end() {
        let folder = tempfile::tempdir().unwrap();
        let (queue, mut queued) = mpsc::unbounded_channel();
        let spool = fs::File::create(folder.path().join(STDOUT)).unwrap();
        let mut logs = TaskLogs::new(queue);
        let mut records = (0..50)
            .map(|job| {
                (
                    key(job),
                    Record::new(folder.path().into(), AttemptMemo::default()),
                )
            })
            .collect();
        let mut served = Vec::new();
        for length in [1 << 30, 2 << 30] {
            spool.set_len(length).unwrap();
            logs.forward_running(&mut records);
            assert!(logs.space.available_permits() > QUEUE_BYTES / 3);
            while let Ok((piece, _)) = queued.try_recv() {
                assert_eq!(piece.skipped, length - PIECE_BYTES);
                served.push(piece.key.job);
            }
        }
        assert_eq!(served, Vec::from_iter(0..50));
    }
}
