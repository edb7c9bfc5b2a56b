//! The differences between Debian's cron and the calendar's parser.
//!
//! A stored expression must mean the same in every release. So the parser stays as it is, and a new expression is translated
//! into a form that the parser reads as cron would.

use std::collections::BTreeSet;

struct Field {
    first: u8,
    last: u8,
    names: &'static str,
    /// The unit of its values, and the period in which a step starts again.
    units: (&'static str, &'static str),
}

const FIELDS: [Field; 5] = [
    Field {
        first: 0,
        last: 59,
        names: "",
        units: ("minute", "hour"),
    },
    Field {
        first: 0,
        last: 23,
        names: "",
        units: ("hour", "day"),
    },
    Field {
        first: 1,
        last: 31,
        names: "",
        units: ("day", "month"),
    },
    Field {
        first: 1,
        last: 12,
        names: "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC",
        units: ("month", "year"),
    },
    Field {
        first: 0,
        last: 7,
        names: "SUN MON TUE WED THU FRI SAT",
        units: ("day", "week"),
    },
];

/// The form in which a new expression is stored. Invalid parts are left for the parser to refuse.
pub(crate) fn translate(cron: &str, tz: &str) -> String {
    let given: Vec<&str> = cron.split_whitespace().collect();
    let [minute, hour, day, _, weekday] = given[..] else {
        return cron.to_owned();
    };
    let mut fields: Vec<String> = FIELDS
        .iter()
        .zip(&given)
        .map(|(field, text)| field.close_ranges(text))
        .collect();
    // When clocks change, cron keeps the times of day unless a field begins with `*`. The parser keeps only those of lists.
    if tz != "UTC" && !minute.starts_with('*') && !hour.starts_with('*') {
        for (field, text) in FIELDS[..2]
            .iter()
            .zip(&mut fields)
            .filter(|(_, text)| text.contains(['*', '/']))
        {
            if let Some(list) = field.list(text) {
                *text = list;
            }
        }
    }
    if lacks_plus(day, weekday) {
        fields[4].insert(0, '+');
    }
    fields.join(" ")
}

/// Cron requires both day fields if one begins with `*`. The parser does so only for a plain `*`, or with a `+`.
fn lacks_plus(day: &str, weekday: &str) -> bool {
    let is_plain = |text: &str| matches!(text.split(',').next(), Some("*" | "?"));
    (day.starts_with('*') || weekday.starts_with('*'))
        && !(is_plain(day) || is_plain(weekday) || weekday.starts_with('+'))
}

/// Sentences about the parts of a stored expression that are unlikely to fire as their author expects.
pub(crate) fn warnings(cron: &str) -> Vec<String> {
    let fields: Vec<&str> = cron.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = fields[..] else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    if lacks_plus(day, weekday) {
        warnings.push(format!(
            "it was set by an earlier release and fires if either day field matches, whereas cron requires both; for cron's \
             meaning, set it to '{minute} {hour} {day} {month} +{weekday}'"
        ));
    }
    for (field, text) in FIELDS.iter().zip(fields).skip(2) {
        let step = |part: &str| part.split_once('/')?.1.parse::<u32>().ok();
        if let Some(part) = text
            .split(',')
            .find(|part| step(part) > Some(field.last.into()))
        {
            let (unit, period) = field.units;
            warnings.push(format!(
                "`{part}` matches one {unit} of every {period}, because a step starts again in each {period}"
            ));
        }
    }
    warnings
}

/// Explains a range such as `FRI-MON`, if the expression has one.
pub(super) fn backward_range(cron: &str) -> Option<String> {
    let fields = FIELDS.iter().zip(cron.split_whitespace());
    fields
        .flat_map(|(field, text)| text.split([',', '/', '+']).map(move |part| (field, part)))
        .find_map(|(field, part)| {
            let (from, to) = part.split_once('-')?;
            // The parser reads `SUN` at the end of a range as 7.
            if field.value(from)? <= field.value(to)? || to.eq_ignore_ascii_case("SUN") {
                return None;
            }
            let parts = match (field.names.split_once(' '), field.names.rsplit_once(' ')) {
                (Some((first, _)), Some((_, last))) if from.parse::<u8>().is_err() => {
                    format!("{from}-{last},{first}-{to}")
                }
                _ => format!("{from}-{},{}-{to}", field.last, field.first),
            };
            Some(format!(
                "the range `{part}` runs backwards; write it in two parts, `{parts}`"
            ))
        })
}

impl Field {
    fn value(&self, text: &str) -> Option<u8> {
        let mut names = self.names.split_whitespace().zip(self.first..);
        let named =
            names.find_map(|(name, value)| name.eq_ignore_ascii_case(text).then_some(value));
        named
            .or_else(|| text.parse().ok())
            .filter(|value| (self.first..=self.last).contains(value))
    }

    /// Turns `1/6` into `1-23/6`.
    fn close_ranges(&self, text: &str) -> String {
        let close = |part: &str| match part.split_once('/') {
            Some((from, step)) if self.value(from.trim_start_matches('+')).is_some() => {
                format!("{from}-{}/{step}", self.last)
            }
            _ => part.to_owned(),
        };
        text.split(',').map(close).collect::<Vec<_>>().join(",")
    }

    /// Turns `1-23/6` into `1,7,13,19`.
    fn list(&self, text: &str) -> Option<String> {
        let mut values = BTreeSet::new();
        for part in text.split(',') {
            let (range, step) = part.split_once('/').unwrap_or((part, "1"));
            let (from, to) = match range.split_once('-').unwrap_or((range, range)) {
                _ if range == "*" => (self.first, self.last),
                (from, to) => (self.value(from)?, self.value(to)?),
            };
            let step = step
                .parse::<u8>()
                .ok()
                .filter(|step| from <= to && (1..=self.last + 1).contains(step))?;
            values.extend((from..=to).step_by(step.into()));
        }
        Some(
            values
                .iter()
                .map(u8::to_string)
                .collect::<Vec<_>>()
                .join(","),
        )
    }
}
