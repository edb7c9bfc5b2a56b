//! The confinement of a task's or a fork server's processes: a sandbox and a cgroup, either of which may be absent.

use std::{io, os::fd::RawFd, sync::Arc};

use crate::{
    isolation::{
        cgroup::Slot,
        sandbox::{Sandbox, ServerOverlay},
    },
    start::{
        prepare::Prepared,
        spawn::{Spawned, Stack, spawn},
    },
    system::task_tag::TaskTag,
};

/// A sandbox and a cgroup, kept in place for as long as any copy of this value lives.
#[derive(Debug, Clone, Default)]
pub(crate) struct Confinement {
    pub cell: Option<Arc<Sandbox>>,
    pub slot: Option<Arc<Slot>>,
}

impl Confinement {
    /// Makes a process here; see [`spawn`].
    pub fn spawn(
        &self,
        prepared: Prepared,
        inlet: Option<RawFd>,
        outlets: [RawFd; 2],
        mark: Option<TaskTag>,
        control: Option<RawFd>,
        stack: &mut Stack,
    ) -> io::Result<Spawned> {
        let make = self.spawning(prepared, inlet, outlets, mark, control);
        match &self.cell {
            Some(cell) => cell.run(make),
            None => make(stack),
        }
    }

    /// The function that makes the process. If there is a cell, the cell's thread must run it.
    pub fn spawning(
        &self,
        prepared: Prepared,
        inlet: Option<RawFd>,
        outlets: [RawFd; 2],
        mark: Option<TaskTag>,
        control: Option<RawFd>,
    ) -> impl FnOnce(&mut Stack) -> io::Result<Spawned> + use<> {
        let cgroups = self
            .slot
            .as_deref()
            .map(Slot::entrances)
            .unwrap_or_default();
        move |stack| spawn(&prepared, inlet, outlets, mark, &cgroups, control, stack)
    }

    /// See [`Sandbox::server_overlay`].
    pub fn server_overlay(&self) -> Option<&ServerOverlay> {
        self.cell.as_ref()?.server_overlay()
    }

    /// See [`Sandbox::orphans`]; none without a sandbox.
    pub fn orphans(&self, mark: Option<TaskTag>) -> Vec<i32> {
        self.cell
            .as_ref()
            .map(|cell| cell.orphans(mark))
            .unwrap_or_default()
    }
}
