//! The end of running tasks: the main process exits, or a forked process reports its task as finished. Leftover
//! processes are then killed, outside the table's lock, and finally the agent is told.

use std::{io, sync::Arc};

use worker_core::{
    End, Exit, Key,
    keeper::{Now, Signal},
};

use super::{MainProcess, ProcessTable, RunningProcess};
use crate::{
    fork_servers::TaskMessage,
    isolation::{
        cgroup::{Account, Slot},
        confinement::Confinement,
        sandbox::{Sandbox, Sandboxes},
    },
    stdio::streams::{LostOutput, Streams},
    system::{
        process::{self, Reaped},
        task_tag::TaskTag,
        usage::Usage,
    },
};

/// A task whose main process is done, but whose descendants may still live.
pub(crate) struct EndingTask {
    pub key: Key,
    /// The usage of the main process and of the orphans that were reaped since.
    pub used: Reaped,
    failure: Option<(End, String)>,
    running: RunningProcess,
    /// The task's process lives on, as a spare.
    has_returned: bool,
}

/// A task whose processes are all gone.
pub(crate) struct EndedTask {
    pub key: Key,
    used: Reaped,
    failure: Option<(End, String)>,
    account: Account,
    verdict: Option<String>,
    lost: Option<LostOutput>,
    input_read: Option<u64>,
}

impl EndingTask {
    /// The tag of the task's processes.
    pub fn tag(&self) -> Option<TaskTag> {
        self.running.tag
    }

    /// Whether a guest of the task is being made, or has not been reaped.
    pub fn has_guests(&self) -> bool {
        self.running
            .visits
            .as_ref()
            .is_some_and(|visits| Arc::strong_count(visits) > 1)
    }

    /// The task's sandbox.
    pub fn sandbox(&self) -> Option<&Sandbox> {
        self.running.confinement.sandbox.as_deref()
    }

    /// Closes the task's pipes, and releases its cgroup and sandbox. Not under the table's lock: it writes to the disk.
    pub fn release(self, streams: &Streams, sandboxes: &Sandboxes) -> EndedTask {
        let EndingTask {
            key,
            mut used,
            failure,
            running,
            has_returned,
        } = self;
        used.include(running.usage_of_others());
        let Confinement { sandbox, slot } = running.confinement;
        if !has_returned && let Some(slot) = &slot {
            slot.kill();
        }
        let account = slot.as_deref().map(Slot::account).unwrap_or_default();
        if let Some(sandbox) = sandbox {
            used.include(sandbox.take_usage());
            sandboxes.give_back(sandbox, running.spawn.overlay.as_ref());
        }
        let lost = streams.close(running.written);
        let input_read = running.input.and_then(|input| input.bytes_read());
        EndedTask {
            key,
            used,
            failure,
            account,
            verdict: running.verdict,
            lost,
            input_read,
        }
    }
}

impl ProcessTable {
    /// A child has ended, and has not been reaped: reaps it. None when it was no task's main process.
    pub fn reap(&mut self, pid: i32, now_ms: u64) -> Option<EndingTask> {
        let Some(MainProcess { key, failure, .. }) = self.pids.get_mut(&pid) else {
            if !self.may_leave_daemons(pid) {
                process::signal_group(pid, libc::SIGKILL);
            }
            if let Ok(reaped) = process::reap(pid) {
                self.guest_reaped(pid, reaped);
            }
            self.servers.reaped(pid, now_ms);
            return None;
        };
        self.reading.remove(&pid);
        let signal = self.core.signal(key);
        // A spare may exit before its failure message has been read.
        if let TaskMessage::Unable(end, detail) = self.servers.hear(pid)
            && signal.is_none()
        {
            *failure = Some((end, detail));
        }
        if signal != Some(Signal::Ask) {
            process::signal_group(pid, libc::SIGKILL);
        }
        let spent_ms = self.servers.gone(pid);
        // Only an id that is no child of ours could fail, and `pids` has none of these.
        let unknown = Reaped {
            exit_code: 0,
            signal: libc::SIGKILL,
            cpu_ms: 0,
            max_memory_kib: 0,
        };
        let of_all = process::reap(pid).unwrap_or(unknown);
        self.leave(
            pid,
            Reaped {
                cpu_ms: of_all.cpu_ms.saturating_sub(spent_ms),
                ..of_all
            },
        )
    }

