//! One sandbox: a thread of the keeper that has confined itself, and the init of its pid namespace.
//!
//! Linux keeps namespaces, seccomp filters, Landlock rules and capabilities per thread. A process that this thread makes
//! inherits them all at no cost, is a child of the keeper like any other task, and is not pid 1, so signals work as usual.
#![allow(unsafe_code)]

mod handover;

use std::{
    io, mem,
    os::{fd::AsRawFd, raw::c_long, unix::net::UnixDatagram},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use super::{
    ServerOverlay, checked, container, during, firewall::Firewall, init::Init, landlock, mounts,
    overlay::Overlay, seccomp, shares::POLL_INTERVAL, traces::Traces,
};
use crate::{
    isolation::cgroup::ShownCgroup,
    protocol::{self, Network, RootAccess},
    start::spawn::Stack,
    system::{task_tag::TaskTag, usage::Usage},
};

/// Bytes of the thread's stack.
const STACK_LEN: usize = 256 << 10;

/// The kind of occupant of a sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Tenant {
    /// One task at a time: every process in the sandbox is that task's.
    #[default]
    Task,
    /// A fork server, with all the tasks that it makes.
    Server,
}

/// The task or fork server for which a sandbox is built.
#[derive(Debug, Clone, Default)]
pub(crate) struct Occupant {
    pub tenant: Tenant,
    /// The user of its processes; 0: the keeper's.
    pub user: u32,
    /// The directory for its changes to an image.
    pub overlay: PathBuf,
    /// The cgroups that a [container](protocol::Sandbox::is_container) shows in place of the machine's.
    pub cgroups: Vec<ShownCgroup>,
}

impl Occupant {
    /// Whether this is a fork server whose tasks can change its root.
    pub(super) fn shares_overlay(&self, sandbox: &protocol::Sandbox) -> bool {
        self.tenant == Tenant::Server && sandbox.root_access() == RootAccess::Overlay
    }
}

type Work = Box<dyn FnOnce(&mut Stack) + Send>;

/// One sandbox. Dropping it kills all processes in it, and the kernel removes the rest.
#[derive(Debug)]
pub(crate) struct Sandbox {
    sandbox: protocol::Sandbox,
    tenant: Tenant,
    init: Init,
    /// The probes for leftovers; none after an upgrade: such a sandbox is not used again.
    traces: Option<Traces>,
    server_overlay: Option<ServerOverlay>,
    firewall: Option<Arc<Firewall>>,
    /// Whether the sandbox has had a guest; such a sandbox is not used again.
    had_guest: AtomicBool,
    /// An error: no thread could enter the sandbox after an upgrade, so nothing can be run in it.
    entered: io::Result<()>,
    work: mpsc::Sender<Work>,
}

impl Sandbox {
    /// Builds a sandbox, which keeps the firewall in place until its last process is gone.
    ///
    /// While the build is slow, `check` is called at intervals, and an error gives it up. Its thread holds `builder` until it is
    /// done, and then removes a sandbox that nobody waits for.
    pub(super) fn build(
        sandbox: &protocol::Sandbox,
        occupant: &Occupant,
        firewall: Option<Arc<Firewall>>,
        builder: Arc<()>,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<Sandbox> {
        let (work, orders) = mpsc::channel::<Work>();
        let (tell, built) = mpsc::channel();
        let wanted = sandbox.clone();
        let mut stack = Stack::new()?;
        let kept = firewall.clone();
        let moved = occupant.clone();
        thread::Builder::new()
            .name("sandbox".into())
            .stack_size(STACK_LEN)
            .spawn(move || {
                let confined = confine(&wanted, &moved);
                drop(builder);
                let end = confined.as_ref().ok().map(|(init, _)| init.end());
                let _ = tell.send(confined);
                orders.into_iter().for_each(|work| work(&mut stack));
                if let Some(end) = end {
                    end.wait();
                }
                drop(kept);
            })?;
        let (init, traces) = loop {
            match built.recv_timeout(POLL_INTERVAL) {
                Err(mpsc::RecvTimeoutError::Timeout) => check()?,
                result => break result.map_err(io::Error::other)??,
            }
        };
        Ok(Sandbox {
            sandbox: sandbox.clone(),
            tenant: occupant.tenant,
            server_overlay: occupant
                .shares_overlay(sandbox)
                .then(|| ServerOverlay::new(occupant.overlay.clone())),
            init,
            traces: Some(traces),
            firewall,
            had_guest: false.into(),
            entered: Ok(()),
            work,
        })
    }

    /// Runs a function on the sandbox's thread, so that the process which it makes is born inside.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce(&mut Stack) -> T + Send + 'static) -> T {
        let (tell, done) = mpsc::sync_channel(1);
        self.begin(move |stack| drop(tell.send(work(stack))));
        done.recv()
            .expect("the thread lives as long as its sandbox")
    }

    /// Like `run`, without waiting for the function.
    pub fn begin(&self, work: impl FnOnce(&mut Stack) + Send + 'static) {
        self.work
            .send(Box::new(work))
            .expect("the thread lives as long as its sandbox");
    }

    /// Must succeed before anything is run for a guest.
    pub fn receive_guest(&self) -> io::Result<()> {
        self.had_guest.store(true, Ordering::SeqCst);
        self.entered
            .as_ref()
            .copied()
            .map_err(|error| io::Error::other(error.to_string()))
    }

    pub fn spec(&self) -> &protocol::Sandbox {
        &self.sandbox
    }

    /// The overlay of a fork server in an image; none after an upgrade, which ends all servers.
    pub fn server_overlay(&self) -> Option<&ServerOverlay> {
        self.server_overlay.as_ref()
    }

