//! Converts the durations of the API to milliseconds, and back.

use std::ops::RangeInclusive;

use proto::{internal::Refusal, limits, v1::RetryPolicy};

use crate::refusal::invalid;

/// An optional duration in milliseconds, rounded down. A refusal names `field`.
pub(crate) fn duration_ms(
    duration: Option<&prost_types::Duration>,
    field: &str,
) -> Result<Option<u64>, Refusal> {
    let Some(duration) = duration else {
        return Ok(None);
    };

    let negative = duration.seconds < 0 || duration.nanos < 0;
    // The limit is a thousand years, so that no sum of milliseconds overflows.
    if negative || duration.seconds as u64 > limits::TIME_LIMIT_MS / 1_000 {
        return Err(invalid(
            field,
            "a duration that is negative or above a thousand years",
            "give e.g. `1h30m`",
        ));
    }

    let milliseconds = duration.seconds as u64 * 1_000 + duration.nanos as u64 / 1_000_000;
    Ok(Some(milliseconds))
}

/// A time limit in milliseconds; 0 means no limit.
pub(super) fn time_limit(
    limit: Option<&prost_types::Duration>,
    field: &str,
) -> Result<u64, Refusal> {
    match duration_ms(limit, field)? {
        Some(0) => Err(invalid(
            field,
            "the time limit is zero",
            "leave it out for none, or give e.g. `90s`",
        )),
        limit => Ok(limit.unwrap_or_default()),
    }
}

/// Refuses a stall limit that workers couldn't measure.
pub(super) fn check_stall(limit: Option<&prost_types::Duration>) -> Result<(), Refusal> {
    let limit_ms = duration_ms(limit, "stall")?;
    if limit_ms.is_some_and(|limit_ms| limit_ms < proto::stall::MIN_LIMIT_MS) {
        let message = "the stall limit is shorter than a second";
        let hint = "leave it out for none, or give e.g. `30m`";
        return Err(invalid("stall", message, hint));
    }
    Ok(())
}

/// The shortest and the longest wait before a retry, with the defaults filled in.
pub(super) fn backoff_range_ms(retry: &RetryPolicy) -> Result<RangeInclusive<u64>, Refusal> {
    let min_ms = duration_ms(retry.min_backoff.as_ref(), "retry.min_backoff")?
        .unwrap_or(limits::MIN_BACKOFF_MS);
    let max_ms = duration_ms(retry.max_backoff.as_ref(), "retry.max_backoff")?
        .unwrap_or(limits::MAX_BACKOFF_MS.max(min_ms));

    if max_ms < min_ms {
        let message = "the longest back-off is below the shortest";
        return Err(invalid("retry.max_backoff", message, "swap the two"));
    }
    Ok(min_ms..=max_ms)
}

pub(super) fn span(milliseconds: u64) -> prost_types::Duration {
    let nanos = (milliseconds % 1_000) as i32 * 1_000_000;
    prost_types::Duration {
        seconds: (milliseconds / 1_000) as i64,
        nanos,
    }
}
