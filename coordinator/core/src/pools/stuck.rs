//! The time for which a pool has been unable to grow or to shrink: the figure behind the alarm for a stuck pool.

use scheduler::MachineView;

/// A wait lasts through a gap of this length, such as the one between a failed start and the next try.
const GAP_MS: u64 = 60_000;

/// The waits of one pool.
#[derive(Debug, Default)]
pub(super) struct Stuck {
    start: Option<Wait>,
    stop: Option<Wait>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    /// A counter that rises when the pool makes progress.
    progress: u64,
    since_ms: u64,
    seen_ms: u64,
}

impl Stuck {
    /// `lacks`: the pool wants machines beyond those that it has asked for.
    pub fn note(&mut self, now_ms: u64, machines: &[MachineView], lacks: bool) {
        let starts = lacks || machines.iter().any(|machine| !machine.joined);
        let newest_joined = machines
            .iter()
            .filter(|machine| machine.joined)
            .map(|machine| machine.since_ms)
            .max();
        let oldest_retired = machines
            .iter()
            .filter(|machine| machine.retired)
            .map(|machine| machine.since_ms)
            .min();
        if starts {
            self.start = Some(prolonged(
                self.start,
                now_ms,
                newest_joined.unwrap_or_default(),
            ));
        }
        self.stop = oldest_retired.map(|progress| prolonged(self.stop, now_ms, progress));
    }

    pub fn longest_ms(&self, now_ms: u64) -> u64 {
        let waits = [self.start, self.stop]
            .into_iter()
            .flatten()
            .filter(|wait| now_ms <= wait.seen_ms + GAP_MS);
        waits
            .map(|wait| wait.seen_ms.saturating_sub(wait.since_ms))
            .max()
            .unwrap_or_default()
    }
}

fn prolonged(wait: Option<Wait>, now_ms: u64, progress: u64) -> Wait {
    let same = wait.filter(|wait| progress <= wait.progress && now_ms <= wait.seen_ms + GAP_MS);
    Wait {
        progress,
        since_ms: same.map_or(now_ms, |wait| wait.since_ms),
        seen_ms: now_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks at a pool every ten seconds for ten minutes; the seconds for which it is stuck then.
    fn stuck_s(lacks: bool, machines: impl Fn(u64) -> Vec<MachineView>) -> u64 {
        let mut stuck = Stuck::default();
        (0..=600)
            .step_by(10)
            .for_each(|now_s| stuck.note(now_s * 1_000, &machines(now_s), lacks));
        stuck.longest_ms(600_000) / 1_000
    }

    fn machine(since_ms: u64, joined: bool, retired: bool) -> MachineView {
        MachineView {
            since_ms,
            joined,
            retired,
            ..MachineView::default()
        }
    }

    #[test]
    fn a_pool_is_stuck_while_no_machine_joins_or_a_retired_one_stays() {
        assert_eq!(
            stuck_s(true, |_| vec![machine(1, true, false)]),
            600,
            "launches are refused"
        );
        let replaced = |now_s| {
            if now_s % 100 == 50 {
                vec![]
            } else {
                vec![machine(now_s, false, false)]
            }
        };
        assert_eq!(
            stuck_s(false, replaced),
            600,
            "machines never join, and are replaced"
        );
        assert_eq!(
            stuck_s(false, |_| vec![machine(1, true, true)]),
            600,
            "a machine can't be stopped"
        );
    }

    #[test]
    fn a_pool_that_grows_shrinks_or_has_recovered_is_not() {
        assert_eq!(
            stuck_s(true, |now_s| vec![
                machine(now_s, true, false),
                machine(now_s, false, false)
            ]),
            0
        );
        assert_eq!(stuck_s(false, |now_s| vec![machine(now_s, true, true)]), 0);
        assert_eq!(
            stuck_s(false, |now_s| vec![machine(1, now_s > 500, false)]),
            0
        );
    }
}
