//! A compact set of segment numbers, which start at 1 and are mostly consecutive.

use std::collections::BTreeMap;

/// A set of numbers, in runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SegmentSet(BTreeMap<u32, u32>);

impl SegmentSet {
    /// Adds the numbers from `first` to `last`.
    pub(crate) fn insert(&mut self, first: u32, last: u32) {
        if first > last {
            return;
        }
        let mut first = first;
        let mut last = last;
        let touching = self.overlapping(first.saturating_sub(1), last.saturating_add(1));
        for (start, end) in touching {
            self.0.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.0.insert(first, last);
    }

    /// Removes the numbers from `first` to `last`.
    pub(crate) fn remove(&mut self, first: u32, last: u32) {
        for (start, end) in self.overlapping(first, last) {
            self.0.remove(&start);
            if start < first {
                self.0.insert(start, first - 1);
            }
            if end > last {
                self.0.insert(last + 1, end);
            }
        }
    }

    /// The runs that hold any number from `first` to `last`.
    fn overlapping(&self, first: u32, last: u32) -> Vec<(u32, u32)> {
        let runs = self
            .0
            .range(..=last)
            .rev()
            .map(|(start, end)| (*start, *end));
        runs.take_while(|(_, end)| *end >= first).collect()
    }

    /// The highest `n` such that all of `1..=n` are in the set; 0 if 1 is missing.
    pub(crate) fn through(&self) -> u32 {
        self.0.get(&1).copied().unwrap_or(0)
    }

    /// The lowest number in the set.
    pub(crate) fn first(&self) -> Option<u32> {
        self.0.keys().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_touch_are_joined_and_cut_again() {
        let mut held = SegmentSet::default();
        for (first, last) in [(3, 4), (8, 9), (1, 1), (5, 6)] {
            held.insert(first, last);
        }
        assert_eq!(
            (held.through(), held.first(), held.0.len()),
            (1, Some(1), 3)
        );
        held.insert(2, 2);
        assert_eq!((held.through(), held.0.len()), (6, 2));
        held.insert(4, 12);
        assert_eq!((held.through(), held.0.len()), (12, 1));
        held.remove(5, 6);
        assert_eq!((held.through(), held.0.get(&7)), (4, Some(&12)));
        held.remove(1, 20);
        assert_eq!((held.through(), held.first()), (0, None));
    }
}
