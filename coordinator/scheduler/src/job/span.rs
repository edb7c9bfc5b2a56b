//! A strided range of a job's tasks.

use proto::internal::OrdinalRange;

/// The tasks `first`, `first + step`, ... below `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub first: u32,
    pub end: u32,
    /// The stride, at least 1.
    pub step: u32,
}

impl From<&OrdinalRange> for Span {
    /// Converts a validated range, whose end is at most the size of an array.
    fn from(range: &OrdinalRange) -> Self {
        Self {
            first: range.first,
            end: range.end() as u32,
            step: range.stride(),
        }
    }
}

impl Span {
    /// A span of consecutive tasks.
    pub fn run(first: u32, end: u32) -> Self {
        Self {
            first,
            end,
            step: 1,
        }
    }

    pub fn has(&self, ordinal: u32) -> bool {
        (self.first..self.end).contains(&ordinal)
            && (ordinal - self.first).is_multiple_of(self.step)
    }

    /// The span's first ordinal at or after `ordinal`; the result may be past the end.
    pub fn next_from(&self, ordinal: u32) -> u32 {
        let distance = ordinal.saturating_sub(self.first);
        self.first + distance.next_multiple_of(self.step)
    }

    /// The number of the span's tasks in `low..high`.
    pub fn count_between(&self, low: u32, high: u32) -> u32 {
        let low = self.next_from(low);
        let high = self.end.min(high);
        if low < high {
            (high - 1 - low) / self.step + 1
        } else {
            0
        }
    }

    /// A bit mask of the span's tasks in `base..base + 64`.
    pub fn bits(&self, base: u32) -> u64 {
        let low = self.next_from(base);
        let high = self.end.min(base + 64);
        if low >= high {
            return 0;
        }
        let every = match self.step {
            1 => u64::MAX,
            step => (0..64)
                .step_by(step as usize)
                .fold(0, |bits, at| bits | 1 << at),
        };
        let below = u64::MAX >> (64 - (high - base));
        (every << (low - base)) & below
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_what_counting_says() {
        for step in [1, 2, 3, 7, 63, 64, 65, 200] {
            for (first, end) in [(0, 1), (5, 300), (64, 128), (63, 257)] {
                let span = Span { first, end, step };
                let all: Vec<u32> = (first..end).step_by(step as usize).collect();
                for at in 0..320 {
                    assert_eq!(span.has(at), all.contains(&at), "{span:?} {at}");
                    let between = all
                        .iter()
                        .filter(|one| (at..at + 70).contains(*one))
                        .count();
                    assert_eq!(
                        span.count_between(at, at + 70) as usize,
                        between,
                        "{span:?} {at}"
                    );
                    let bits = all
                        .iter()
                        .filter(|one| (at..at + 64).contains(*one))
                        .fold(0, |b, one| b | 1 << (one - at));
                    assert_eq!(span.bits(at), bits, "{span:?} {at}");
                }
            }
        }
    }
}
