//! A sandbox across an upgrade. Its init keeps the namespaces; a new thread enters them, to make guests.

#![allow(unsafe_code)]

use std::{
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    sync::{Arc, mpsc},
    thread,
};

use rustix::process::{chroot, fchdir};

use super::{Firewall, Init, STACK_LEN, Sandbox, Tenant, Work, checked, during, restrict};
use crate::{
    isolation::sandbox::firewall::BlockedUsers,
    protocol::SavedSandbox,
    start::spawn::Stack,
    system::{lookups::Lookups, signals},
    upgrade::{Inherited, InheritedDescriptors},
};

impl Sandbox {
    /// The process id of the sandbox's init.
    pub fn init_pid(&self) -> i32 {
        self.init.pid
    }

    pub fn save(&self, passed: &mut InheritedDescriptors) -> SavedSandbox {
        SavedSandbox {
            sandbox: Some(self.sandbox.clone()),
            of_server: self.tenant == Tenant::Server,
            init_fd: passed.add(&self.init.pidfd),
            firewall_fd: self
                .firewall
                .as_ref()
                .map(|firewall| passed.add(&firewall.owner)),
        }
    }

    /// The sandbox of this init. Its tasks go on even if it can't be entered.
    pub fn restore(
        pid: i32,
        saved: SavedSandbox,
        files: &Inherited,
        lookups: &Lookups,
    ) -> io::Result<Sandbox> {
        let sandbox = saved.sandbox.unwrap_or_default();
        let tenant = if saved.of_server {
            Tenant::Server
        } else {
            Tenant::Task
        };
        let owner = saved
            .firewall_fd
            .map(|number| files.share(number))
            .transpose()?;
        let firewall = owner.map(|owner| {
            Arc::new(Firewall {
                users: BlockedUsers::of(&sandbox),
                owner,
            })
        });
        let init = Init::restore(pid, files.take(saved.init_fd)?)?;

        let (work, orders) = mpsc::channel::<Work>();
        let (tell, told) = mpsc::sync_channel(1);
        let wanted = sandbox.without_hung_paths(lookups);
        let kept = firewall.clone();
        let mut stack = Stack::new()?;
        let pidfd = Arc::clone(&init.pidfd);
        let end = init.end();
        thread::Builder::new()
            .name("sandbox".into())
            .stack_size(STACK_LEN)
            .spawn(move || {
                signals::block_all();
                let entered = enter(pid, &pidfd).and_then(|()| restrict(&wanted, tenant));
                let orders = entered.is_ok().then_some(orders);
                let _ = tell.send(
                    entered.map_err(during("enter a sandbox from before the worker's upgrade")),
                );
                orders
                    .into_iter()
                    .flatten()
                    .for_each(|work| work(&mut stack));
                end.wait();
                drop(kept);
            })?;
        let entered = told.recv().map_err(io::Error::other)?;
        Ok(Sandbox {
            sandbox,
            tenant,
            init,
            traces: None,
            server_overlay: None,
            firewall,
            had_guest: false.into(),
            entered,
            work,
        })
    }
}

/// Gives the calling thread the namespaces and the root of an init.
fn enter(pid: i32, pidfd: &OwnedFd) -> io::Result<()> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let namespaces = libc::CLONE_NEWNS
        | libc::CLONE_NEWPID
        | libc::CLONE_NEWIPC
        | libc::CLONE_NEWUTS
        | libc::CLONE_NEWNET;
    // SAFETY: plain numbers. The first call keeps the root of the other threads as it is.
    unsafe {
        checked(libc::unshare(libc::CLONE_FS))?;
        checked(libc::setns(pidfd.as_raw_fd(), namespaces))?;
    }
    fchdir(root)?;
    Ok(chroot(".")?)
}
