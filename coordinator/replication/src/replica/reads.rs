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
    /// Followers' requests. Followers repeat lost requests themselves.
    pub of_followers: Vec<FollowerRead>,
}

/// A follower's request for a read index.
pub(super) struct FollowerRead {
    pub follower: u64,
    /// The context of the request, which the answer repeats.
    pub context: Vec<u8>,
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
    pub(super) fn wait_for(&mut self, follower: u64, context: Vec<u8>, now: u64) {
        let requests = &mut self.waiting_batch(now).of_followers;
        requests.retain(|request| request.follower != follower);
        requests.push(FollowerRead { follower, context });
    }

    /// The batch for the next round, to add a read to. Its timeout runs from its first read.
    fn waiting_batch(&mut self, now: u64) -> &mut ReadBatch {
        if self.waiting.is_empty() {
            self.waiting_since = now;
        }
        &mut self.waiting
    }

    pub(super) fn any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The number of this replica's own reads that have no answer yet.
    pub(super) fn count(&self) -> usize {
        let in_rounds: usize = self
            .rounds
            .values()
            .map(|round| round.waiting.own.len())
            .sum();
        self.waiting.own.len() + in_rounds
    }

    /// Starts one round for all waiting reads, and returns its context.
    pub(super) fn ask(&mut self, now: u64) -> Vec<u8> {
        let round = Round {
            waiting: std::mem::take(&mut self.waiting),
            since: now,
        };

        self.counter += 1;
        self.rounds.insert(self.counter, round);
        self.context(self.counter)
    }

    fn context(&self, counter: u64) -> Vec<u8> {
        [self.member, self.boot, counter]
            .iter()
            .flat_map(|number| number.to_le_bytes())
            .collect()
    }

    /// The counter in a context; `None` unless this process made the context.
    fn counter_in(&self, context: &[u8]) -> Option<u64> {
        let after_member = context.strip_prefix(&self.member.to_le_bytes())?;
        let after_boot = after_member.strip_prefix(&self.boot.to_le_bytes())?;
        Some(u64::from_le_bytes(after_boot.try_into().ok()?))
    }

    /// The contexts of the rounds whose age is a positive multiple of `interval_ticks`.
    pub(super) fn unanswered(&self, now: u64, interval_ticks: u64) -> Vec<Vec<u8>> {
        let mut contexts = Vec::new();
        for (counter, round) in &self.rounds {
            let age = now.saturating_sub(round.since);
            if age > 0 && age.is_multiple_of(interval_ticks) {
                contexts.push(self.context(*counter));
            }
        }
        contexts
    }

    /// Ends the round with this context and returns its reads; empty if the round is unknown.
    pub(super) fn answered(&mut self, context: &[u8]) -> ReadBatch {
        let Some(counter) = self.counter_in(context) else {
            return ReadBatch::default();
        };
        match self.rounds.remove(&counter) {
            Some(round) => round.waiting,
            None => ReadBatch::default(),
        }
    }

    /// Gives up all reads, and returns the numbers of this replica's own.
    pub(super) fn lose(&mut self) -> Vec<u64> {
        let mut lost = self.lose_asked();
        let waiting = std::mem::take(&mut self.waiting);
        lost.extend(waiting.own);
        lost
    }

    /// Gives up the rounds under way, which raft-rs forgets when its role changes. Returns this replica's own reads.
    pub(super) fn lose_asked(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.rounds)
            .into_values()
            .flat_map(|round| round.waiting.own)
            .collect()
    }

    /// Gives up the reads that have timed out, in rounds or before one, and returns the numbers of this replica's own.
    pub(super) fn expire(&mut self, now: u64) -> Vec<u64> {
        let mut lost = Vec::new();
        while let Some(oldest) = self.rounds.first_entry()
            && now - oldest.get().since >= self.timeout_ticks
        {
            let round = oldest.remove();
            lost.extend(round.waiting.own);
        }

        if self.any_waiting() && now - self.waiting_since >= self.timeout_ticks {
            let waiting = std::mem::take(&mut self.waiting);
            lost.extend(waiting.own);
        }
        lost
    }
}
