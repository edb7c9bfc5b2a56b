//! Counts of test results.

use std::{
    fmt,
    iter::Sum,
    ops::{Add, AddAssign},
};

/// The counts of a step's results.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct Tally {
    /// Tests and checks that held.
    pub passed: u64,
    /// Tests and checks that failed.
    pub failed: u64,
    /// Tests and checks that this machine can't run.
    pub skipped: u64,
}

impl Tally {
    /// Nothing was checked.
    pub const EMPTY: Self = Self {
        passed: 0,
        failed: 0,
        skipped: 0,
    };
    /// One check that held.
    pub const PASSED: Self = Self {
        passed: 1,
        ..Self::EMPTY
    };
    /// One check that failed.
    pub const FAILED: Self = Self {
        failed: 1,
        ..Self::EMPTY
    };
    /// One check that can't run.
    pub const SKIPPED: Self = Self {
        skipped: 1,
        ..Self::EMPTY
    };
}

impl Add for Tally {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            passed: self.passed + more.passed,
            failed: self.failed + more.failed,
            skipped: self.skipped + more.skipped,
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, more: Self) {
        *self = *self + more;
    }
}

impl Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::EMPTY, Add::add)
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)?;
        if self.skipped > 0 {
            write!(f, ", {} skipped", self.skipped)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_counts_skipped_checks_only_if_there_are_any() {
        assert_eq!(Tally::PASSED.to_string(), "1 passed, 0 failed");
        assert_eq!(
            (Tally::PASSED + Tally::SKIPPED).to_string(),
            "1 passed, 0 failed, 1 skipped"
        );
    }
}
