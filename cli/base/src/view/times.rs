//! Times: RFC 3339 in UTC for programs, ages and local time for people.

use std::time::{Duration, SystemTime};

use jiff::{Timestamp, tz::TimeZone};

use crate::grammar::duration;

/// A moment, null when the API has none.
pub type Moment = Option<Timestamp>;

/// Converts a timestamp of the API; `None` if it is missing or out of range.
pub fn moment(time: Option<prost_types::Timestamp>) -> Moment {
    time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok())
}

/// The time since a moment, e.g. `3m12s`.
pub fn age(moment: Moment) -> String {
    moment.map_or("-".to_owned(), |moment| {
        duration::short(between(moment, Timestamp::now()))
    })
}

/// The time until a moment, e.g. `3m12s`; `0s` if it is past.
pub fn from_now(moment: Moment) -> String {
    moment.map_or("-".to_owned(), |moment| {
        duration::short(between(Timestamp::now(), moment))
    })
}

/// Local time with its offset.
pub fn local(moment: Moment) -> String {
    let zoned = moment.map(|moment| {
        moment
            .to_zoned_datetime(TimeZone::system())
            .strftime("%Y-%m-%d %H:%M:%S%:z")
            .to_string()
    });
    zoned.unwrap_or_else(|| "-".to_owned())
}

/// The day, in UTC.
pub fn date(time: SystemTime) -> String {
    Timestamp::try_from(time).map_or("-".to_owned(), |time| time.strftime("%Y-%m-%d").to_string())
}

/// A certificate that expires within this time gets a warning.
pub const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 86_400);

/// A warning if a certificate with this end has expired or expires soon.
pub fn certificate_remark(end: Moment) -> Option<String> {
    let end = end?;
    match between(Timestamp::now(), end) {
        Duration::ZERO => Some("its certificate has expired".to_owned()),
        left if left < EXPIRY_WARNING => Some(format!(
            "its certificate expires in {}",
            duration::short(left)
        )),
        _ => None,
    }
}

/// A span of the API in seconds; none when there is none.
pub fn seconds(span: Option<&prost_types::Duration>) -> Option<f64> {
    span.map(|span| span.seconds as f64 + f64::from(span.nanos) / 1e9)
}

/// The time from one moment to a later one; zero when it isn't later.
pub fn between(from: Timestamp, to: Timestamp) -> Duration {
    Duration::try_from(to.duration_since(from)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_utc_and_tables_have_ages() {
        let time = moment(Some(prost_types::Timestamp {
            seconds: 1_795_000_000,
            nanos: 250_000_000,
        }));
        assert_eq!(
            serde_json::to_string(&time).unwrap(),
            "\"2026-11-18T11:06:40.25Z\""
        );
        assert_eq!(serde_json::to_string(&moment(None)).unwrap(), "null");
        assert_eq!((age(None), local(None)), ("-".to_owned(), "-".to_owned()));
    }

    #[test]
    fn a_certificate_is_spoken_of_for_two_weeks() {
        let ends = |seconds: i64| {
            certificate_remark(Timestamp::new(Timestamp::now().as_second() + seconds, 0).ok())
        };
        assert_eq!(ends(15 * 86_400), None);
        assert!(ends(5 * 86_400 + 60).unwrap().ends_with("expires in 5d0h"));
        assert!(ends(-1).unwrap().contains("expired"));
        assert_eq!(certificate_remark(None), None);
    }
}
