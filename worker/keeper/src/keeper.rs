//! The main thread: the lock, the socket, the timers.

pub(crate) mod error;
pub(crate) mod guardian;
pub(crate) mod shared;

use std::{
    fs::{self, File},
    io::{self, Write},
    mem::MaybeUninit,
    os::{
        fd::OwnedFd,
        unix::fs::OpenOptionsExt,
        unix::net::{UnixListener, UnixStream},
    },
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::BufMut;
use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{FlockOperation, flock},
    time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    },
};

use crate::{
    KeeperError,
    connection::{frames::Frames, socket},
    exec, fork_servers,
    isolation::cgroup::Cgroups,
    keeper::shared::Shared,
    protocol::{FromAgent, NotUpgraded, Upgrade, from_keeper},
    start::{spawn::Stack, spawner},
    system::{
        clock::{boottime_ms, now},
        descriptors, signals,
    },
    table::{EndingTask, ProcessTable},
    upgrade::{self, Obstacle},
    watch::{disk, memory, reaper},
};

/// A predecessor's guardian holds the lock until the predecessor's tasks are dead.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that an exiting keeper waits for the processes that it killed.
const EXIT_TIMEOUT_MS: u64 = 2_000;
/// The time that an upgrade waits for a moment at which no task is starting or ending.
const UPGRADE_TIMEOUT_MS: u64 = 3_000;
const UPGRADE_POLL_INTERVAL_MS: u64 = 10;
/// Stack of a thread; none calls deep.
const STACK_LEN: usize = 128 << 10;
/// The most bytes read from the agent at once.
const CHUNK: usize = 64 << 10;
/// Spawning threads: one per processor up to this.
const MAX_SPAWNERS: usize = 8;

/// Keeps processes for whatever agent connects at `directory`, until asked to end by SIGTERM, SIGINT or a
/// `Shutdown`: then it kills them all.
///
/// Call it in a process of its own, with nothing else in it: it takes over signals and standard input, leaves
/// the caller's session, and ends the process when one of its threads panics. It returns in a child of that process, in
/// which the keeper was, and the process ends with that child's exit code. `directory` must exist.
pub fn run(directory: &Path) -> Result<(), KeeperError> {
    let taking_over = || KeeperError::system("take over from the keeper's previous program");
    let handover = upgrade::handover().map_err(taking_over())?;
    let is_new = handover.is_none();
    let lock = match &handover {
        Some((saved, files)) => files.take(saved.lock_fd).map_err(taking_over())?.into(),
        None => lock(directory)?,
    };
    detach()?;
    match &handover {
        Some((saved, _)) => guardian::bind_to(saved.guardian).map_err(taking_over())?,
        None => {
            guardian::part().map_err(KeeperError::system("start the keeper beside its guardian"))?
        }
    }
    descriptors::raise_limit(handover.as_ref().and_then(|(saved, _)| saved.open_files));
    let shared = Arc::new(Shared::new(ProcessTable::new(), Cgroups::find())?);
    signals::install(shared.wake_fd());
    let listen = |name| socket::listen(directory, name).map_err(file(directory, name));
    let (listener, guests, adopted) = match handover {
        Some((saved, files)) => (
            files.take(saved.listener_fd).map_err(taking_over())?.into(),
            files.take(saved.guests_fd).map_err(taking_over())?.into(),
            shared
                .lock()
                .restore(&shared, saved, &files)
                .map_err(taking_over())?,
        ),
        None => (listen(socket::AGENT)?, listen(socket::EXEC)?, Vec::new()),
    };
    listener
        .set_nonblocking(true)
        .map_err(file(directory, "keeper.sock"))?;

    let spawners = thread::available_parallelism()
        .map_or(2, usize::from)
        .clamp(2, MAX_SPAWNERS);
    for _ in 0..spawners {
        let shared = shared.clone();
        let stack = Stack::new().map_err(KeeperError::system("map a stack"))?;
        start("spawner", move || spawner::run(&shared, stack))?;
    }
    let reaped = shared.clone();
    start("reaper", move || reaper::run(&reaped, adopted))?;
    let written = shared.clone();
    start("streams", move || written.streams.run())?;
    let served = shared.clone();
    let stack = Stack::new().map_err(KeeperError::system("map a stack"))?;
    start("fork-servers", move || fork_servers::run(&served, stack))?;
    let watched = shared.clone();
    start("memory", move || memory::run(&watched))?;
    let watched = shared.clone();
    start("disk", move || disk::run(&watched))?;
    let visited = shared.clone();
    let accepting = guests.try_clone().map_err(file(directory, socket::EXEC))?;
    start("guests", move || exec::run(&visited, &accepting))?;

    // This comes last, as the sign that the keeper is there.
    if is_new {
        write_pid(directory)?;
    }
    let result = Keeper {
        shared: &shared,
        lock: &lock,
        listener,
        guests,
        connection: None,
        timer: timer()?,
        due_ms: None,
    }
    .serve();
    // The socket goes first, so that nobody connects to a keeper that is about to end.
    let _ = socket::remove(directory, socket::AGENT);
    let _ = socket::remove(directory, socket::EXEC);
    let _ = fs::remove_file(directory.join("keeper.pid"));
    drop(lock);
    result
}

