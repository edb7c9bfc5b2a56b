//! A channel to a thread that sleeps between messages. The standard library's channels wake the receiver while still
//! holding a lock that it needs, so on a busy processor each message costs several context switches. This channel wakes
//! the receiver once, and only if it sleeps. The receiver may also be an async task.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc::RecvTimeoutError},
    task::{Poll, Waker},
    time::{Duration, Instant},
};

/// The receiver was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisconnectedError;

/// The reason why a message was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendError {
    /// There is no room.
    Full,
    /// The receiver was dropped.
    Gone,
}

/// The sending end; cheap to clone.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving end. Dropping it drops the queued messages.
pub struct Receiver<T>(Arc<Shared<T>>);

struct Shared<T> {
    state: Mutex<State<T>>,
    limit: usize,
    /// Signalled when a message arrives or the last sender is dropped.
    filled: Condvar,
    /// Signalled when there is room again or the receiver is dropped.
    emptied: Condvar,
}

struct State<T> {
    messages: VecDeque<T>,
    senders: usize,
    received: bool,
    /// Whether the receiver sleeps; the next sender then wakes it, once.
    asleep: bool,
    /// The receiving task, while it waits; the next sender wakes it, once.
    task: Option<Waker>,
    /// Senders that wait for room.
    waiting: usize,
}

/// A queue of at most `limit` messages.
pub fn bounded<T>(limit: usize) -> (Sender<T>, Receiver<T>) {
    let state = State {
        messages: VecDeque::new(),
        senders: 1,
        received: true,
        asleep: false,
        task: None,
        waiting: 0,
    };
    let shared = Shared {
        state: Mutex::new(state),
        limit,
        filled: Condvar::new(),
        emptied: Condvar::new(),
    };
    let shared = Arc::new(shared);
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

/// A queue whose senders bound themselves.
pub fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    bounded(usize::MAX)
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // Poisoning is harmless: no code panics while the state is inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a message for which there is room.
    fn push(&self, mut state: MutexGuard<'_, State<T>>, message: T) {
        state.messages.push_back(message);
        self.wake(state);
    }

    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        let asleep = std::mem::take(&mut state.asleep);
        let task = state.task.take();
        drop(state);

        if let Some(task) = task {
            task.wake();
        }
        // Notifying costs a system call even without a waiter, so it is done only when needed.
        if asleep {
            self.filled.notify_one();
        }
    }

    /// Unlocks the queue after a message was taken, and wakes a sender that waits for room.
    fn made_room(&self, state: MutexGuard<'_, State<T>>) {
        let has_waiting_sender = state.waiting > 0;
        drop(state);

        if has_waiting_sender {
            self.emptied.notify_one();
        }
    }
}

impl<T> Sender<T> {
    /// Adds a message; waits for room if it must.
    ///
    /// # Errors
    /// When the receiver is gone.
    pub fn send(&self, message: T) -> Result<(), DisconnectedError> {
        let mut state = self.0.lock();
        while state.messages.len() >= self.0.limit && state.received {
            state.waiting += 1;
            state = self
                .0
                .emptied
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
            state.waiting -= 1;
        }
        if !state.received {
            return Err(DisconnectedError);
        }
        self.0.push(state, message);
        Ok(())
    }

    /// Adds a message if there is room.
    ///
    /// # Errors
    /// The queue is full, or the receiver is gone.
    pub fn try_send(&self, message: T) -> Result<(), SendError> {
        let state = self.0.lock();
        if !state.received {
            return Err(SendError::Gone);
        }
        if state.messages.len() >= self.0.limit {
            return Err(SendError::Full);
        }
        self.0.push(state, message);
        Ok(())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;
        if state.senders == 0 {
            self.0.wake(state);
        }
    }
}

