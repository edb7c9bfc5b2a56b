//! The value of `--begin`, in the submitter's time zone.

use jiff::{
    SignedDuration, Timestamp, ZonedDateTime,
    civil::{Date, DateTime, Time},
};

use crate::grammar::{Malformed, moment, numbers};

/// The hours that have a name in Slurm.
const HOURS: [(&str, i8); 5] = [
    ("midnight", 0),
    ("elevenses", 11),
    ("noon", 12),
    ("fika", 15),
    ("teatime", 16),
];
/// The units of `now+COUNT`, in seconds.
const UNITS: [(&str, i64); 6] = [
    ("", 1),
    ("second", 1),
    ("minute", 60),
    ("hour", 3600),
    ("day", 86_400),
    ("week", 604_800),
];

/// `now+1hour`, `16:00`, `4:30PM`, `teatime`, `tomorrow`, `2027-01-05[T10:00]`, `01/05[/27][-10:00]` or `0105[27]`.
/// `None`: now.
pub fn begin(text: &str) -> Result<Option<Timestamp>, Malformed> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(None);
    }
    relative_to(&text.to_ascii_lowercase(), &ZonedDateTime::now())
        .map(Some)
        .ok_or_else(|| {
            Malformed::new(format!(
                "`{text}` is not a time; write e.g. `now+1hour`, `16:00` or `2027-01-05T10:00`"
            ))
        })
}

fn relative_to(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Some(delay) = text.strip_prefix("now+") {
        let (count, unit) = delay.split_at(delay.bytes().take_while(u8::is_ascii_digit).count());
        let (_, seconds) = UNITS
            .into_iter()
            .find(|(name, _)| unit.strip_suffix('s').unwrap_or(unit) == *name)?;
        let delay = SignedDuration::from_secs(numbers::whole::<i64>(count)?.checked_mul(seconds)?);
        return now.timestamp().checked_add(delay).ok();
    }
    if let Some(time) = clock(text) {
        return moment::next(time, now);
    }
    // A date may contain the letters that separate it from a time, so each of them is tried.
    let joined = text
        .match_indices(['t', '-', ' '])
        .find_map(|(at, _)| Some(date(&text[..at], now)?.to_datetime(clock(&text[at + 1..])?)));
    joined
        .or_else(|| date(text, now).map(DateTime::from))?
        .to_zoned_datetime(now.time_zone().clone())
        .ok()
        .map(|time| time.timestamp())
}

/// `HH:MM[:SS][am|pm]`, or the name of an hour.
fn clock(text: &str) -> Option<Time> {
    if let Some((_, hour)) = HOURS.into_iter().find(|(name, _)| *name == text) {
        return Time::new(hour, 0, 0, 0).ok();
    }
    let half = [("am", 0), ("pm", 12)]
        .into_iter()
        .find_map(|(mark, hours)| Some((text.strip_suffix(mark)?, hours)));
    let digits = half.map_or(text, |(digits, _)| digits.trim_end());
    let (hour, minute, second) = match digits
        .split(':')
        .map(numbers::whole)
        .collect::<Option<Vec<i8>>>()?[..]
    {
        [hour, minute] => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let hour = half
        .filter(|_| hour <= 12)
        .map_or(hour, |(_, hours)| hour % 12 + hours);
    Time::new(hour, minute, second, 0).ok()
}

/// A date; without a year, the next one with this month and day.
fn date(text: &str, now: &ZonedDateTime) -> Option<Date> {
    let today = now.date();
    let parts: Vec<&str> = match text {
        "today" => return Some(today),
        "tomorrow" => return today.tomorrow().ok(),
        _ if text.len() == 10 && text.contains('-') => return text.parse().ok(),
        _ if text.contains(['/', '.']) => text.split(['/', '.']).collect(),
        _ => (0..text.len())
            .step_by(2)
            .map(|at| text.get(at..at + 2))
            .collect::<Option<_>>()?,
    };
    match parts
        .into_iter()
        .map(numbers::whole)
        .collect::<Option<Vec<i8>>>()?[..]
    {
        [month, day, year] => Date::new(2000 + i16::from(year), month, day).ok(),
        [month, day] => Date::new(
            today.year() + i16::from((month, day) < (today.month(), today.day())),
            month,
            day,
        )
        .ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of Slurm 22.05, except for `today`, which is tomorrow there.
    #[test]
    fn start_times_are_read_as_in_slurm() {
        let now: ZonedDateTime = "2026-12-27T00:30:16+00:00[UTC]".parse().unwrap();
        for (text, expected) in [
            ("now+1hour", Some("2026-12-27T01:30:16Z")),
            ("now+60", Some("2026-12-27T00:31:16Z")),
            ("now+2days", Some("2026-12-29T00:30:16Z")),
            ("teatime", Some("2026-12-27T16:00:00Z")),
            ("midnight", Some("2026-12-28T00:00:00Z")),
            ("4:30pm", Some("2026-12-27T16:30:00Z")),
            ("00:15", Some("2026-12-28T00:15:00Z")),
            ("today", Some("2026-12-27T00:00:00Z")),
            ("tomorrow", Some("2026-12-28T00:00:00Z")),
            ("2027-01-20t12:34:00", Some("2027-01-20T12:34:00Z")),
            ("2020-01-01", Some("2020-01-01T00:00:00Z")),
            ("01/05/27", Some("2027-01-05T00:00:00Z")),
            ("0105", Some("2027-01-05T00:00:00Z")),
            ("01/05-10:00", Some("2027-01-05T10:00:00Z")),
            ("now+5min", None),
            ("now+999999999999999weeks", None),
            ("25:00", None),
            ("13/01", None),
            ("bad", None),
            ("", None),
        ] {
            assert_eq!(
                relative_to(text, &now)
                    .map(|time| time.to_string())
                    .as_deref(),
                expected,
                "{text:?}"
            );
        }
    }
}
