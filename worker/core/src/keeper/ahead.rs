//! Orders ahead: processes that wait for the end of a predecessor and take its capacity. No round trip to the agent is
//! needed between the two.

use super::{Effect, Table, not_started};
use crate::Key;

impl<T> Table<T> {
    /// Takes back a process that waits for another; its end is told and not kept.
    pub fn withdraw(&mut self, key: Key) {
        let Some(process) = self.processes.get(&key) else {
            return;
        };
        let Some(predecessor) = process.order.after else {
            return;
        };

        self.total_weight -= process.order.weight;
        self.processes.remove(&key);

        let exit = not_started("withdrawn before its turn came");
        self.effects.push_back(Effect::Exited(key, exit));
        self.release_successors(key, Some(predecessor));
    }

    /// Whether the process is known and has not ended.
    pub(super) fn lives(&self, key: &Key) -> bool {
        self.processes
            .get(key)
            .is_some_and(|process| !process.has_ended())
    }

    /// Whether an order ahead was refused, and has not been accepted since.
    pub(super) fn was_refused(&self, key: &Key) -> bool {
        !self.processes.contains_key(key) && self.refused.contains(key)
    }

    /// Queues a process for the driver that has waited for a predecessor. Does nothing to any other process.
    pub(super) fn stop_waiting(&mut self, key: Key) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        let Some(predecessor) = process.order.after.take() else {
            return;
        };

        self.remove_successor(predecessor, key);
        self.waiting.push_back(key);
    }

    /// Whether at least `length` processes wait behind this one, each for the one before.
    pub fn has_chain(&self, key: Key, length: usize) -> bool {
        let mut chain = std::iter::successors(Some(key), |key| self.first_successor(key));
        chain.nth(length).is_some()
    }

    fn first_successor(&self, key: &Key) -> Option<Key> {
        self.successors.get(key)?.first().copied()
    }

    /// Lets the successors of a process start, because it has ended or won't start. If it was still waiting for a
    /// `predecessor` itself, they wait for that one instead.
    pub(super) fn release_successors(&mut self, key: Key, predecessor: Option<Key>) {
        let successors = self.successors.remove(&key).unwrap_or_default();

        let Some(predecessor) = predecessor else {
            for successor in successors {
                self.stop_waiting(successor);
            }
            return;
        };

        self.remove_successor(predecessor, key);
        for successor in successors {
            if let Some(process) = self.processes.get_mut(&successor) {
                process.order.after = Some(predecessor);
            }
            self.add_successor(predecessor, successor);
        }
    }

    pub(super) fn add_successor(&mut self, predecessor: Key, successor: Key) {
        let successors = self.successors.entry(predecessor).or_default();
        successors.push(successor);
    }

    fn remove_successor(&mut self, predecessor: Key, successor: Key) {
        let Some(successors) = self.successors.get_mut(&predecessor) else {
            return;
        };

        successors.retain(|key| *key != successor);
        if successors.is_empty() {
            self.successors.remove(&predecessor);
        }
    }
}