impl<T> Receiver<T> {
    /// The next message; waits for it at most so long, or for ever.
    ///
    /// # Errors
    /// The wait timed out, or the queue is empty and no sender is left.
    pub fn recv(&self, patience: Option<Duration>) -> Result<T, RecvTimeoutError> {
        let until = patience.map(|patience| Instant::now() + patience);
        let mut state = self.0.lock();
        loop {
            if let Some(message) = state.messages.pop_front() {
                self.0.made_room(state);
                return Ok(message);
            }
            if state.senders == 0 {
                return Err(RecvTimeoutError::Disconnected);
            }
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(RecvTimeoutError::Timeout);
            }
            state.asleep = true;
            state = match left {
                Some(left) => {
                    self.0
                        .filled
                        .wait_timeout(state, left)
                        .unwrap_or_else(PoisonError::into_inner)
                        .0
                }
                None => self
                    .0
                    .filled
                    .wait(state)
                    .unwrap_or_else(PoisonError::into_inner),
            };
            state.asleep = false;
        }
    }

    /// Awaits the next message; `None` if the queue is empty and no sender is left. Cancelling it loses no message.
    pub async fn recv_async(&self) -> Option<T> {
        poll_fn(|context| {
            let mut state = self.0.lock();
            if let Some(message) = state.messages.pop_front() {
                self.0.made_room(state);
                return Poll::Ready(Some(message));
            }
            if state.senders == 0 {
                return Poll::Ready(None);
            }

            state.task = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Whether any message waits.
    pub fn has_messages(&self) -> bool {
        !self.0.lock().messages.is_empty()
    }

    /// The next message, if there is one already.
    pub fn try_recv(&self) -> Option<T> {
        self.recv(Some(Duration::ZERO)).ok()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.received = false;
        let messages = std::mem::take(&mut state.messages);
        drop(state);
        self.0.emptied.notify_all();
        // Messages are dropped outside the lock: they may hold senders of this queue, whose drop takes it.
        drop(messages);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const LONG_TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));

    #[test]
    fn messages_come_in_their_order_and_the_end_behind_them() {
        let (sender, receiver) = bounded(10);
        let other = sender.clone();
        assert_eq!((sender.send(1), other.send(2)), (Ok(()), Ok(())));
        drop((sender, other));
        assert_eq!(
            (receiver.recv(LONG_TIMEOUT), receiver.recv(None)),
            (Ok(1), Ok(2))
        );
        assert_eq!(receiver.recv(None), Err(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn an_empty_queue_is_waited_for_no_longer_than_asked() {
        let (sender, receiver) = bounded::<u8>(1);
        assert_eq!(
            receiver.recv(Some(Duration::from_millis(1))),
            Err(RecvTimeoutError::Timeout)
        );
        assert_eq!(receiver.try_recv(), None);
        drop(sender);
    }

    #[test]
    fn a_full_queue_refuses_or_holds_up_until_there_is_space() {
        let (sender, receiver) = bounded(1);
        assert_eq!(sender.try_send(0), Ok(()));
        assert_eq!(sender.try_send(1), Err(SendError::Full));
        thread::scope(|scope| {
            scope.spawn(|| (1..1_000).for_each(|number| assert_eq!(sender.send(number), Ok(()))));
            (0..1_000).for_each(|number| assert_eq!(receiver.recv(LONG_TIMEOUT), Ok(number)));
        });
    }

    #[test]
    fn who_waits_for_space_hears_that_the_receiver_is_gone() {
        let (sender, receiver) = bounded(1);
        assert_eq!(sender.send(0), Ok(()));
        thread::scope(|scope| {
            let waits = scope.spawn(|| sender.send(1));
            drop(receiver);
            assert_eq!(waits.join().ok(), Some(Err(DisconnectedError)));
        });
        assert_eq!(
            (sender.send(2), sender.try_send(2)),
            (Err(DisconnectedError), Err(SendError::Gone))
        );
    }

    #[tokio::test]
    async fn a_task_gets_all_messages_of_a_thread_and_then_the_end() {
        let (sender, receiver) = bounded(1);
        let sending = thread::spawn(move || (0..1_000).all(|number| sender.send(number).is_ok()));

        for number in 0..1_000 {
            assert_eq!(receiver.recv_async().await, Some(number));
        }
        assert_eq!(receiver.recv_async().await, None);
        assert!(!receiver.has_messages());
        assert_eq!(sending.join().ok(), Some(true));
    }

    #[test]
    fn a_sleeper_is_woken_by_a_message_and_by_the_end() {
        let (sender, receiver) = bounded(1_000);
        thread::scope(|scope| {
            let sum = scope.spawn(move || {
                let mut sum = 0;
                while let Ok(number) = receiver.recv(None) {
                    sum += number;
                }
                sum
            });
            (0..100).for_each(|number| assert_eq!(sender.send(number), Ok(())));
            drop(sender);
            assert_eq!(sum.join().ok(), Some(4_950));
        });
    }
}
