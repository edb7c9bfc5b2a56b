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
    /// The term and role that raft-rs had after its last step.
    seen_term: u64,
    seen_role: StateRole,
}

impl ElectionTimeout {
    pub(super) fn new(seed: u64, election: usize) -> ElectionTimeout {
        let mut timeout = ElectionTimeout {
            rng: SeededRng::new(seed),
            election,
            current: 0,
            seen_term: 0,
            seen_role: StateRole::Follower,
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

    /// Replaces the timeout that raft-rs drew by this one, which is drawn again if the term or the role has changed.
    pub(super) fn override_raft(&mut self, node: &mut RawNode<MemoryStorage>) {
        let raft = &mut node.raft;
        if raft.term != self.seen_term || raft.state != self.seen_role {
            self.seen_term = raft.term;
            self.seen_role = raft.state;
            self.redraw();
        }

        raft.set_randomized_election_timeout(self.current);
    }

    fn redraw(&mut self) {
        self.current = self.election + self.rng.below(self.election as u64) as usize;
    }
}
