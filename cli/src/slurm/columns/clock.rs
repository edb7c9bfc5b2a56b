//! Points in time, as `SLURM_TIME_FORMAT` asks for them.

use cli_base::terminal::tell;
use jiff::{Timestamp, ZonedDateTime, fmt::strtime};

const STANDARD: &str = "%Y-%m-%dT%H:%M:%S";

/// The caller's time zone and format.
#[derive(Debug, Clone)]
pub struct Clock {
    /// A format of `strftime`; `None`: one that depends on the distance from today.
    format: Option<String>,
    now: ZonedDateTime,
}

impl Clock {
    /// Reads the environment. Like Slurm, `program` reports a format that it can't use, and goes on.
    pub fn of_caller(program: &str) -> Self {
        let setting = std::env::var("SLURM_TIME_FORMAT").unwrap_or_default();
        let format = match setting.as_str() {
            "" | "standard" => Some(STANDARD),
            "relative" => None,
            own if own.contains('%') => Some(own),
            other => {
                tell!("{program}: error: invalid SLURM_TIME_FORMAT = '{other}'");
                Some(STANDARD)
            }
        };

        Self {
            format: format.map(str::to_owned),
            now: ZonedDateTime::now(),
        }
    }

    /// A time in the caller's zone.
    pub fn write(&self, time: Timestamp) -> String {
        let local = time.to_zoned_datetime(self.now.time_zone().clone());
        let format = self
            .format
            .as_deref()
            .unwrap_or_else(|| self.relative_format(&local));

        // `strftime` copies what it doesn't know.
        strtime::format(format, &local).unwrap_or_else(|_| format.to_owned())
    }

    fn relative_format(&self, time: &ZonedDateTime) -> &'static str {
        let days_ahead = (time.date() - self.now.date()).get_days();
        match days_ahead {
            0 => "%H:%M:%S",
            -1 => "Ystday %H:%M",
            1 => "Tomorr %H:%M",
            2..=6 => "%a %H:%M",
            -365..=365 => "%-d %b %H:%M",
            _ => "%-d %b %Y",
        }
    }
}

/// The line with which `--long` begins.
pub fn date_line() -> String {
    ZonedDateTime::now()
        .strftime("%a %b %d %H:%M:%S %Y")
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_times_get_coarser_with_their_distance() {
        let clock = Clock {
            format: None,
            now: "2026-12-22T10:30:00+00:00[UTC]".parse().unwrap(),
        };

        for (time, expected) in [
            ("2026-12-22T00:00:01Z", "00:00:01"),
            ("2026-12-21T23:59:00Z", "Ystday 23:59"),
            ("2026-12-23T08:00:00Z", "Tomorr 08:00"),
            ("2026-12-25T08:00:00Z", "Fri 08:00"),
            ("2026-04-05T08:00:00Z", "5 Apr 08:00"),
            ("2035-01-02T03:04:05Z", "2 Jan 2035"),
        ] {
            assert_eq!(clock.write(time.parse().unwrap()), expected);
        }
    }
}
