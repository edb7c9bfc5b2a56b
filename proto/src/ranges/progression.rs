//! Arithmetic progressions and their intersections, computed in a time that doesn't depend on their length.

use super::MAX_INDEX;
use crate::v1::IndexRange;

/// `first`, `first + step`, ... up to and including `last`. All are at most [`MAX_INDEX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Progression {
    pub first: u64,
    pub last: u64,
    /// The stride, at least 1; 1 for a single number.
    pub step: u64,
    /// The remainder of every element modulo `step`.
    rest: u64,
}

impl Progression {
    /// The indexes of a range up to [`MAX_INDEX`]; `None` if there are none.
    pub fn of(range: &IndexRange) -> Option<Self> {
        let last = range.last.min(MAX_INDEX);
        if last < range.first {
            return None;
        }
        Some(Self::new(range.first, last, range.stride()))
    }

    /// A progression whose `last` is rounded down to an element.
    pub fn new(first: u64, last: u64, step: u64) -> Self {
        let last = if step == 1 {
            last
        } else {
            last - (last - first) % step
        };
        match last == first {
            true => Self {
                first,
                last,
                step: 1,
                rest: 0,
            },
            false => Self {
                first,
                last,
                step,
                rest: if step == 1 { 0 } else { first % step },
            },
        }
    }

    pub fn count(&self) -> u64 {
        (self.last - self.first) / self.step + 1
    }

    fn is_single(&self) -> bool {
        self.first == self.last
    }

    fn has(&self, number: u64) -> bool {
        (self.first..=self.last).contains(&number)
            && (self.step == 1 || number % self.step == self.rest)
    }

    /// Whether intersecting the two progressions takes more than a division.
    pub fn is_hard_to_meet(&self, other: &Self) -> bool {
        self.step != other.step && self.step > 1 && other.step > 1
    }

    /// The intersection, which is again a progression; `None` if it is empty.
    #[inline]
    pub fn common(&self, other: &Self) -> Option<Self> {
        if self.step != other.step {
            return self.common_of_two_steps(other);
        }
        let low = self.first.max(other.first);
        let high = self.last.min(other.last);
        (self.rest == other.rest && low <= high).then(|| Self::new(low, high, self.step))
    }

    fn common_of_two_steps(&self, other: &Self) -> Option<Self> {
        if self.is_single() {
            return other.has(self.first).then_some(*self);
        }
        if other.is_single() {
            return self.has(other.first).then_some(*other);
        }
        let low = self.first.max(other.first);
        let high = self.last.min(other.last);
        if low > high {
            return None;
        }
        // The first element of `self` that is at least `other.first`; common elements recur periodically from there.
        let start = self.first + (low - self.first).div_ceil(self.step) * self.step;
        let (divisor, inverse) = divisor_and_inverse(self.step % other.step, other.step);
        // The distance from `start` to the next element of `other`.
        let distance = (other.step - (start - other.first) % other.step) % other.step;
        if !distance.is_multiple_of(divisor) {
            return None;
        }
        let period = other.step / divisor;
        let steps = u128::from(distance / divisor) * u128::from(inverse) % u128::from(period);
        let first = u64::try_from(u128::from(start) + steps * u128::from(self.step)).ok()?;
        if first > high {
            return None;
        }
        let step = u64::try_from(u128::from(self.step) * u128::from(period)).unwrap_or(u64::MAX);
        Some(Self::new(first, high, step))
    }
}

/// The greatest common divisor `d` of `a` and `b`, and the inverse of `a / d` modulo `b / d` (extended Euclidean
/// algorithm). Requires `a < b`.
fn divisor_and_inverse(a: u64, b: u64) -> (u64, u64) {
    let mut rest = b;
    let mut next = a;
    // The factors can't overflow: their magnitude is at most `b`, which is below 2^53.
    let mut factor = 0i64;
    let mut next_factor = 1i64;
    while next != 0 {
        let quotient = rest / next;
        (rest, next) = (next, rest % next);
        (factor, next_factor) = (next_factor, factor - quotient as i64 * next_factor);
    }
    (rest, factor.rem_euclid((b / rest) as i64) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(first: u64, last: u64, step: u64) -> Progression {
        Progression::of(&IndexRange { first, last, step }).expect("it runs forwards")
    }

    fn numbers(row: &Progression) -> Vec<u64> {
        (row.first..=row.last).step_by(row.step as usize).collect()
    }

    #[test]
    fn what_two_rows_share_is_what_counting_says() {
        let rows: Vec<Progression> = (0..7)
            .flat_map(|first| {
                (1..9).flat_map(move |step| {
                    [0, 5, 23, 60].map(|length| row(first, first + length, step))
                })
            })
            .collect();
        for one in &rows {
            for other in &rows {
                let counted: Vec<u64> = numbers(one)
                    .into_iter()
                    .filter(|number| other.has(*number))
                    .collect();
                let common = one
                    .common(other)
                    .map(|row| numbers(&row))
                    .unwrap_or_default();
                assert_eq!(common, counted, "{one:?} and {other:?}");
            }
        }
    }

    #[test]
    fn the_highest_numbers_and_steps_are_no_different() {
        let odd = (1 << 52) - 1;
        let prime = 4_503_599_627_370_449;
        assert_eq!(
            row(0, MAX_INDEX, odd).common(&row(0, MAX_INDEX, prime)),
            Some(row(0, 0, 1))
        );
        assert_eq!(
            row(0, MAX_INDEX, MAX_INDEX).common(&row(0, u64::MAX, 2)),
            Some(row(0, 0, 1))
        );
        assert_eq!(
            row(1, MAX_INDEX, 2).common(&row(0, u64::MAX, 3)),
            Some(row(3, MAX_INDEX, 6))
        );
        assert_eq!(row(5, MAX_INDEX, u64::MAX), row(5, 5, 1));
    }
}
