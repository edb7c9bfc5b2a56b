//! Sandboxes of tasks and fork servers (`docs/deploy/sandbox.md`).
//!
//! Namespaces, mounts and filters cost several times as much as a small process. So a sandbox is built once, as a [`Sandbox`],
//! and holds one task after the other for as long as none leaves anything in it.

mod cell;
mod devices;
mod firewall;
mod init;
mod landlock;
mod mounts;
mod seccomp;
mod tally;
mod traces;

use std::{
    fmt::Display,
    io,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::{Duration, Instant},
};

pub(crate) use cell::{Sandbox, Tenant, bound_capabilities};
pub use devices::count_gpus;
use firewall::Firewall;
pub use mounts::{TEMPORARY, mount_points};
pub use seccomp::seal;

use crate::{
    cgroup::Hierarchy,
    protocol::{self, Network},
};

/// A cell is removed when no task has used it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a sandbox that depend on the machine.
#[derive(Debug)]
pub struct Support {
    /// Whether the kernel has Landlock, in version 2 or later.
    pub landlock: bool,
    /// The version of the cgroups that enforce limits; none: the keeper only watches memory.
    pub cgroups: Option<u8>,
    /// The reason why the metadata addresses can't be closed, if that was asked for.
    pub firewall: io::Result<()>,
}

/// Builds this sandbox and removes it again, to find out what holds on this machine. Fails when it can't be built.
pub fn probe(sandbox: &protocol::Sandbox) -> io::Result<Support> {
    Sandbox::build(sandbox, Tenant::Task, None)?.reap();
    Ok(Support {
        landlock: landlock::is_usable(),
        cgroups: Hierarchy::find().map(|hierarchy| hierarchy.version()),
        firewall: Sandboxes::default().firewall(sandbox).map(drop),
    })
}

/// The cells that wait for a task.
#[derive(Default)]
pub(crate) struct Sandboxes {
    idle: Mutex<Vec<(Arc<Sandbox>, Instant)>>,
    /// The firewall, shared by the cells that need it, and removed with the last of them.
    firewall: Mutex<Weak<Firewall>>,
}

impl Sandboxes {
    /// An empty cell. All signals must be blocked in the calling thread.
    pub fn take(&self, sandbox: &protocol::Sandbox, tenant: Tenant) -> io::Result<Arc<Sandbox>> {
        while tenant == Tenant::Task
            && let Some(cell) = self.take_idle(sandbox)
        {
            if !cell.has_ended() {
                return Ok(cell);
            }
        }
        Sandbox::build(sandbox, tenant, self.firewall(sandbox)?).map(Arc::new)
    }

    /// Whether a task could get this sandbox now, without a new cell.
    pub fn has_idle(&self, sandbox: &protocol::Sandbox) -> bool {
        self.idle().iter().any(|(cell, _)| cell.sandbox() == sandbox)
    }

    /// Cells of other images stay for their own tasks.
    fn take_idle(&self, sandbox: &protocol::Sandbox) -> Option<Arc<Sandbox>> {
        let mut idle = self.idle();
        let newest = idle.iter().rposition(|(cell, _)| cell.sandbox() == sandbox)?;
        Some(idle.remove(newest).0)
    }

    /// Keeps the cell of a task that has ended, unless the next task could find something in it.
    pub fn give_back(&self, cell: Arc<Sandbox>) {
        let is_of_one_task = cell.sandbox().mounts.iter().any(|mount| mount.writable);
        if cell.tenant() == Tenant::Task && !is_of_one_task && cell.is_clean() {
            self.idle().push((cell, Instant::now()));
        }
    }

    /// Removes the cells that have waited too long.
    pub fn expire(&self) {
        self.idle().retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
    }

    fn firewall(&self, sandbox: &protocol::Sandbox) -> io::Result<Option<Arc<Firewall>>> {
        if sandbox.network() != Network::NoMetadata {
            return Ok(None);
        }
        let users = sandbox.first_user..=sandbox.last_user;
        let mut known = self.firewall.lock().expect("a panic ends the process");
        let firewall = match known.upgrade().filter(|firewall| firewall.users == users) {
            Some(firewall) => firewall,
            None => Arc::new(Firewall::install(users).map_err(during("add a table to nftables"))?),
        };
        *known = Arc::downgrade(&firewall);
        Ok(Some(firewall))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Arc<Sandbox>, Instant)>> {
        self.idle.lock().expect("a panic ends the process")
    }
}

/// The result of a raw system call.
pub(crate) fn checked(result: impl Into<i64>) -> io::Result<i32> {
    match result.into() {
        ..0 => Err(io::Error::last_os_error()),
        result => Ok(result as i32),
    }
}

/// Names the step that has failed.
fn during(step: impl Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("can't {step}: {error}"))
}
