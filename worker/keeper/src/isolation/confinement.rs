//! The confinement of a task's or a fork server's processes: a sandbox and a cgroup, either of which may be absent.

use std::{io, sync::Arc};

use crate::{
    isolation::{
        cgroup::Slot,
        sandbox::{Sandbox, ServerOverlay},
    },
    start::{
        prepare::Prepared,
        progress::SpawnProgress,
        spawn::{ChildCgroups, ChildFiles, Spawned, Stack, spawn},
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
        progress: &Arc<SpawnProgress>,
        stack: &mut Stack,
    ) -> io::Result<Spawned> {
        let make = self.spawning(prepared, files, tag, progress);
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
        progress: &Arc<SpawnProgress>,
    ) -> impl FnOnce(&mut Stack) -> io::Result<Spawned> + use<> {
        let slot = self.slot.as_deref();
        let is_container = self.sandbox.as_deref().is_some_and(Sandbox::is_container);
        let cgroups = ChildCgroups {
            member_lists: slot.map(Slot::entrances).unwrap_or_default(),
            are_roots: is_container && slot.is_some(),
        };
        let progress = Arc::clone(progress);
        move |stack| spawn(&prepared, files, tag, &cgroups, &progress, stack)
    }

    /// The signal that asks the processes here to end.
    pub fn stop_signal(&self) -> i32 {
        let sandbox = self.sandbox.as_deref();
        match sandbox.map(|sandbox| sandbox.spec().stop_signal) {
            None | Some(0) => libc::SIGTERM,
            Some(signal) => signal,
        }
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
