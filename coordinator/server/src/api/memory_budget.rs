//! Bytes that this process keeps for its callers: requests that have not arrived whole, and answers that nobody has read
//! yet. Each caller may have no more of them than are then left free, over however many connections.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use coordinator_core::share;
use hyper::body::{Body, Frame, SizeHint};
use proto::ErrorReason;
use tonic::{Code, Status, body};

use crate::api::status;

/// Bytes for all callers together, at most.
const ALL_BYTES: usize = 512 << 20;
/// The same at least, so that the largest requests fit.
const MIN_BYTES: usize = 128 << 20;
/// The fixed overhead that each request is charged.
const REQUEST_BYTES: usize = 4 << 10;

/// The accounts of all connected callers.
#[derive(Debug, Clone)]
pub struct Accounts {
    known: Arc<Mutex<HashMap<String, Weak<Account>>>>,
    all: Arc<AtomicUsize>,
    most_bytes: usize,
}

/// The bytes that are charged to one caller.
#[derive(Debug)]
pub struct Account {
    bytes: AtomicUsize,
    all: Arc<AtomicUsize>,
    most_bytes: usize,
}

impl Default for Account {
    fn default() -> Self {
        Self {
            bytes: AtomicUsize::new(0),
            all: Arc::default(),
            most_bytes: ALL_BYTES,
        }
    }
}

impl Accounts {
    /// Accounts that share an eighth of the process's memory.
    pub fn within(memory_bytes: u64) -> Self {
        let most_bytes = (memory_bytes as usize / 8).clamp(MIN_BYTES, ALL_BYTES);
        Self {
            known: Arc::default(),
            all: Arc::default(),
            most_bytes,
        }
    }

    /// The account of a caller, the same for all of its connections.
    pub fn of(&self, name: &str) -> Arc<Account> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(account) = known.get(name).and_then(Weak::upgrade) {
            return account;
        }
        // Closed accounts are swept out only when the table is full, and it is then left half empty: a sweep for each
        // caller would make the return of n workers cost n * n.
        if known.len() == known.capacity() {
            known.retain(|_, account| account.strong_count() > 0);
            let open = known.len();
            known.reserve(open);
        }
        let account = Arc::new(Account {
            bytes: AtomicUsize::new(0),
            all: Arc::clone(&self.all),
            most_bytes: self.most_bytes,
        });
        known.insert(name.to_owned(), Arc::downgrade(&account));
        account
    }
}

