//! Points in time: `2027-01-04T06:00Z`, `2027-01-04 06:00`, `06:00`, `+2h`.

use jiff::{Timestamp, ZonedDateTime, civil};

use super::{Malformed, duration};

/// Parses a point in time. One without an offset is in this machine's time zone.
pub fn parse(text: &str) -> Result<Timestamp, Malformed> {
    relative_to(text, &ZonedDateTime::now())
}

pub(super) fn relative_to(text: &str, now: &ZonedDateTime) -> Result<Timestamp, Malformed> {
    let text = &*with_two_digit_hour(text);
    let local = |time: civil::DateTime| {
        time.to_zoned_datetime(now.time_zone().clone())
            .ok()
            .map(|time| time.timestamp())
    };
    let found = if text == "now" {
        Some(now.timestamp())
    } else if let Some(delay) = text.strip_prefix('+') {
        now.timestamp().checked_add(duration::or_zero(delay)?).ok()
    } else if text.ends_with(']') {
        text.parse::<ZonedDateTime>()
            .ok()
            .map(|time| time.timestamp())
    } else if text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b':')
    {
        // Digits alone could be an hour, a year or a number of seconds.
        text.parse()
            .ok()
            .filter(|_| text.contains(':'))
            .and_then(|time| next(time, now))
    } else {
        text.parse()
            .ok()
            .or_else(|| text.parse().ok().and_then(local))
    };
    found.ok_or_else(|| {
        Malformed::new("not a point in time; write e.g. `2027-01-04T06:00Z`, `2027-01-04 06:00`, `06:00` or `+2h`")
    })
}

/// Turns `6:00` into `06:00`, also after a date.
pub fn with_two_digit_hour(text: &str) -> String {
    let (head, _) = text.split_once(':').unwrap_or_default();
    match head.strip_suffix(|last: char| last.is_ascii_digit()) {
        Some(date) if date.is_empty() || date.ends_with([' ', 'T', 't']) => {
            format!("{date}0{}", &text[date.len()..])
        }
        _ => text.to_owned(),
    }
}

/// The next time that the clock shows `time`: today, or else tomorrow.
pub fn next(time: civil::Time, now: &ZonedDateTime) -> Option<Timestamp> {
    let day = if time < now.time() {
        now.date().tomorrow().ok()?
    } else {
        now.date()
    };
    day.to_datetime(time)
        .to_zoned_datetime(now.time_zone().clone())
        .ok()
        .map(|time| time.timestamp())
}

/// Converts a point in time to the API's type, whose nanoseconds are never negative.
pub fn proto_time(time: Timestamp) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: time.as_second(),
        nanos: time.subsec_nanosecond(),
    }
    .normalized()
}
