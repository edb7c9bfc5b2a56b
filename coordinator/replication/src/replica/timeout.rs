//! Election timeouts drawn from the seed.

use raft::{RawNode, StateRole};

use super::storage::MemoryStorage;
use crate::rng::SeededRng;

/// A deterministic election timeout. raft-rs draws its own from the thread's generator at every change of term or role;
/// this type draws from the seed on the same occasions, and overrides raft-rs after each step.
pub(super) struct ElectionTimeout {
    rng: SeededRng,
    election: usize,
    current: usize,
    seen: (u64, StateRole),
}

impl ElectionTimeout {
    pub(super) fn new(seed: u64, election: usize) -> ElectionTimeout {
        let mut timeout = ElectionTimeout {
            rng: SeededRng::new(seed),
            election,
            current: 0,
            seen: (0, StateRole::Follower),
        };
        timeout.redraw();
        timeout
    }

    /// Draws a new timeout when the election timer restarts, so that a failed campaign is retried after a new delay.
    pub(super) fn ticked(&mut self, node: &RawNode<MemoryStorage>) {
        if node.raft.election_elapsed == 0 {
            self.redraw();
        }
    }

    pub(super) fn override_raft(&mut self, node: &mut RawNode<MemoryStorage>) {
        let now = (node.raft.term, node.raft.state);
        if now != self.seen {
            self.seen = now;
            self.redraw();
        }
        node.raft.set_randomized_election_timeout(self.current);
    }

    fn redraw(&mut self) {
        self.current = self.election + self.rng.below(self.election as u64) as usize;
    }
}
