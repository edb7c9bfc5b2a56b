//! Orders ahead: processes that wait for the end of a predecessor and take its capacity. No round trip to the agent is
//! needed between the two.

use super::{Effect, Order, Phase, Process, Table, not_started};
use crate::Key;

impl<T> Table<T> {
    /// Takes back a process that waits for another; its end is told and not kept.
    pub fn withdraw(&mut self, key: Key) {
        let Some(Process {
            order:
                Order {
                    after: after @ Some(_),
                    weight,
                    ..
                },
            ..
        }) = self.processes.get(&key)
        else {
            return;
        };
        let after = *after;
        self.total_weight -= weight;
        self.processes.remove(&key);
        self.effects.push_back(Effect::Exited(
            key,
            not_started("withdrawn before its turn came"),
        ));
        self.release_successors(key, after);
    }

    /// Whether the process is known and has not ended.
    pub(super) fn lives(&self, key: &Key) -> bool {
        self.processes
            .get(key)
            .is_some_and(|process| !matches!(process.phase, Phase::Ended(_)))
    }

    /// Whether an order ahead was refused, and has not been accepted since.
    pub(super) fn was_refused(&self, key: &Key) -> bool {
        !self.processes.contains_key(key) && self.refused.contains(key)
    }

    /// Orders a process that waited for another, if it did.
    pub(super) fn stop_waiting(&mut self, key: Key) {
        if let Some(after) = self
            .processes
            .get_mut(&key)
            .and_then(|waiting| waiting.order.after.take())
        {
            self.remove_successor(after, key);
            self.waiting.push_back(key);
        }
    }

    /// Whether at least so many processes wait behind this one, each for the one before.
    pub fn has_chain(&self, key: Key, length: usize) -> bool {
        std::iter::successors(Some(key), |key| self.successors.get(key)?.first().copied())
            .nth(length)
            .is_some()
    }

    /// A process has ended or won't start. Its successors start now, unless it was still waiting `after` another process:
    /// then they wait for that one.
    pub(super) fn release_successors(&mut self, key: Key, after: Option<Key>) {
        let successors = self.successors.remove(&key).unwrap_or_default();
        let Some(after) = after else {
            return successors
                .into_iter()
                .for_each(|next| self.stop_waiting(next));
        };
        self.remove_successor(after, key);
        for next in successors {
            self.processes
                .entry(next)
                .and_modify(|process| process.order.after = Some(after));
            self.successors.entry(after).or_default().push(next);
        }
    }

    fn remove_successor(&mut self, process: Key, key: Key) {
        if let Some(next) = self.successors.get_mut(&process) {
            next.retain(|one| *one != key);
            if next.is_empty() {
                self.successors.remove(&process);
            }
        }
    }
}