    pub fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// See [`protocol::Sandbox::is_container`].
    pub fn is_container(&self) -> bool {
        self.sandbox.is_container(self.tenant)
    }

    /// The processes of the task with this tag that have lost their parents. In a sandbox they go to its init, not to the
    /// keeper.
    pub fn orphans(&self, tag: Option<TaskTag>) -> Vec<i32> {
        let mut orphans = self.init.children();
        if self.tenant == Tenant::Server {
            orphans.retain(|pid| TaskTag::of(*pid) == tag);
        }
        orphans
    }

    /// Kills all processes in the sandbox at once, however fast they fork. The sandbox is of no further use.
    pub fn kill(&self) {
        self.init.kill_others();
    }

    /// Whether [`Sandbox::take_usage`] covers the orphans. The init can't tell the tasks of a fork server apart.
    pub fn counts_orphans(&self) -> bool {
        self.tenant == Tenant::Task && self.init.has_tally()
    }

    /// The usage of the orphans of the task that has ended here.
    pub fn take_usage(&self) -> Usage {
        if self.counts_orphans() {
            self.init.take_usage()
        } else {
            Usage::default()
        }
    }

    /// The device of the tmpfs that one task has to itself here, and the size of its files in KiB. `None` for a fork server,
    /// and after an upgrade.
    pub fn temporary_files(&self) -> Option<(u64, u64)> {
        if self.tenant != Tenant::Task {
            return None;
        }
        self.traces.as_ref()?.temporary_files().ok()
    }

    /// Whether the sandbox's init has ended, and with it every other process.
    pub(super) fn has_ended(&self) -> bool {
        self.init.has_ended()
    }

    /// Whether the sandbox is as it was built.
    pub(super) fn is_clean(&self) -> bool {
        !self.init.was_killed()
            && self.init.children().is_empty()
            && !self.had_guest.load(Ordering::SeqCst)
            && self.traces.as_ref().is_some_and(Traces::are_absent)
    }

    /// Removes the sandbox, in a process that has no reaper.
    pub(super) fn reap(self) {
        self.init.reap();
    }
}

/// Confines the calling thread for good.
fn confine(sandbox: &protocol::Sandbox, occupant: &Occupant) -> io::Result<(Init, Traces)> {
    let has_overlay = sandbox.root_access() == RootAccess::Overlay;
    let overlay = has_overlay.then(|| Overlay::prepare(Path::new(&sandbox.root), occupant));
    let overlay = overlay
        .transpose()
        .map_err(during("prepare the image's overlay"))?;
    let is_offline = sandbox.network() == Network::None;
    let namespaces =
        libc::CLONE_NEWNS | libc::CLONE_NEWPID | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS;
    // SAFETY: plain numbers. The table of descriptors stays shared with the other threads.
    checked(unsafe { libc::unshare(namespaces | if is_offline { libc::CLONE_NEWNET } else { 0 }) })
        .map_err(during("make namespaces"))?;
    if is_offline {
        raise_loopback().map_err(during("bring up the loopback interface"))?;
    }
    let temporary = mounts::arrange(sandbox, overlay, occupant)?;
    let init = Init::start().map_err(during("start an init with a /proc of its own"))?;
    if !sandbox.root.is_empty() {
        // Most programs do without `/proc/1`, so a kernel that refuses this mount must not fail them.
        let _ = container::link_first_process(sandbox, occupant.tenant);
    }
    let traces = Traces::open(temporary).map_err(during("list the objects of IPC"))?;
    restrict(sandbox, occupant.tenant)?;
    Ok((init, traces))
}

/// Takes the rights of the calling thread, which is in the sandbox's namespaces.
fn restrict(sandbox: &protocol::Sandbox, tenant: Tenant) -> io::Result<()> {
    bound_capabilities(None).map_err(during("drop capabilities"))?;
    let mounted = sandbox
        .mounts
        .iter()
        .filter(|mount| mount.writable)
        .map(|mount| &mount.target);
    let writable = sandbox
        .writable
        .iter()
        .chain(mounted)
        .map(String::as_str)
        .chain(mounts::TEMPORARY)
        .chain(["/dev", "/proc"]);
    let writable = if sandbox.has_writable_root() {
        vec!["/"]
    } else {
        writable.collect()
    };
    landlock::restrict(writable.into_iter()).map_err(during("apply Landlock"))?;
    seccomp::install(tenant == Tenant::Server, !sandbox.root.is_empty())
        .map_err(during("install the seccomp filter"))
}

/// Keeps programs from gaining any capability but `kept`. A new process loses those of this thread when it becomes its user.
pub(crate) fn bound_capabilities(kept: Option<c_long>) -> io::Result<()> {
    let none: c_long = 0;
    // SAFETY: plain numbers.
    let control =
        |option, value: c_long| checked(unsafe { libc::prctl(option, value, none, none, none) });
    let known = (0..).take_while(|capability| control(libc::PR_CAPBSET_READ, *capability).is_ok());
    for capability in known.filter(|capability| Some(*capability) != kept) {
        control(libc::PR_CAPBSET_DROP, capability)?;
    }
    control(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL.into())?;
    control(libc::PR_SET_NO_NEW_PRIVS, 1).map(drop)
}

fn raise_loopback() -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    // SAFETY: zeroes are a valid ifreq, and it outlives the call.
    unsafe {
        let mut request: libc::ifreq = mem::zeroed();
        request.ifr_name[..2].copy_from_slice(&[b'l' as libc::c_char, b'o' as libc::c_char]);
        request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
        checked(libc::ioctl(
            socket.as_raw_fd(),
            libc::SIOCSIFFLAGS as _,
            &request,
        ))
        .map(drop)
    }
}
