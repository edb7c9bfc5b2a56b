//! The indexes of an array, as its submitter wrote them.

use std::sync::Arc;

use proto::{ranges, v1::IndexRange};

/// The number of ranges from which lookups use a binary search.
const BINARY_SEARCH_THRESHOLD: usize = 8;

/// The ranges of an array, with a fast lookup from ordinal to index: one log entry may need thousands of lookups.
#[derive(Debug, Clone)]
pub(crate) struct Array {
    ranges: Arc<[IndexRange]>,
    /// One past the last ordinal of each range; absent when there are few ranges.
    ends: Option<Arc<[u32]>>,
}

impl Array {
    /// Builds an array from ranges that were validated.
    pub fn new(ranges: Vec<IndexRange>) -> Self {
        let ends = (ranges.len() >= BINARY_SEARCH_THRESHOLD).then(|| {
            let mut end = 0;
            let ends = ranges.iter().map(|range| {
                end += range.count() as u32;
                end
            });
            ends.collect()
        });
        Self {
            ranges: ranges.into(),
            ends,
        }
    }

    pub fn ranges(&self) -> &[IndexRange] {
        &self.ranges
    }

    pub fn index_of(&self, ordinal: u32) -> Option<u64> {
        let Some(ends) = &self.ends else {
            return ranges::index_of(&self.ranges, ordinal);
        };
        let at = ends.partition_point(|end| *end <= ordinal);
        let before = at.checked_sub(1).map_or(0, |before| ends[before]);
        ranges::index_of(self.ranges.get(at..=at)?, ordinal - before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_found_among_few_and_among_many_ranges() {
        for count in [
            1,
            BINARY_SEARCH_THRESHOLD as u64 - 1,
            BINARY_SEARCH_THRESHOLD as u64,
            100,
        ] {
            let ranges: Vec<IndexRange> = (0..count)
                .rev()
                .map(|at| IndexRange {
                    first: 100 * at,
                    last: 100 * at + at % 3,
                    step: 1,
                })
                .collect();
            let indexes: Vec<u64> = ranges
                .iter()
                .flat_map(|range| range.first..=range.last)
                .collect();
            let array = Array::new(ranges);
            for (ordinal, index) in indexes.iter().enumerate() {
                assert_eq!(array.index_of(ordinal as u32), Some(*index));
            }
            assert_eq!(array.index_of(indexes.len() as u32), None);
        }
    }
}
