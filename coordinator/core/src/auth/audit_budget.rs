//! The audit log's budget for refusals and logins. Each caller has a share, so one caller's flood hides no other.

use std::collections::BTreeMap;

use crate::{calls::share, limits};

/// The notes of the present period.
#[derive(Debug, Default)]
pub(crate) struct NoteBudget {
    since_ms: u64,
    total: usize,
    by_caller: BTreeMap<String, usize>,
}

impl NoteBudget {
    /// Counts a note, unless the caller has had their share.
    pub fn take(&mut self, caller: &str, now_ms: u64) -> bool {
        if now_ms >= self.since_ms + limits::AUDIT_PERIOD_MS {
            *self = Self {
                since_ms: now_ms,
                ..Self::default()
            };
        }
        let own = self.by_caller.get(caller).copied().unwrap_or_default();
        if own >= share(limits::MAX_AUDIT_NOTES, self.total - own) {
            return false;
        }
        self.by_caller.insert(caller.to_owned(), own + 1);
        self.total += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_leaves_capacity_for_others() {
        let mut budget = NoteBudget::default();
        assert_eq!(
            (0..10_000).filter(|_| budget.take("eve", 1)).count(),
            limits::MAX_AUDIT_NOTES / 2
        );
        assert!(budget.take("bob", 1));
        assert!(
            (0..10_000)
                .filter(|name| budget.take(&name.to_string(), 1))
                .count()
                < limits::MAX_AUDIT_NOTES / 2
        );
        assert!(budget.take("eve", limits::AUDIT_PERIOD_MS));
    }
}
