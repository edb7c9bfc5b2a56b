//! The stream to a coordinator: when to open one, and when to give one up.

use crate::timing::{MAX_DOUBLINGS, MAX_RECONNECT_MS, MIN_RECONNECT_MS, UNANSWERED_MS};

/// The minimum delay of a reconnection that waits only for its backoff.
pub(crate) const NO_MIN_DELAY: u64 = 0;

/// The multiplier of Fibonacci hashing: 2^64 divided by the golden ratio.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
/// The low bits of that hash are poorly mixed, so this many are dropped.
const HASH_DROPPED_BITS: u32 = 33;

/// The coordinator that the next stream should go to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextCoordinator {
    /// The last one, unless another was asked for since it was connected.
    Same,
    /// Another one than the last.
    Another,
}

/// A stream that the driver is to open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewStream {
    pub(crate) stream: u64,
    /// Whether to take another coordinator than the last time.
    pub(crate) elsewhere: bool,
}

/// The state of the newest stream. A crash of the agent leaves nothing of it: the next one starts at `Idle`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// No stream exists; one is opened at `at_ms`.
    Idle { at_ms: u64 },
    /// The driver connects; left when it says how that went, or when it takes too long.
    Connecting { stream: u64, since_ms: u64 },
    /// `OpenSession` was sent; left by `SessionOpened`.
    Opening { stream: u64, sent_ms: u64 },
    /// The session is open on this stream.
    Open { stream: u64 },
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) stage: LinkState,
    newest: u64,
    failures: u32,
    elsewhere: bool,
    jitter: u64,
}

impl Link {
    pub(crate) fn new(jitter: u64) -> Self {
        Self {
            stage: LinkState::Idle { at_ms: 0 },
            newest: 0,
            failures: 0,
            elsewhere: false,
            jitter,
        }
    }

    /// The stream that exists, in whichever stage.
    pub(crate) fn stream(&self) -> Option<u64> {
        match self.stage {
            LinkState::Idle { .. } => None,
            LinkState::Connecting { stream, .. }
            | LinkState::Opening { stream, .. }
            | LinkState::Open { stream } => Some(stream),
        }
    }

    /// The stream over which the session goes on.
    pub(crate) fn open(&self) -> Option<u64> {
        match self.stage {
            LinkState::Open { stream } => Some(stream),
            LinkState::Idle { .. } | LinkState::Connecting { .. } | LinkState::Opening { .. } => {
                None
            }
        }
    }

    /// Begins a stream if there is none and the delay before the next one is over.
    pub(crate) fn connect_if_due(&mut self, now_ms: u64) -> Option<NewStream> {
        let LinkState::Idle { at_ms } = self.stage else {
            return None;
        };
        if now_ms < at_ms {
            return None;
        }

        self.newest += 1;
        self.stage = LinkState::Connecting {
            stream: self.newest,
            since_ms: now_ms,
        };
        Some(NewStream {
            stream: self.newest,
            elsewhere: std::mem::take(&mut self.elsewhere),
        })
    }

    /// Records that the session is open on this stream, and resets the backoff.
    pub(crate) fn opened(&mut self, stream: u64) {
        self.stage = LinkState::Open { stream };
        self.failures = 0;
    }

    /// Plans another stream after a backoff, and at least `min_delay_ms` from now. The first failure has no backoff.
    pub(crate) fn retire(&mut self, now_ms: u64, coordinator: NextCoordinator, min_delay_ms: u64) {
        let backoff_ms = match self.failures {
            0 => 0,
            failures => self.delay_ms(failures - 1),
        };
        self.failures = self.failures.saturating_add(1);

        if coordinator == NextCoordinator::Another {
            self.elsewhere = true;
        }
        self.stage = LinkState::Idle {
            at_ms: now_ms + backoff_ms.max(min_delay_ms),
        };
    }

    /// Exponential backoff from [`MIN_RECONNECT_MS`], plus up to 50 % of jitter.
    pub(crate) fn delay_ms(&self, doublings: u32) -> u64 {
        let doubled_ms = MIN_RECONNECT_MS << doublings.min(MAX_DOUBLINGS);
        let base_ms = doubled_ms.min(MAX_RECONNECT_MS);

        let max_jitter_ms = base_ms / 2;
        let jitter_ms = self.pseudo_random() % (max_jitter_ms + 1);
        base_ms + jitter_ms
    }

    /// A number that differs between workers, and between the streams of one worker.
    fn pseudo_random(&self) -> u64 {
        let seed = self.jitter.wrapping_add(self.newest);
        seed.wrapping_mul(HASH_MULTIPLIER) >> HASH_DROPPED_BITS
    }

    /// Whether opening the stream takes too long.
    pub(crate) fn overdue(&self, now_ms: u64) -> bool {
        self.give_up_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    fn give_up_ms(&self) -> Option<u64> {
        match self.stage {
            LinkState::Connecting { since_ms, .. } => Some(since_ms + UNANSWERED_MS),
            LinkState::Opening { sent_ms, .. } => Some(sent_ms + UNANSWERED_MS),
            LinkState::Idle { .. } | LinkState::Open { .. } => None,
        }
    }

    pub(crate) fn timer_ms(&self) -> Option<u64> {
        match self.stage {
            LinkState::Idle { at_ms } => Some(at_ms),
            _ => self.give_up_ms(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_is_retried_at_once_and_later_ones_ever_more_slowly() {
        let mut link = Link::new(7);
        assert_eq!(
            link.connect_if_due(0),
            Some(NewStream {
                stream: 1,
                elsewhere: false
            })
        );
        let mut now_ms = 0;
        let mut delays = Vec::new();
        for _ in 0..8 {
            link.retire(now_ms, NextCoordinator::Another, NO_MIN_DELAY);
            let at_ms = link.timer_ms().unwrap_or_default();
            delays.push(at_ms - now_ms);
            now_ms = at_ms;
            assert!(matches!(
                link.connect_if_due(now_ms),
                Some(NewStream {
                    elsewhere: true,
                    ..
                })
            ));
        }
        assert_eq!(delays[0], 0);
        for (doublings, delay_ms) in delays[1..].iter().enumerate() {
            let base = (MIN_RECONNECT_MS << doublings).min(MAX_RECONNECT_MS);
            assert!((base..=base + base / 2).contains(delay_ms), "{delays:?}");
        }
    }
}
