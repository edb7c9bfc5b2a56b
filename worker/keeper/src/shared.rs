//! The table, its lock, and how the keeper's threads wake one another.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::{
    buffer::spare_capacity,
    event::{EventfdFlags, epoll, eventfd},
    time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime},
};

use crate::{
    Failure,
    cgroup::{Cgroups, Limits, Slot},
    clock::now,
    marks::{Mark, Marks},
    protocol::Spawn,
    quarters::Quarters,
    sandbox::{Cells, Tenant},
    servers::Lent,
    streams::Streams,
    table::{Leaving, Left, Table},
};

/// What all threads of a keeper have in common.
pub(crate) struct Shared {
    table: Mutex<Table>,
    /// What tasks write.
    pub streams: Streams,
    /// Ready when the pipe of a task that reads has room again.
    pub rooms: Arc<OwnedFd>,
    pub marks: Option<Marks>,
    /// Sandboxes that wait for tasks.
    pub cells: Cells,
    /// None where the keeper may make none.
    pub cgroups: Option<Arc<Cgroups>>,
    /// A spawning thread has something to do.
    pub ordered: Condvar,
    /// A process was entered, or there is none to enter: the reaping thread may look again.
    pub entered: Condvar,
    /// A fork server has made a process, or won't.
    pub forked: Condvar,
    /// A process whose memory is to be watched may be there.
    pub to_watch: Condvar,
    wake: OwnedFd,
    /// Woken and not yet looked: one more word would be a system call for nothing.
    woken: AtomicBool,
    /// Of `CLOCK_MONOTONIC`, relative.
    soon: OwnedFd,
    soon_set: AtomicBool,
    servers: OwnedFd,
    /// Of the streams of forked tasks, by process id. One that is closed leaves it by itself.
    lent: OwnedFd,
}

/// What can wait is sent so much later at the latest: a short process's start goes out with its end, at the cost
/// of one waking of the main thread and one of the agent instead of two.
const SOON: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
/// An end is told at once if fewer processes than this wait behind it, so that the agent orders more in time.
const SHORT_CHAIN: usize = 4;