struct Keeper<'a> {
    shared: &'a Shared,
    lock: &'a File,
    listener: UnixListener,
    guests: UnixListener,
    connection: Option<Connection>,
    /// A timer on `CLOCK_BOOTTIME`, absolute.
    timer: OwnedFd,
    /// The timer's due time.
    due_ms: Option<u64>,
}

struct Connection {
    stream: UnixStream,
    frames: Frames,
    /// The outgoing buffer, of which the first `sent` bytes have been written.
    sending: Vec<u8>,
    sent: usize,
}

impl Keeper<'_> {
    fn serve(&mut self) -> Result<(), KeeperError> {
        let mut end_by = None;
        loop {
            let now = now();
            let (due, upgrade) = {
                let mut table = self.shared.lock();
                table.decide(|core| core.on_time(now));
                // The fork servers' thread isn't woken when its due time changes, so this thread tracks it.
                let servers_due = table.servers.next_due_ms();
                if servers_due.is_some_and(|due| due <= now.boot_ms) {
                    self.shared.wake_servers();
                }
                if signals::asked_to_end() && !table.core.is_ending() {
                    table.decide(|core| core.end_all(now));
                }
                if table.core.is_ending() {
                    let end_by = *end_by.get_or_insert(now.boot_ms + EXIT_TIMEOUT_MS);
                    if table.core.alive() == 0 || now.boot_ms >= end_by {
                        drop(table);
                        self.send();
                        return Ok(());
                    }
                }
                let servers_due = servers_due.filter(|due| *due > now.boot_ms);
                (
                    table
                        .core
                        .next_due_ms()
                        .into_iter()
                        .chain(end_by)
                        .chain(servers_due)
                        .min(),
                    table.upgrade.take(),
                )
            };
            let upgrade_due =
                upgrade.and_then(|(order, asked_ms)| self.upgrade(order, asked_ms, now.boot_ms));
            let due = due.into_iter().chain(upgrade_due).min();
            self.send();
            self.set_timer(due)
                .map_err(KeeperError::system("set a timer"))?;
            self.wait()
                .map_err(KeeperError::system("wait for events"))?;
        }
    }

    /// Returns only if the keeper is still this program: with the time of the next try, if there is one.
    fn upgrade(&self, order: Upgrade, asked_ms: u64, now_ms: u64) -> Option<u64> {
        let Err(obstacle) =
            upgrade::execute(self.shared, &order, self.lock, &self.listener, &self.guests);
        let mut table = self.shared.lock();
        if matches!(obstacle, Obstacle::Busy) && now_ms < asked_ms + UPGRADE_TIMEOUT_MS {
            table.upgrade = Some((order, asked_ms));
            return Some(now_ms + UPGRADE_POLL_INTERVAL_MS);
        }
        let when_idle = !matches!(obstacle, Obstacle::System(_));
        table.send(from_keeper::Message::NotUpgraded(NotUpgraded {
            reason: obstacle.to_string(),
            when_idle,
        }));
        None
    }

    fn set_timer(&mut self, due_ms: Option<u64>) -> io::Result<()> {
        if self.due_ms == due_ms {
            return Ok(());
        }
        self.due_ms = due_ms;
        // Zero would disarm; and what lies centuries ahead is as good as never.
        let due_ms = due_ms.map_or(0, |due| due.clamp(1, u64::MAX >> 8));
        let due = Timespec {
            tv_sec: (due_ms / 1_000) as i64,
            tv_nsec: (due_ms % 1_000 * 1_000_000) as i64,
        };
        let once = Itimerspec {
            it_interval: Timespec {
                tv_sec: 0,
                tv_nsec: 0,
            },
            it_value: due,
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;
        Ok(())
    }

    /// Waits for any event and handles it.
    fn wait(&mut self) -> io::Result<()> {
        let wake = self.shared.wake_fd();
        let soon = self.shared.soon_fd();
        let lent = self.shared.lent_fd();
        let writable_inputs = &*self.shared.writable_inputs;
        let mut files = vec![
            PollFd::new(&wake, PollFlags::IN),
            PollFd::new(&self.timer, PollFlags::IN),
            PollFd::new(&self.listener, PollFlags::IN),
            PollFd::new(&soon, PollFlags::IN),
            PollFd::new(&lent, PollFlags::IN),
            PollFd::new(writable_inputs, PollFlags::IN),
        ];
        if let Some(connection) = &self.connection {
            let writable = if connection.is_sending() {
                PollFlags::OUT
            } else {
                PollFlags::empty()
            };
            files.push(PollFd::new(&connection.stream, PollFlags::IN | writable));
        }
        match poll(&mut files, None) {
            Err(error) if error != rustix::io::Errno::INTR => return Err(error.into()),
            _ => {}
        }
        let came = |number: usize| {
            files
                .get(number)
                .is_some_and(|file| !file.revents().is_empty())
        };
        let woken = came(0);
        let connecting = came(2);
        let woken_soon = came(3);
        let saying = came(4);
        let has_writable_input = came(5);
        let talking = came(6);
        drop(files);
        if woken {
            self.shared.woken();
        }
        if woken_soon {
            self.shared.woken_soon();
        }
        if saying {
            self.read_task_messages();
        }
        if has_writable_input {
            self.shared.clear_writable_inputs();
            self.shared.lock().fill_pipes();
        }
        if talking && self.listen().is_err() {
            self.disconnect();
        }
        if connecting && let Ok((stream, _)) = self.listener.accept() {
            self.connect(stream)?;
        }
        Ok(())
    }

    /// Reads the messages by which forked tasks report that they have finished.
    fn read_task_messages(&self) {
        let readable_streams = self.shared.readable_streams();
        let now = boottime_ms();
        let mut table = self.shared.lock();
        let over: Vec<EndingTask> = readable_streams
            .into_iter()
            .filter_map(|pid| table.hear(pid, now))
            .collect();
        drop(table);
        self.shared
            .report_ends(over, |orders| self.shared.wake_spawners(orders));
    }

    /// The newest connection is the agent; what an older one sent but was not read is lost, as it would be had
    /// it died earlier.
    fn connect(&mut self, stream: UnixStream) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        self.connection = Some(Connection {
            stream,
            frames: Frames::default(),
            sending: Vec::new(),
            sent: 0,
        });
        self.shared.lock().welcome();
        Ok(())
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.shared.lock().agent_lost();
    }

    /// Reads and handles the agent's pending messages. Fails when the connection is of no further use.
    fn listen(&mut self) -> io::Result<()> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let mut chunk = [MaybeUninit::<u8>::uninit(); CHUNK];
        loop {
            match rustix::io::read(&connection.stream, &mut chunk) {
                Ok(([], _)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok((read, _)) => connection.frames.buffer().put_slice(read),
                Err(rustix::io::Errno::AGAIN) => return Ok(()),
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            }
            let now = now();
            let mut table = self.shared.lock();
            while let Some(FromAgent { message }) =
                connection.frames.take().map_err(io::Error::other)?
            {
                // `None` is an unknown message from a newer agent.
                if let Some(message) = message {
                    table.handle_agent_message(message, now);
                }
            }
            let orders = table.core.orders();
            drop(table);
            self.shared.wake_spawners(orders);
        }
    }

    fn send(&mut self) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        loop {
            if !connection.is_sending() {
                let mut emptied = std::mem::take(&mut connection.sending);
                emptied.clear();
                emptied.shrink_to(4 * CHUNK);
                let Some(unsent) = self.shared.lock().take_unsent(emptied) else {
                    return self.disconnect();
                };
                (connection.sending, connection.sent) = (unsent, 0);
            }
            if !connection.is_sending() {
                return;
            }
            match connection
                .stream
                .write(&connection.sending[connection.sent..])
            {
                Ok(length) => connection.sent += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return self.disconnect(),
            }
        }
    }
}

