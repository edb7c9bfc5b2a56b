//! The UTC calendar of budgets.

use proto::{Timestamp, v1::BudgetPeriod};

const DAY_MS: i64 = 86_400_000;
/// 1970-01-05 was a Monday.
const FIRST_MONDAY_MS: i64 = 4 * DAY_MS;
/// The mean length of a Gregorian month.
const MONTH_MS: i64 = 2_629_746_000;
/// A time in the year 9892. A wrong clock beyond it must not overflow the arithmetic.
const LATEST_MS: i64 = 250_000_000_000_000;

/// The end of the period that contains a time. Both are milliseconds since the Unix epoch.
pub(crate) fn period_end_ms(period: BudgetPeriod, wall_ms: i64) -> i64 {
    let wall_ms = wall_ms.clamp(0, LATEST_MS);
    let next = |origin_ms: i64, length_ms: i64| {
        wall_ms - (wall_ms - origin_ms).rem_euclid(length_ms) + length_ms
    };
    match period {
        BudgetPeriod::Day => next(0, DAY_MS),
        BudgetPeriod::Week => next(FIRST_MONDAY_MS, 7 * DAY_MS),
        BudgetPeriod::Month | BudgetPeriod::Unspecified => {
            let start = |month: i64| Timestamp::date(1970 + month / 12, (month % 12) as u8 + 1, 1);
            let starts = (wall_ms / MONTH_MS..)
                .map(|month| start(month).expect("each month has a first day"));
            starts
                .map(|start| start.seconds * 1_000)
                .find(|start_ms| *start_ms > wall_ms)
                .expect("months go on")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_at_the_next_midnight_monday_or_first_of_a_month() {
        let milliseconds = |text: &str| text.parse::<Timestamp>().expect("a time").seconds * 1_000;
        for (now, ends) in [
            (
                "2024-02-28T23:59:59Z",
                ["2024-02-29", "2024-03-04", "2024-03-01"],
            ),
            (
                "2024-04-01T00:00:00Z",
                ["2024-04-02", "2024-04-08", "2024-05-01"],
            ),
            (
                "2023-12-31T23:59:59Z",
                ["2024-01-01", "2024-01-01", "2024-01-01"],
            ),
            (
                "2100-02-28T12:00:00Z",
                ["2100-03-01", "2100-03-01", "2100-03-01"],
            ),
            (
                "1960-06-01T00:00:00Z",
                ["1970-01-02", "1970-01-05", "1970-02-01"],
            ),
        ] {
            let periods = [BudgetPeriod::Day, BudgetPeriod::Week, BudgetPeriod::Month];
            assert_eq!(
                periods.map(|period| period_end_ms(period, milliseconds(now))),
                ends.map(milliseconds),
                "{now}"
            );
        }
        assert!(period_end_ms(BudgetPeriod::Month, i64::MAX) > LATEST_MS);
    }
}