    /// Reads a forked task's message. If the task has succeeded and left nothing behind, it ends here and its process
    /// becomes a spare again.
    pub fn hear(&mut self, pid: i32, now_ms: u64) -> Option<EndingTask> {
        let word = self.servers.hear(pid);
        // A process that was signalled may still die of that, so it takes no other task.
        if let Some(MainProcess {
            key,
            failure,
            running,
        }) = self.pids.get_mut(&pid)
            && self.core.signal(key).is_none()
        {
            match word {
                // The process knows nothing of what a guest has left.
                TaskMessage::Over(used)
                    if running.visits.is_none() && self.servers.take_back(pid, used, now_ms) =>
                {
                    return self.leave(pid, used).map(|task| EndingTask {
                        has_returned: true,
                        ..task
                    });
                }
                TaskMessage::Unable(end, detail) => *failure = Some((end, detail)),
                TaskMessage::Over(_) | TaskMessage::Nothing => {}
            }
        }
        // The process exits when its stream is closed, and that ends the task.
        self.servers.let_go(pid);
        None
    }

    /// Whether a task got SIGTERM and is still in its grace period.
    pub fn has_grace(&self, key: &Key) -> bool {
        self.core.signal(key) == Some(Signal::Ask)
    }

    /// Whether the main process of the task with this tag lives.
    pub fn is_tagged(&self, tag: &TaskTag) -> bool {
        self.tags.contains(tag)
    }

    /// Adds the usage of an orphan to the running task that has this tag.
    pub fn count_orphan(&mut self, tag: TaskTag, usage: Usage) {
        if let Some(MainProcess { running, .. }) = self
            .pids
            .values_mut()
            .find(|main| main.running.tag == Some(tag))
        {
            running.reaped = running.reaped + usage;
        }
    }

    fn leave(&mut self, pid: i32, used: Reaped) -> Option<EndingTask> {
        let MainProcess {
            key,
            failure,
            running,
        } = self.pids.remove(&pid)?;
        running.tag.map(|tag| self.tags.remove(&tag));
        self.core.leave(&key);
        if running.visits.is_some() {
            self.dismiss_guests(key);
        }
        Some(EndingTask {
            key,
            used,
            failure,
            running,
            has_returned: false,
        })
    }

    /// Reports the end of a task whose processes are all gone.
    pub fn ended(&mut self, left: EndedTask, now: Now) {
        let EndedTask {
            key,
            used,
            failure,
            account,
            verdict,
            lost,
            input_read,
        } = left;
        if let Some((end, detail)) = failure {
            return self.decide(|core| core.not_made(key, end, detail, now));
        }
        let end = match used.signal {
            _ if account.out_of_memory => End::OutOfMemory,
            0 => End::ExitCode,
            _ => End::Signal,
        };
        let crowded = account.process_limit.map(|limit| {
            format!("it reached its limit of {limit} processes and threads, the worker's `task_processes`")
        });
        let exit = Exit {
            end,
            exit_code: used.exit_code,
            signal: used.signal,
            cpu_ms: used.cpu_ms,
            max_memory_kib: used.max_memory_kib.max(account.peak_kib),
            detail: verdict
                .or(lost.map(explain))
                .or(crowded)
                .unwrap_or_default(),
            lost_bytes: lost.map_or(0, |lost| lost.bytes),
            input_read,
            ..Exit::default()
        };
        self.decide(|core| core.ended(key, exit, now));
    }
}

fn explain(LostOutput { bytes, errno }: LostOutput) -> String {
    let reason = io::Error::from_raw_os_error(errno);
    format!("the last {bytes} bytes that it wrote could not be stored: {reason}")
}
