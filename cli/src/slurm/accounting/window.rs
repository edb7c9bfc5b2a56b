//! The time window of `sacct`, and the states that a job must have had in it (`sacct(1)`, "Default time window").

use cli_base::{failure::Failure, grammar::slurm, view::times::Moment};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use submission::sbatch::getopt::ParsedArgs;

use super::super::{
    listing::Line,
    state::{self, States},
};

/// The period that `sacct` reports on.
#[derive(Debug, Clone)]
pub struct Window {
    /// The start of the period.
    pub start: Timestamp,
    /// `None`: now, on the coordinator's clock, which may be ahead of the caller's.
    end: Moment,
    states: Option<States>,
}

impl Window {
    /// Takes `--starttime`, `--endtime` and `--state`.
    pub fn take(given: &mut ParsedArgs, names_jobs: bool) -> Result<Self, Failure> {
        let now = ZonedDateTime::now();
        let mut time = |option| {
            given
                .take(option)
                .map(|text| parse_time(&text, &now))
                .transpose()
        };
        let start = time("starttime")?;
        let end = time("endtime")?;
        let states = given
            .take("state")
            .map(|text| States::parse(&text))
            .transpose()?;

        let default_start = match states {
            _ if names_jobs => Timestamp::UNIX_EPOCH,
            Some(_) => now.timestamp(),
            None => midnight(&now).timestamp(),
        };
        let default_end = start.filter(|_| states.is_some());

        Ok(Self {
            start: start.unwrap_or(default_start),
            end: end.or(default_end),
            states,
        })
    }

    /// Whether the job existed in the period, and had one of the states then.
    pub fn admits(&self, line: &Line) -> bool {
        let Some(states) = &self.states else {
            return self.overlaps(line.submit_time(), line.end_time());
        };

        let was_pending = self.overlaps(line.submit_time(), line.start_time().or(line.end_time()));
        let was_running = self.overlaps(line.start_time(), line.end_time());
        let has_ended = self.overlaps(line.end_time(), line.end_time());

        (was_pending && states.contain(state::PENDING))
            || (was_running && states.contain(state::RUNNING))
            || (has_ended && states.contain(line.state()))
    }

    /// Whether an interval, which may not have begun or ended yet, reaches into the period.
    fn overlaps(&self, from: Moment, until: Moment) -> bool {
        // The end is given in whole seconds, and includes its last one.
        let is_in_time = |from: Timestamp| {
            self.end
                .is_none_or(|end| from.as_second() <= end.as_second())
        };
        from.is_some_and(is_in_time) && until.is_none_or(|until| until >= self.start)
    }
}

/// `now-2days`, or a time as `--begin` takes it. Unlike there, a missing date means today, and a missing year this one.
fn parse_time(text: &str, now: &ZonedDateTime) -> Result<Timestamp, Failure> {
    let lower = text.to_ascii_lowercase();
    let time = match lower.strip_prefix("now") {
        Some(offset) => {
            parse_offset(offset).and_then(|offset| now.timestamp().checked_add(offset).ok())
        }
        None => parse_date(&lower, now),
    };

    time.ok_or_else(|| {
        Failure::usage("", format!("Invalid time specification: {text}"))
            .hint("e.g. 2026-12-22T10:00, today, now-2days")
    })
}

fn parse_date(text: &str, now: &ZonedDateTime) -> Moment {
    let absolute = |text: &str| slurm::begin(text).ok().flatten();

    // `--begin` has the forms with a day; each of the others is completed to one of those.
    let today = now.date();
    let (day, clock) = text.split_at(text.find(['-', 't', ' ']).unwrap_or(text.len()));
    let lacks_year = day.len() == 5 && day.contains(['/', '.']);

    match text {
        "today" => Some(midnight(now).timestamp()),
        _ if lacks_year => absolute(&format!("{day}/{:02}{clock}", today.year() % 100)),
        _ => absolute(&format!("{today}t{text}"))
            .or_else(|| absolute(text))
            .or_else(|| parse_iso(text, now)),
    }
}

/// Python writes times with a fraction of a second or an offset.
fn parse_iso(text: &str, now: &ZonedDateTime) -> Moment {
    let civil: jiff::civil::DateTime = text.parse().ok()?;
    let zoned = civil.to_zoned_datetime(now.time_zone().clone()).ok()?;
    Some(zoned.timestamp())
}

fn midnight(now: &ZonedDateTime) -> ZonedDateTime {
    now.start_of_day().unwrap_or_else(|_| now.clone())
}

/// Nothing, `-2days`, `+30minutes`, `-90`: seconds without a unit.
fn parse_offset(text: &str) -> Option<SignedDuration> {
    if text.is_empty() {
        return Some(SignedDuration::ZERO);
    }

    let (count, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let count: i32 = count
        .parse()
        .ok()
        .filter(|_| count.starts_with(['-', '+']))?;
    let unit_seconds = match unit.trim_end_matches('s') {
        "" | "second" => 1,
        "minute" => 60,
        "hour" => 3600,
        "day" => 86_400,
        "week" => 604_800,
        _ => return None,
    };
    Some(SignedDuration::from_secs(i64::from(count) * unit_seconds))
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn times_are_read_as_there() {
        let now = jiff::civil::date(2026, 12, 22).at(10, 30, 0, 0);
        let now = now.to_zoned_datetime(TimeZone::system()).unwrap();

        for (text, expected) in [
            ("now", Some("2026-12-22T10:30:00")),
            ("now-2days", Some("2026-12-20T10:30:00")),
            ("now-90", Some("2026-12-22T10:28:30")),
            ("now+1hour", Some("2026-12-22T11:30:00")),
            ("today", Some("2026-12-22T00:00:00")),
            ("midnight", Some("2026-12-22T00:00:00")),
            ("2026-12-20T18:00", Some("2026-12-20T18:00:00")),
            ("2026-12-20T18:00:00.5", Some("2026-12-20T18:00:00.5")),
            ("2026-12-20", Some("2026-12-20T00:00:00")),
            ("9:15", Some("2026-12-22T09:15:00")),
            ("01/05", Some("2026-01-05T00:00:00")),
            ("01/05/20-10:00", Some("2020-01-05T10:00:00")),
            ("yesterdayish", None),
            ("now5", None),
        ] {
            let local = |time: Timestamp| {
                time.to_zoned_datetime(TimeZone::system())
                    .datetime()
                    .to_string()
            };
            assert_eq!(
                parse_time(text, &now).ok().map(local).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
