//! The processes of [`crate::exec`]. A guest has its task's tag, so whatever it leaves behind counts as the task's.

use std::{
    io::Write,
    os::unix::net::UnixStream,
    sync::{Arc, Mutex},
};

use prost::Message;
use worker_core::{End, Exit, Key, keeper::MAX_DETAIL};

use super::ProcessTable;
use crate::{
    connection::convert,
    isolation::confinement::Confinement,
    protocol::Spawn,
    start::{error::StartError, spawn::Spawned},
    system::{
        process::{self, Reaped},
        process_tree,
        task_tag::TaskTag,
        usage::Usage,
    },
};

/// The state that a guest shares with its task. The task's end waits for as long as this lives.
pub(crate) struct Visit {
    key: Key,
    pub spawn: Spawn,
    pub confinement: Confinement,
    pub tag: Option<TaskTag>,
    usage: Arc<Mutex<Usage>>,
}

/// A guest that has not been reaped.
pub(super) struct ExecProcess {
    visit: Visit,
    failure: Option<StartError>,
    /// See [`crate::protocol::Exec::is_part`].
    is_part: bool,
    control: Arc<UnixStream>,
}

impl ProcessTable {
    /// Begins a visit to a task; none unless its process runs.
    pub fn visit(&mut self, key: Key) -> Option<Visit> {
        let running = &mut self
            .pids
            .get_mut(&(self.core.number(&key)? as i32))?
            .running;
        let usage = Arc::clone(running.visits.get_or_insert_default());
        Some(Visit {
            key,
            spawn: running.spawn.clone(),
            confinement: running.confinement.clone(),
            tag: running.tag,
            usage,
        })
    }

    /// Enters a guest's process. Its task may have ended while it was made.
    pub fn admit_guest(
        &mut self,
        visit: Visit,
        Spawned { pid, failure }: Spawned,
        is_part: bool,
        control: Arc<UnixStream>,
    ) {
        if self.core.number(&visit.key).is_none() {
            process_tree::kill(pid);
        }
        self.guests.insert(
            pid,
            ExecProcess {
                visit,
                failure,
                is_part,
                control,
            },
        );
    }

    /// Kills the guest of this connection, if it still runs.
    pub fn dismiss_guest(&self, control: &Arc<UnixStream>) {
        self.guests
            .iter()
            .filter(|(_, guest)| Arc::ptr_eq(&guest.control, control))
            .for_each(|(pid, _)| process_tree::kill(*pid));
    }

    /// Sends a signal to the guest of this connection, if it still runs.
    pub fn signal_guest(&self, control: &Arc<UnixStream>, signal: i32) {
        if let Some((pid, _)) = self
            .guests
            .iter()
            .find(|(_, guest)| Arc::ptr_eq(&guest.control, control))
        {
            process::signal(*pid, signal);
        }
    }

    /// Kills the guests of a task whose main process has ended. Parts of its job stay until its grace period is over.
    pub fn dismiss_guests(&self, key: Key) {
        let has_grace = self.has_grace(&key);
        self.guests
            .iter()
            .filter(|(_, guest)| guest.visit.key == key && !(guest.is_part && has_grace))
            .for_each(|(pid, _)| process_tree::kill(*pid));
    }

    /// The processes of a task's guests.
    pub fn guests_of(&self, key: Key) -> impl Iterator<Item = i32> {
        self.guests
            .iter()
            .filter(move |(_, guest)| guest.visit.key == key)
            .map(|(pid, _)| *pid)
    }

    /// Whether this child is a guest whose process group outlives it. Open MPI's daemon leaves that group only after its
    /// parent has exited.
    pub(super) fn may_leave_daemons(&self, pid: i32) -> bool {
        self.guests.get(&pid).is_some_and(|guest| guest.is_part)
    }

    /// Tells the agent of a reaped child, if that was a guest.
    pub(super) fn guest_reaped(&mut self, pid: i32, reaped: Reaped) {
        let Some(ExecProcess {
            visit,
            failure,
            is_part,
            control,
        }) = self.guests.remove(&pid)
        else {
            return;
        };
        if is_part {
            let mut usage = visit.usage.lock().expect("a panic ends the process");
            *usage = *usage + reaped.usage();
        }
        let Reaped {
            exit_code, signal, ..
        } = reaped;
        let (end, detail) = match failure {
            Some(error) => (error.end, error.detail),
            None if signal == 0 => (End::ExitCode, String::new()),
            None if self.core.number(&visit.key).is_none() => {
                (End::Signal, "the task has ended".into())
            }
            None => (End::Signal, String::new()),
        };
        tell(
            &control,
            Exit {
                end,
                exit_code,
                signal,
                detail,
                ..Exit::default()
            },
        );
    }
}

/// Sends a guest's end. It never waits: the socket has space for this one short message.
pub(crate) fn tell(mut control: &UnixStream, mut exit: Exit) {
    exit.detail
        .truncate(exit.detail.floor_char_boundary(MAX_DETAIL));
    let _ = control
        .write_all(&convert::exited(crate::protocol::Key::default().into(), exit).encode_to_vec());
}