impl Shared {
    pub fn new(table: Table, cgroups: Option<Arc<Cgroups>>) -> Result<Shared, Failure> {
        let event =
            || eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).map_err(Failure::system("make an eventfd"));
        let (wake, servers) = (event()?, event()?);
        let soon = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)
            .map_err(Failure::system("make a timer"))?;
        Ok(Shared {
            table: Mutex::new(table),
            streams: Streams::new()?,
            rooms: Arc::new(epoll::create(epoll::CreateFlags::CLOEXEC).map_err(Failure::system("make an epoll set"))?),
            marks: Marks::new(),
            cells: Cells::default(),
            cgroups,
            ordered: Condvar::new(),
            entered: Condvar::new(),
            forked: Condvar::new(),
            to_watch: Condvar::new(),
            wake,
            woken: AtomicBool::new(false),
            soon,
            soon_set: AtomicBool::new(false),
            servers,
            lent: epoll::create(epoll::CreateFlags::CLOEXEC).map_err(Failure::system("make an epoll set"))?,
        })
    }

    /// The table. A thread that panics aborts the keeper, so the lock is never found poisoned.
    pub fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("a panic ends the process")
    }

    /// Makes as many spawning threads look at the table as have something to do.
    pub fn wake_spawners(&self, orders: usize) {
        match orders {
            0 => {}
            1 => self.ordered.notify_one(),
            _ => self.ordered.notify_all(),
        }
    }

    /// For the processes of a task to come. None: this system has none, and a task's process gathers what is below it.
    pub fn next_mark(&self) -> Option<Mark> {
        self.marks.as_ref().map(Marks::next)
    }

    /// An empty sandbox and an empty cgroup, as far as the order asks for them.
    pub fn quarters(&self, spawn: &Spawn, tenant: Tenant) -> io::Result<Quarters> {
        let cell = spawn.sandbox().map(|sandbox| self.cells.take(sandbox, tenant)).transpose()?;
        Ok(Quarters { cell, slot: self.slot(Limits::of(spawn))? })
    }

    /// An empty cgroup with these limits, where they are enforced by one.
    pub fn slot(&self, limits: Limits) -> io::Result<Option<Arc<Slot>>> {
        let slot = self.cgroups.as_ref().map_or(Ok(None), |cgroups| cgroups.slot(limits));
        slot.map_err(|error| io::Error::new(error.kind(), format!("can't set its limits: {error}")))
    }

    /// Tells of the ends of tasks of which nothing is left, and has those made that waited for them.
    pub fn tell(&self, tasks: Vec<Leaving>) {
        let left: Vec<Left> = tasks.into_iter().map(|task| task.settle(&self.streams, &self.cells)).collect();
        let mut table = self.lock();
        let now = now();
        let can_wait = left.iter().all(|left| table.core.has_chain(left.key, SHORT_CHAIN)) && !left.is_empty();
        left.into_iter().for_each(|left| table.ended(left, now));
        let orders = table.core.orders();
        drop(table);
        // First: a processor without a task is worse than an end that is told a little later.
        self.wake_spawners(orders);
        if can_wait { self.wake_soon() } else { self.wake() }
    }

    /// Readable after [`Shared::wake`].
    pub fn wake_fd(&self) -> impl AsFd {
        &self.wake
    }

    /// Readable a little after [`Shared::wake_soon`].
    pub fn soon_fd(&self) -> impl AsFd {
        &self.soon
    }

    /// Makes the main thread look at the table.
    pub fn wake(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            // Fails only when it was woken 2^64 times already.
            let _ = rustix::io::write(&self.wake, &1u64.to_ne_bytes());
        }
    }

    /// Makes the main thread look at the table within [`SOON`].
    pub fn wake_soon(&self) {
        if !self.soon_set.swap(true, Ordering::SeqCst) {
            let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: SOON };
            timerfd_settime(&self.soon, TimerfdTimerFlags::empty(), &once).expect("a timer that was made can be set");
        }
    }

    /// Takes back what [`Shared::wake`] did; the caller looks at the table after this.
    pub fn woken(&self) {
        let mut count = [0; 8];
        let _ = rustix::io::read(&self.wake, &mut count);
        self.woken.store(false, Ordering::SeqCst);
    }

    /// Takes back what [`Shared::wake_soon`] did, likewise.
    pub fn woken_soon(&self) {
        let mut count = [0; 8];
        let _ = rustix::io::read(&self.soon, &mut count);
        self.soon_set.store(false, Ordering::SeqCst);
    }

    /// Has [`Shared::heard`] tell, once, when there is something to read on this stream.
    pub fn listen_to(&self, lent: &Lent) -> rustix::io::Result<()> {
        let (pid, once) =
            (epoll::EventData::new_u64(lent.pid() as u64), epoll::EventFlags::IN | epoll::EventFlags::ONESHOT);
        match epoll::modify(&self.lent, lent.stream(), pid, once) {
            // It is its process's first task.
            Err(rustix::io::Errno::NOENT) => epoll::add(&self.lent, lent.stream(), pid, once),
            done => done,
        }
    }

    /// Readable when [`Shared::heard`] has something to tell.
    pub fn lent_fd(&self) -> impl AsFd {
        &self.lent
    }

    /// The processes on whose streams there is something to read.
    pub fn heard(&self) -> Vec<i32> {
        let mut events = Vec::with_capacity(64);
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        // An interruption is as good as none: what was not told is told the next time.
        let _ = epoll::wait(&self.lent, spare_capacity(&mut events), Some(&now));
        events.iter().map(|event: &epoll::Event| event.data.u64() as i32).collect()
    }

    /// Takes back what makes [`Shared::rooms`] ready: each pipe that has room says so once.
    pub fn found_room(&self) {
        let mut events: Vec<epoll::Event> = Vec::with_capacity(64);
        let _ = epoll::wait(&*self.rooms, spare_capacity(&mut events), Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
    }

    /// Readable after [`Shared::wake_servers`].
    pub fn servers_fd(&self) -> impl AsFd {
        &self.servers
    }

    /// Makes the thread of the fork servers look at the table.
    pub fn wake_servers(&self) {
        let _ = rustix::io::write(&self.servers, &1u64.to_ne_bytes());
    }

    /// Takes back what [`Shared::wake_servers`] did, likewise.
    pub fn servers_woken(&self) {
        let _ = rustix::io::read(&self.servers, &mut [0; 8]);
    }
}
