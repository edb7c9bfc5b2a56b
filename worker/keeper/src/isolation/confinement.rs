//! The confinement of a task's or a fork server's processes: a sandbox and a cgroup, either of which may be absent.

use std::{io, sync::Arc};

use crate::{
    isolation::{
        cgroup::Slot,
        sandbox::{Sandbox, ServerOverlay},
    },
    start::{
        prepare::Prepared,
        spawn::{ChildFiles, Spawned, Stack, spawn},
    },
    system::task_tag::TaskTag,
};

/// A sandbox and a cgroup, kept in place for as long as any copy of this value lives.
#[derive(Debug, Clone, Default)]
pub(crate) struct Confinement {
    pub sandbox: Option<Arc<Sandbox>>,
    pub slot: Option<Arc<Slot>>,
}

impl Confinement {
    /// Makes a process here; see [`spawn`].
    pub fn spawn(
        &self,
        prepared: Prepared,
        files: ChildFiles,
        tag: Option<TaskTag>,
        stack: &mut Stack,
    ) -> io::Result<Spawned> {
        let make = self.spawning(prepared, files, tag);
        match &self.sandbox {
            Some(sandbox) => sandbox.run(make),
            None => make(stack),
        }
    }

    /// The function that makes the process. If there is a sandbox, the sandbox's thread must run it.
    pub fn spawning(
        &self,
        prepared: Prepared,
        files: ChildFiles,
        tag: Option<TaskTag>,
    ) -> impl FnOnce(&mut Stack) -> io::Result<Spawned> + use<> {
        let cgroups = self
            .slot
            .as_deref()
            .map(Slot::entrances)
            .unwrap_or_default();
        move |stack| spawn(&prepared, files, tag, &cgroups, stack)
    }

    /// See [`Sandbox::server_overlay`].
    pub fn server_overlay(&self) -> Option<&ServerOverlay> {
        self.sandbox.as_ref()?.server_overlay()
    }

    /// See [`Sandbox::orphans`]; none without a sandbox.
    pub fn orphans(&self, tag: Option<TaskTag>) -> Vec<i32> {
        self.sandbox
            .as_ref()
            .map(|sandbox| sandbox.orphans(tag))
            .unwrap_or_default()
    }
}
