//! The start time of a job (`submit --at`).

use proto::{Timestamp, internal::Refusal, limits};

use crate::refusal::invalid;

/// The last second of the year 9999.
const LAST_SECOND: i64 = 253_402_300_799;

/// A time of the API in milliseconds since the Unix epoch, rounded up.
pub(crate) fn time_ms(time: &Timestamp, field: &str) -> Result<i64, Refusal> {
    if !(0..=LAST_SECOND).contains(&time.seconds) || !(0..1_000_000_000).contains(&time.nanos) {
        return Err(invalid(
            field,
            "the time is not between the years 1970 and 9999",
            "give e.g. `2027-01-04T06:00Z`",
        ));
    }
    Ok(time.seconds * 1_000 + (i64::from(time.nanos) + 999_999) / 1_000_000)
}

/// A job's start time, unless it is too far ahead. The job waits for the leader's word even if the time has passed.
pub(crate) fn not_before_ms(time: Option<Timestamp>, wall_ms: i64) -> Result<Option<i64>, Refusal> {
    let Some(time) = time else { return Ok(None) };
    let time_ms = time_ms(&time, "not_before")?;
    if time_ms.saturating_sub(wall_ms) > limits::LONGEST_DELAY_MS as i64 {
        return Err(invalid(
            "not_before",
            format!("the start time {time} is over 10 years ahead"),
            "check the year",
        ));
    }
    Ok(Some(time_ms))
}

/// A time, rounded down to seconds.
pub(crate) fn timestamp(time_ms: i64) -> Timestamp {
    Timestamp {
        seconds: time_ms.div_euclid(1_000),
        nanos: 0,
    }
}