impl Connection {
    fn is_sending(&self) -> bool {
        self.sent < self.sending.len()
    }
}

/// Locks the directory; fails if another keeper holds it.
fn lock(directory: &Path) -> Result<File, KeeperError> {
    let file_failure = || file(directory, "keeper.lock");
    let lock = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        // Any user who can open the file can hold the lock.
        .mode(0o600)
        .open(directory.join("keeper.lock"))
        .map_err(file_failure())?;
    let until = std::time::Instant::now() + LOCK_TIMEOUT;
    loop {
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(lock),
            Err(rustix::io::Errno::WOULDBLOCK) if std::time::Instant::now() < until => {
                thread::sleep(Duration::from_millis(10));
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(KeeperError::AlreadyRunning {
                    directory: directory.to_owned(),
                });
            }
            Err(error) => return Err(file_failure()(error.into())),
        }
    }
}

/// Leaves the agent's session, and gives away nothing that the agent had open: tasks would inherit it.
fn detach() -> Result<(), KeeperError> {
    let old = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        old(panic);
        // Half a keeper would be worse than none: the tasks die with it, and the agent starts another.
        std::process::abort();
    }));
    // The call fails only when this process leads a group already, which is as good.
    let _ = rustix::process::setsid();
    descriptors::empty_stdin().map_err(KeeperError::system("replace the standard input"))?;
    descriptors::keep_from_programs();
    Ok(())
}

fn timer() -> Result<OwnedFd, KeeperError> {
    timerfd_create(
        TimerfdClockId::Boottime,
        TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
    )
    .map_err(KeeperError::system("make a timer"))
}

fn write_pid(directory: &Path) -> Result<(), KeeperError> {
    let new = directory.join("keeper.pid.new");
    fs::write(&new, format!("{}\n", std::process::id()))
        .and_then(|()| fs::rename(&new, directory.join("keeper.pid")))
        .map_err(file(directory, "keeper.pid"))
}

fn start<R>(name: &str, run: impl FnOnce() -> R + Send + 'static) -> Result<(), KeeperError> {
    let body = move || {
        run();
    };
    let thread = thread::Builder::new()
        .name(name.into())
        .stack_size(STACK_LEN)
        .spawn(body);
    thread
        .map(drop)
        .map_err(KeeperError::system("start a thread"))
}

fn file(directory: &Path, name: &str) -> impl FnOnce(io::Error) -> KeeperError {
    let path = directory.join(name);
    move |source| KeeperError::File { path, source }
}
