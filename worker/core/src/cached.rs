//! The large inputs that were staged last, as many as fit into the cache: what the leader is told that this worker holds.

use std::collections::VecDeque;

use proto::{locality::CACHED_INPUTS, v1::CachedInput};

use crate::Core;

/// The cached inputs, least recently used first.
#[derive(Debug, Default)]
pub(crate) struct CachedInputs(VecDeque<CachedInput>);

impl CachedInputs {
    /// The inputs, sorted, so that the leader sees at a glance when nothing has changed.
    pub(crate) fn list(&self) -> Vec<CachedInput> {
        let mut inputs = Vec::from(self.0.clone());
        inputs.sort_unstable_by_key(|input| input.fingerprint);
        inputs
    }

    /// Makes an input the most recently used one, and forgets the least recently used ones that no longer fit.
    fn add(&mut self, input: CachedInput, cache_mib: u64) {
        self.0.retain(|held| held.fingerprint != input.fingerprint);
        self.0.push_back(input);

        while self.0.len() > CACHED_INPUTS || self.total_mib() > cache_mib {
            self.0.pop_front();
        }
    }

    fn total_mib(&self) -> u64 {
        self.0.iter().map(|held| u64::from(held.size_mib)).sum()
    }
}

impl Core {
    /// The large inputs that this worker holds, the longest unused first. [`crate::Input::Cached`] gives them to a later core.
    pub fn cached_inputs(&self) -> Vec<CachedInput> {
        Vec::from(self.cached.0.clone())
    }

    pub(crate) fn inputs_cached(&mut self, inputs: Vec<CachedInput>, cache_mib: u64) {
        let before = self.cached.list();
        for input in inputs {
            self.cached.add(input, cache_mib);
        }

        // The leader learns of a change before the task ends, and so before the jobs that follow it are placed.
        if self.cached.list() != before {
            self.renew_now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_unused_input_is_forgotten_first() {
        let mut cached = CachedInputs::default();
        for fingerprint in [3, 2, 3, 1] {
            cached.add(
                CachedInput {
                    fingerprint,
                    size_mib: 40,
                },
                100,
            );
        }
        assert_eq!(
            cached
                .list()
                .iter()
                .map(|input| input.fingerprint)
                .collect::<Vec<_>>(),
            [1, 3]
        );
        (0..200).for_each(|fingerprint| {
            cached.add(
                CachedInput {
                    fingerprint,
                    size_mib: 40,
                },
                u64::MAX,
            )
        });
        assert_eq!(cached.list().len(), CACHED_INPUTS);
    }
}