impl Account {
    /// Counts bytes that are kept from now on; false when there is no room for them.
    pub fn take(&self, bytes: usize) -> bool {
        let mine = self.bytes.load(Ordering::Relaxed);
        let all = self.all.load(Ordering::Relaxed);
        if mine + bytes > share(self.most_bytes, all.saturating_sub(mine)) {
            return false;
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_add(bytes, Ordering::Relaxed);
        true
    }

    /// Releases bytes that were charged by `take`.
    pub fn give(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Bytes that are counted until this is dropped.
#[derive(Debug)]
pub struct BudgetGuard {
    account: Arc<Account>,
    bytes: usize,
}

impl BudgetGuard {
    /// Charges `bytes` to the account.
    pub fn new(account: &Arc<Account>, bytes: usize) -> Result<Self, Status> {
        if !account.take(bytes) {
            return Err(full());
        }
        Ok(Self {
            account: Arc::clone(account),
            bytes,
        })
    }

    fn set(&mut self, bytes: usize) -> Result<(), Status> {
        if bytes > self.bytes && !self.account.take(bytes - self.bytes) {
            return Err(full());
        }
        if bytes < self.bytes {
            self.account.give(self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for BudgetGuard {
    fn drop(&mut self) {
        self.account.give(self.bytes);
    }
}

fn full() -> Status {
    status::refused(
        Code::ResourceExhausted,
        ErrorReason::OwnerShare,
        "too many bytes of this caller's requests and answers are under way",
        "read what was answered, and send less at once",
        "",
    )
}

/// An incoming request, which counts against the budget until it is complete.
pub struct CountedRequest {
    inner: body::Body,
    held: BudgetGuard,
    /// Set for a stream, whose messages are read one by one; any other request is buffered until it is complete.
    framing: Option<Framing>,
}

/// Tracks the incomplete gRPC message of a stream.
#[derive(Debug, Default)]
struct Framing {
    /// The flag and the length in front of each message, as far as they are here.
    prefix: Vec<u8>,
    /// Bytes of the present message that are still to come.
    left: usize,
    /// Bytes of the present message that have arrived.
    here: usize,
}

impl Framing {
    const PREFIX: usize = 5;

    /// Consumes `data`, and returns the buffered bytes of the message that is still incomplete.
    fn take(&mut self, data: &Bytes) -> usize {
        let mut data = data.clone();
        while data.has_remaining() {
            if self.left == 0 {
                let count = data.len().min(Self::PREFIX - self.prefix.len());
                self.prefix.extend_from_slice(&data.split_to(count));
                let Ok([_, length @ ..]) = <[u8; Self::PREFIX]>::try_from(&self.prefix[..]) else {
                    break;
                };
                self.prefix.clear();
                (self.left, self.here) = (u32::from_be_bytes(length) as usize, 0);
            }
            let count = data.len().min(self.left);
            data.advance(count);
            self.left -= count;
            self.here = if self.left == 0 { 0 } else { self.here + count };
        }
        self.here
    }
}

impl CountedRequest {
    /// Counts a request of this account, which may be a stream of messages.
    pub fn new(inner: body::Body, account: &Arc<Account>, is_stream: bool) -> Result<Self, Status> {
        Ok(Self {
            inner,
            held: BudgetGuard::new(account, REQUEST_BYTES)?,
            framing: is_stream.then(Framing::default),
        })
    }
}

impl Body for CountedRequest {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.inner).poll_frame(cx));
        if let Some(data) = frame
            .as_ref()
            .and_then(|frame| frame.as_ref().ok()?.data_ref())
        {
            let bytes = match &mut this.framing {
                None => this.held.bytes + data.len(),
                Some(framing) => REQUEST_BYTES + framing.take(data),
            };
            if let Err(refused) = this.held.set(bytes) {
                return Poll::Ready(Some(Err(refused)));
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// An outgoing response, which counts against the budget until it is sent.
pub struct CountedResponse {
    inner: body::Body,
    _held: Arc<BudgetGuard>,
}

impl CountedResponse {
    /// Keeps `held` for as long as the answer is here.
    pub fn new(inner: body::Body, held: Arc<BudgetGuard>) -> Self {
        Self { inner, _held: held }
    }
}

impl Body for CountedResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.get_mut().inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_accounts_are_forgotten_and_open_ones_cost_a_newcomer_nothing() {
        let accounts = Accounts::within(u64::MAX);
        (0..10_000).for_each(|number| drop(accounts.of(&format!("gone-{number}"))));
        assert!(accounts.known.lock().expect("nothing panicked").len() < 100);
        let start = std::time::Instant::now();
        let open: Vec<_> = (0..200_000)
            .map(|number| accounts.of(&number.to_string()))
            .collect();
        // Quadratic work takes minutes.
        assert!(start.elapsed().as_secs() < 20);
        assert!(Arc::ptr_eq(&open[7], &accounts.of("7")));
    }

    #[test]
    fn one_caller_leaves_space_for_the_next_and_has_one_account() {
        let accounts = Accounts::within(u64::MAX);
        let eve = accounts.of("eve");
        let same = accounts.of("eve");
        let ann = accounts.of("ann");
        assert!(eve.take(ALL_BYTES / 2));
        assert!(!same.take(1));
        assert!(ann.take(ALL_BYTES / 4));
        eve.give(ALL_BYTES / 2);
        let held = BudgetGuard::new(&same, 1_000);
        assert!(held.is_ok());
        assert!(BudgetGuard::new(&eve, ALL_BYTES).is_err());
        drop(held);
        ann.give(ALL_BYTES / 4);
        assert_eq!(accounts.all.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn what_counts_is_the_message_that_is_not_whole() {
        let message: Vec<u8> = [&[0, 0, 0, 1, 0][..], &[7; 256]].concat();
        for cut in 1..message.len() {
            let mut framing = Framing::default();
            let here = framing.take(&[&message[..], &message[..cut]].concat().into());
            assert_eq!(here, cut.saturating_sub(Framing::PREFIX));
            assert_eq!(framing.take(&message[cut..].to_vec().into()), 0);
            assert_eq!((framing.left, framing.prefix.len()), (0, 0));
        }
    }
}
