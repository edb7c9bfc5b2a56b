//! Reads that wait for a confirmation of leadership: this replica's own, and followers' reads that share its rounds.

use std::collections::BTreeMap;

/// Pending reads, grouped into rounds. raft-rs identifies a round by the unique triple (member, boot, counter); callers
/// identify their reads by their own numbers.
pub(super) struct Reads {
    member: u64,
    boot: u64,
    /// Ticks after which a read counts as lost. Until then raft-rs repeats a round's message with each heartbeat.
    timeout_ticks: u64,
    counter: u64,
    waiting: ReadBatch,
    waiting_since: u64,
    rounds: BTreeMap<u64, Round>,
}

struct Round {
    waiting: ReadBatch,
    since: u64,
}

/// The reads that share a round.
#[derive(Default)]
pub(super) struct ReadBatch {
    /// The callers' numbers.
    pub own: Vec<u64>,
    /// Followers' ids, each with the context of its request. Followers repeat lost requests themselves.
    pub of_followers: Vec<(u64, Vec<u8>)>,
}

impl ReadBatch {
    fn is_empty(&self) -> bool {
        self.own.is_empty() && self.of_followers.is_empty()
    }
}

impl Reads {
    pub(super) fn new(member: u64, boot: u64, timeout_ticks: u64) -> Reads {
        Reads {
            member,
            boot,
            timeout_ticks,
            counter: 0,
            waiting: ReadBatch::default(),
            waiting_since: 0,
            rounds: BTreeMap::new(),
        }
    }

    pub(super) fn wait(&mut self, context: u64, now: u64) {
        self.waiting_batch(now).own.push(context);
    }

    /// Adds a follower's request to the next round, replacing any request of that follower that still waits.
    pub(super) fn wait_for(&mut self, member: u64, context: Vec<u8>, now: u64) {
        let waiting = self.waiting_batch(now);
        waiting.of_followers.retain(|(other, _)| *other != member);
        waiting.of_followers.push((member, context));
    }

    fn waiting_batch(&mut self, now: u64) -> &mut ReadBatch {
        if self.waiting.is_empty() {
            self.waiting_since = now;
        }
        &mut self.waiting
    }

    pub(super) fn any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.own.len()
            + self
                .rounds
                .values()
                .map(|round| round.waiting.own.len())
                .sum::<usize>()
    }

    /// Starts one round for all waiting reads, and returns its context.
    pub(super) fn ask(&mut self, now: u64) -> Vec<u8> {
        self.counter += 1;
        self.rounds.insert(
            self.counter,
            Round {
                waiting: std::mem::take(&mut self.waiting),
                since: now,
            },
        );
        self.context(self.counter)
    }

    fn context(&self, counter: u64) -> Vec<u8> {
        [self.member, self.boot, counter]
            .iter()
            .flat_map(|number| number.to_le_bytes())
            .collect()
    }

    /// The contexts of the rounds whose age is a positive multiple of `ticks`.
    pub(super) fn unanswered(&self, now: u64, ticks: u64) -> Vec<Vec<u8>> {
        let old = |round: &Round| now > round.since && (now - round.since).is_multiple_of(ticks);
        self.rounds
            .iter()
            .filter(|(_, round)| old(round))
            .map(|(counter, _)| self.context(*counter))
            .collect()
    }

    /// Ends the round with this context and returns its reads; empty if the round is unknown.
    pub(super) fn answered(&mut self, context: &[u8]) -> ReadBatch {
        let own: Vec<u8> = [self.member, self.boot]
            .iter()
            .flat_map(|number| number.to_le_bytes())
            .collect();
        let counter = context
            .strip_prefix(&*own)
            .and_then(|counter| counter.try_into().ok())
            .map(u64::from_le_bytes);
        counter
            .and_then(|counter| self.rounds.remove(&counter))
            .map(|round| round.waiting)
            .unwrap_or_default()
    }

    pub(super) fn lose(&mut self) -> Vec<u64> {
        let mut lost = self.lose_asked();
        lost.append(&mut std::mem::take(&mut self.waiting).own);
        lost
    }

    /// The library forgets its rounds when its role changes.
    pub(super) fn lose_asked(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.rounds)
            .into_values()
            .flat_map(|round| round.waiting.own)
            .collect()
    }

    pub(super) fn expire(&mut self, now: u64) -> Vec<u64> {
        let mut lost = Vec::new();
        while let Some(round) = self.rounds.first_entry()
            && now - round.get().since >= self.timeout_ticks
        {
            lost.append(&mut round.remove().waiting.own);
        }
        if self.any_waiting() && now - self.waiting_since >= self.timeout_ticks {
            lost.append(&mut std::mem::take(&mut self.waiting).own);
        }
        lost
    }
}
