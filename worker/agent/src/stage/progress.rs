//! The progress of staging, for display: sent to the leader with each renewal, and logged while requests fail.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use proto::v1;
use worker_core::Key;

/// Work that is shorter than this is not reported.
const PATIENCE: Duration = Duration::from_secs(1);
/// The interval between two log lines about the same work.
const REMINDER: Duration = Duration::from_secs(30);
/// Attempts that the leader is told of at once, the oldest first.
const TOLD: usize = 16;

tokio::task_local! {
    static WORK: Arc<Work>;
}

/// All staging work that is under way; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Works(Arc<Mutex<Vec<Weak<Work>>>>);

/// One piece of work for one attempt; it is over when it is dropped.
#[derive(Debug)]
struct Work {
    key: Key,
    activity: &'static str,
    since: Instant,
    trouble: Mutex<Trouble>,
    /// Bytes of the transfers that are known, and how many of them have arrived.
    expected: AtomicU64,
    arrived: AtomicU64,
}

#[derive(Debug, Default)]
struct Trouble {
    /// The reason why the last try of a request failed.
    why: Option<String>,
    logged: Option<Instant>,
}

impl Works {
    /// Does something for an attempt; `activity` is a part of a sentence about it, e.g. `fetches its inputs`.
    pub async fn follow<F: Future>(&self, key: Key, activity: &'static str, work: F) -> F::Output {
        let entry = Arc::new(Work {
            key,
            activity,
            since: Instant::now(),
            trouble: Mutex::default(),
            expected: 0.into(),
            arrived: 0.into(),
        });
        lock(&self.0).push(Arc::downgrade(&entry));
        WORK.scope(entry, work).await
    }

    /// The work that has lasted at least [`PATIENCE`]. Call it every few seconds: it also logs failures and forgets
    /// finished work.
    pub fn lasting(&self) -> Vec<v1::Staging> {
        let mut works = lock(&self.0);
        works.retain(|work| work.strong_count() > 0);
        let mut works: Vec<Arc<Work>> = works.iter().filter_map(Weak::upgrade).collect();
        // Of the attempts that share an input, the one that fetches it has the numbers.
        works.sort_by_cached_key(|work| work.arrived.load(Ordering::Relaxed) == 0 && lock(&work.trouble).why.is_none());
        works.iter().filter(|work| work.since.elapsed() >= PATIENCE).take(TOLD).map(|work| work.tell()).collect()
    }
}

impl Work {
    fn tell(&self) -> v1::Staging {
        let seconds = self.since.elapsed().as_secs();
        let mut trouble = lock(&self.trouble);
        if let Some(why) = &trouble.why
            && trouble.logged.is_none_or(|at| at.elapsed() >= REMINDER)
        {
            tracing::warn!(attempt = %self.key, seconds, "{}, and still tries: {why}", self.activity);
            trouble.logged = Some(Instant::now());
        }
        let [arrived, expected] = [&self.arrived, &self.expected].map(|bytes| bytes.load(Ordering::Relaxed) >> 20);
        let amount =
            if expected == 0 { String::new() } else { format!(" ({} of {expected} MiB)", arrived.min(expected)) };
        v1::Staging {
            attempt: Some(self.key.into()),
            activity: format!("{}{amount}", self.activity),
            seconds,
            trouble: trouble.why.clone().unwrap_or_default(),
        }
    }
}

/// Records the last request's error, if any, for the current work. Does nothing outside [`Works::follow`].
pub fn tried(trouble: Option<String>) {
    let _ = WORK.try_with(|work| lock(&work.trouble).why = trouble);
}

/// Notes that so many bytes more are to be transferred.
pub fn expect(bytes: u64) {
    let _ = WORK.try_with(|work| work.expected.fetch_add(bytes, Ordering::Relaxed));
}

/// Notes that so many bytes have arrived, here or on S3.
pub fn arrived(bytes: u64) {
    let _ = WORK.try_with(|work| work.arrived.fetch_add(bytes, Ordering::Relaxed));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_over_is_forgotten_and_what_is_quick_not_told() {
        let works = Works::default();
        let key = Key { job: 1, ordinal: 0, attempt: 1 };
        let work = works.follow(key, "fetches its inputs", async {
            tried(Some("S3 answers with 503".to_owned()));
            let entry = WORK.with(Arc::clone);
            assert!(works.lasting().is_empty() || entry.since.elapsed() >= PATIENCE, "it has only begun");
            let told = entry.tell();
            assert_eq!((told.activity.as_str(), told.trouble.as_str()), ("fetches its inputs", "S3 answers with 503"));
            tried(None);
            assert_eq!(entry.tell().trouble, "");
            expect(64 << 20);
            arrived(8 << 20);
            assert_eq!(entry.tell().activity, "fetches its inputs (8 of 64 MiB)");
        });
        work.await;
        works.lasting();
        assert!(lock(&works.0).is_empty());
        tried(Some("nobody's".to_owned()));
    }
}
