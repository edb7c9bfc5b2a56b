//! Wakes the readers that follow a log when its attempt writes or ends.
//!
//! The keeper writes the spools, so the agent learns of output from inotify. A watch fires once, and is set only for a
//! reader: tasks that nobody follows cost nothing.

use std::{
    io,
    mem::MaybeUninit,
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::Duration,
};

use rustix::{
    fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags},
    io::Errno,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};
use worker_core::Key;

/// The longest wait without a watch: the directory doesn't exist yet, or the limits of inotify are used up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest wait for a write, so that a task that prints all the time doesn't cause a request for each line.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// The readers that wait for any attempt.
#[derive(Debug, Default)]
pub(super) struct Wakeups {
    /// Made for the first reader; `None` if that has failed.
    inotify: OnceLock<Option<Arc<OwnedFd>>>,
    waiters: Arc<Mutex<Vec<Waiter>>>,
}

#[derive(Debug)]
struct Waiter {
    key: Key,
    /// The watch descriptor of the attempt's directory.
    watch: Option<i32>,
    /// A message means a write. Dropping it wakes the reader at once.
    sender: oneshot::Sender<()>,
}

/// A subscription to the next change of an attempt's spools.
pub(super) struct Wakeup {
    receiver: oneshot::Receiver<()>,
    is_watched: bool,
}

impl Wakeups {
    /// Subscribes to the next change. Call it before reading the spool, so that no change falls between the two.
    pub fn subscribe(&self, key: Key, directory: &Path) -> Wakeup {
        let inotify = self.inotify.get_or_init(|| {
            self.start()
                .inspect_err(|error| {
                    tracing::warn!("can't watch logs, so they are polled: {error}")
                })
                .ok()
        });

        // The lock keeps the watch's event from being handled before its waiter is listed.
        let mut waiters = lock(&self.waiters);
        let flags = WatchFlags::MODIFY
            | WatchFlags::ONESHOT
            | WatchFlags::ONLYDIR
            | WatchFlags::DONT_FOLLOW;
        let watch = inotify
            .as_deref()
            .and_then(|inotify| inotify::add_watch(inotify, directory, flags).ok());

        let (sender, receiver) = oneshot::channel();
        waiters.retain(|waiter| !waiter.sender.is_closed());
        waiters.push(Waiter { key, watch, sender });
        Wakeup {
            receiver,
            is_watched: watch.is_some(),
        }
    }

    /// Wakes the readers of an attempt.
    pub fn wake(&self, key: Key) {
        lock(&self.waiters).retain(|waiter| waiter.key != key);
    }

    /// Starts the thread that reads the events, which lasts as long as the process.
    fn start(&self) -> io::Result<Arc<OwnedFd>> {
        let inotify = Arc::new(inotify::init(CreateFlags::CLOEXEC)?);
        let events = Arc::clone(&inotify);
        let waiters = Arc::clone(&self.waiters);

        thread::Builder::new()
            .name("log-watch".to_owned())
            .spawn(move || deliver(&events, &waiters))?;
        Ok(inotify)
    }
}

impl Wakeup {
    /// Returns when the spools may have changed.
    pub async fn wait(self) {
        if !self.is_watched {
            let _ = timeout(POLL_INTERVAL, self.receiver).await;
            return;
        }

        let earliest = Instant::now() + MIN_INTERVAL;
        let has_written = self.receiver.await.is_ok();
        if has_written {
            sleep_until(earliest).await;
        }
    }
}

fn deliver(inotify: &OwnedFd, waiters: &Mutex<Vec<Waiter>>) {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(inotify, &mut buffer);

    loop {
        match events.next() {
            Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                lock(waiters).clear()
            }
            Ok(event) => {
                let is_watching = |waiter: &mut Waiter| waiter.watch == Some(event.wd());
                for waiter in lock(waiters).extract_if(.., is_watching) {
                    let _ = waiter.sender.send(());
                }
            }
            Err(Errno::INTR) => {}
            Err(error) => {
                tracing::error!("can't watch logs any more, so their readers lag: {error}");
                return;
            }
        }
    }
}

fn lock(waiters: &Mutex<Vec<Waiter>>) -> MutexGuard<'_, Vec<Waiter>> {
    waiters.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    const HANG: Duration = Duration::from_secs(60);

    fn key(job: u64) -> Key {
        Key {
            job,
            ordinal: 0,
            attempt: 1,
        }
    }

    #[tokio::test]
    async fn a_reader_is_woken_by_each_write_and_by_the_end_of_its_own_attempt() {
        let writing = tempfile::tempdir().unwrap();
        let silent = tempfile::tempdir().unwrap();
        let wakeups = Wakeups::default();
        let mut of_silent = wakeups.subscribe(key(2), silent.path());

        for text in ["first", "second"] {
            let wakeup = wakeups.subscribe(key(1), writing.path());
            assert!(wakeup.is_watched);
            std::fs::write(writing.path().join("stdout"), text).unwrap();
            timeout(HANG, wakeup.wait()).await.unwrap();
        }

        wakeups.wake(key(1));
        assert_eq!(of_silent.receiver.try_recv(), Err(TryRecvError::Empty));
        wakeups.wake(key(2));
        assert_eq!(of_silent.receiver.try_recv(), Err(TryRecvError::Closed));
    }

    #[tokio::test]
    async fn a_directory_that_does_not_exist_yet_is_polled() {
        let tasks = tempfile::tempdir().unwrap();
        let wakeups = Wakeups::default();

        let wakeup = wakeups.subscribe(key(1), &tasks.path().join("1.0.1"));
        timeout(HANG, wakeup.wait()).await.unwrap();
    }
}
