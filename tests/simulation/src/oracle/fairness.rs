//! F1: queues that are saturated get their weights' parts of the grid, within five percent, over any minute in which a
//! hundred of each one's attempts ended.
//!
//! A queue's usage is recomputed here from grants and ends, not read from the rules' own accounts. Time is log time,
//! which stands still without a leader, when nothing can be granted. A queue that got ahead, because a machine kept its
//! tasks for long, pays that back even in a later minute. So shares are checked in minutes that began nearly balanced;
//! in all others the imbalance must not grow.

use std::collections::{BTreeMap, VecDeque};

use worker_core::Key;

use crate::workload::Saturation;

/// Shares are compared over a sliding window of this length, which advances by `STEP_MS`.
const WINDOW_MS: u64 = 60_000;
const STEP_MS: u64 = 5_000;
/// Attempts of each queue that must have ended within a window.
const ENDS: u64 = 100;
/// A lease that is held for longer is stuck on a machine that is paused, cut off or gone: shares can't be mended with
/// what doesn't end. Staging and running take three seconds at most.
const STUCK_US: u64 = 4_000_000;

/// The usage of the saturated queues.
#[derive(Debug, Default)]
pub(crate) struct Fairness {
    accounts: Vec<Account>,
    queues: BTreeMap<String, usize>,
    leases: BTreeMap<Key, (usize, u64)>,
    /// Log time up to which everything is counted.
    counted_ms: u64,
    /// Samples of the last minute, the newest at the back; cleared when a lease is stuck.
    looks: VecDeque<Observation>,
    over: bool,
}

#[derive(Debug, Default)]
struct Account {
    weight: u64,
    cpu_milli: u64,
    held: u64,
    /// Thousandths of a cpu times milliseconds.
    used: u64,
    ends: u64,
}

#[derive(Debug)]
struct Observation {
    at_ms: u64,
    used: Vec<u64>,
    ends: Vec<u64>,
}

/// The result of checking one minute's shares.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There is no whole minute to look at.
    Unknown,
    /// Each queue got its share.
    Fair,
    /// The minute began with an imbalance, which has not grown beyond the tolerance.
    Repaid,
    Unfair(String),
}

impl Fairness {
    pub(crate) fn new(saturation: &Saturation) -> Self {
        let account = |(_, load): (_, &crate::workload::Load)| Account {
            weight: u64::from(load.weight),
            cpu_milli: load.cpu_milli,
            ..Account::default()
        };
        Self {
            accounts: saturation.loads.iter().map(account).collect(),
            queues: saturation.loads.keys().cloned().zip(0..).collect(),
            ..Self::default()
        }
    }

    /// Advances log time to `log_ms`, before the entry's events are counted.
    pub(crate) fn committed(&mut self, log_ms: u64, now_us: u64) -> Verdict {
        let passed_ms = log_ms.saturating_sub(self.counted_ms);
        self.counted_ms = self.counted_ms.max(log_ms);
        for account in &mut self.accounts {
            account.used += account.held * account.cpu_milli * passed_ms;
        }
        if self.over
            || self
                .looks
                .back()
                .is_some_and(|look| self.counted_ms < look.at_ms + STEP_MS)
        {
            return Verdict::Unknown;
        }
        self.look(now_us)
    }

    pub(crate) fn granted(&mut self, key: Key, queue: &str, now_us: u64) {
        if let Some(at) = self.queues.get(queue) {
            self.accounts[*at].held += 1;
            self.leases.insert(key, (*at, now_us));
        }
    }

    /// Notes that an attempt has released its capacity.
    pub(crate) fn released(&mut self, key: Key, now_us: u64) {
        let Some((at, since_us)) = self.leases.remove(&key) else {
            return;
        };
        self.accounts[at].held -= 1;
        self.accounts[at].ends += 1;
        if now_us > since_us + STUCK_US {
            self.looks.clear();
        }
    }

    /// Ends the check, because the queues are no longer saturated.
    pub(crate) fn end(&mut self) {
        self.over = true;
    }

    fn look(&mut self, now_us: u64) -> Verdict {
        if self
            .leases
            .values()
            .any(|(_, since_us)| now_us > since_us + STUCK_US)
        {
            self.looks.clear();
            return Verdict::Unknown;
        }
        let now = Observation {
            at_ms: self.counted_ms,
            used: self.accounts.iter().map(|account| account.used).collect(),
            ends: self.accounts.iter().map(|account| account.ends).collect(),
        };
        while self.looks.len() > 1 && self.looks[1].at_ms + WINDOW_MS <= now.at_ms {
            self.looks.pop_front();
        }
        let verdict = match self
            .looks
            .front()
            .filter(|then| then.at_ms + WINDOW_MS <= now.at_ms)
        {
            None => Verdict::Unknown,
            Some(then) => self.compare(then, &now),
        };
        self.looks.push_back(now);
        verdict
    }

    fn compare(&self, then: &Observation, now: &Observation) -> Verdict {
        let had = |at: usize| now.used[at] - then.used[at];
        let few = (0..self.accounts.len()).any(|at| now.ends[at] - then.ends[at] < ENDS);
        let total: u64 = (0..self.accounts.len()).map(had).sum();
        if few {
            return Verdict::Unknown;
        }
        // The fair usage of a queue of weight 1.
        let due = total
            / self
                .accounts
                .iter()
                .map(|account| account.weight)
                .sum::<u64>();
        let before = self.debt(&then.used);
        let after = self.debt(&now.used);
        if before > due / 50 {
            return match after <= before.max(due / 20) {
                true => Verdict::Repaid,
                false => Verdict::Unfair(format!(
                    "queues owed each other {before} and now {after}, a minute's part is {due}"
                )),
            };
        }
        for (name, at) in &self.queues {
            let part = due * self.accounts[*at].weight;
            if had(*at).abs_diff(part) * 20 > part {
                let had = had(*at);
                let weight = self.accounts[*at].weight;
                let share = (had * 1_000).checked_div(part).unwrap_or_default();
                let ends = now.ends[*at] - then.ends[*at];
                return Verdict::Unfair(format!(
                    "in the minute before {} s queue `{name}` of weight {weight} had {share} thousandths of its part in {ends} \
                     attempts",
                    now.at_ms / 1_000,
                ));
            }
        }
        Verdict::Fair
    }

    /// The gap between the highest and the lowest usage per weight.
    fn debt(&self, used: &[u64]) -> u64 {
        let parts = || {
            used.iter()
                .zip(&self.accounts)
                .map(|(used, account)| used / account.weight)
        };
        parts().max().unwrap_or_default() - parts().min().unwrap_or_default()
    }
}
