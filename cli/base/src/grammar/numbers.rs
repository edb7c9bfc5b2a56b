//! Whole numbers, lists of exit codes, and limits that `none` lifts.

use std::{str::FromStr, time::Duration};

use super::{Malformed, duration, resources, selector::JobRef};

/// Exit codes that one rule or one dependency names.
pub const MAX_EXIT_CODES: usize = proto::limits::EXIT_CODES;

/// A number of digits alone: no sign, no blank.
pub fn whole<T: FromStr>(text: &str) -> Option<T> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| text.parse().ok()).flatten()
}

/// A job and exit codes: the value of `--after-exit`, `41=3,4`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AfterExit {
    /// The job to wait for.
    pub job: JobRef,
    /// The accepted exit codes, 0 to 255; 0 is success.
    pub codes: Vec<u32>,
}

/// The value of `--after-exit`.
pub fn after_exit(text: &str) -> Result<AfterExit, Malformed> {
    let (job, codes) = text
        .split_once('=')
        .ok_or_else(|| Malformed::new("expected a job and exit codes, e.g. `41=3,4`"))?;
    let code = |word: &str| {
        whole(word).filter(|code| *code <= 255).ok_or_else(|| {
            Malformed::new(format!(
                "`{word}` is not an exit code; expected 0 to 255, in a list such as `41=3,4`"
            ))
        })
    };
    let codes = codes
        .split(',')
        .map(code)
        .collect::<Result<Vec<u32>, _>>()?;
    if codes.len() > MAX_EXIT_CODES {
        return Err(Malformed::new(format!(
            "more than {MAX_EXIT_CODES} exit codes"
        )));
    }
    Ok(AfterExit {
        job: job.parse()?,
        codes,
    })
}

fn lifts(text: &str) -> bool {
    text == "none" || text == "0"
}

/// An upper limit on a count; 0: no limit.
pub fn limit<T: FromStr + Default>(text: &str) -> Result<T, Malformed> {
    if lifts(text) {
        return Ok(T::default());
    }
    whole(text).ok_or_else(|| {
        Malformed::new("expected a whole number that is in range, e.g. `50`, or `none`")
    })
}

/// Cpus in thousandths; 0: no limit.
pub fn cpu_limit(text: &str) -> Result<u64, Malformed> {
    if lifts(text) {
        Ok(0)
    } else {
        resources::cpu_milli(text)
    }
}

/// Memory in MiB; 0: no limit.
pub fn memory_limit(text: &str) -> Result<u64, Malformed> {
    if lifts(text) {
        Ok(0)
    } else {
        resources::mib(text)
    }
}

/// A span of time; zero: no limit.
pub fn time_limit(text: &str) -> Result<Duration, Malformed> {
    if lifts(text) {
        Ok(Duration::ZERO)
    } else {
        duration::parse(text)
    }
}

/// A span of time that may be zero; `0` needs no unit.
pub fn span(text: &str) -> Result<Duration, Malformed> {
    if text == "0" {
        Ok(Duration::ZERO)
    } else {
        duration::or_zero(text)
    }
}

/// The hourly price of an instance type, in millionths: the value of `--price`, `m7i.4xlarge=0.81`.
pub fn price(text: &str) -> Result<(String, u64), Malformed> {
    let wrong = || {
        Malformed::new("expected an instance type and its hourly price, e.g. `m7i.4xlarge=0.81`")
    };
    let (of_type, price) = text
        .split_once('=')
        .filter(|(of_type, _)| !of_type.is_empty())
        .ok_or_else(wrong)?;
    let (units, rest) = price.split_once('.').unwrap_or((price, ""));
    let units: u64 = whole(units)
        .filter(|units| *units <= 1_000_000)
        .ok_or_else(wrong)?;
    if rest.len() > 6 {
        return Err(wrong());
    }
    let millionths: u64 = whole(&format!("{rest:0<6}")).ok_or_else(wrong)?;
    Ok((of_type.to_owned(), units * 1_000_000 + millionths))
}

/// A cost that is not negative.
pub fn amount(text: &str) -> Result<f64, Malformed> {
    let amount = text
        .parse()
        .ok()
        .filter(|amount| (0.0..=1e6).contains(amount));
    amount.ok_or_else(|| Malformed::new("not an amount; write e.g. `0.81`"))
}

/// A part of a whole below 1: `5%`.
pub fn percent(text: &str) -> Result<f64, Malformed> {
    let percent = text
        .strip_suffix('%')
        .and_then(|text| text.parse::<f64>().ok());
    let percent = percent.filter(|percent| (0.0..=99.0).contains(percent));
    percent
        .map(|percent| percent / 100.0)
        .ok_or_else(|| Malformed::new("expected 0% to 99%, e.g. `5%`"))
}

/// A number from 0.
pub fn count(text: &str) -> Result<u64, Malformed> {
    whole(text).ok_or_else(|| Malformed::new("expected a whole number that is in range, e.g. `50`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_of_a_job_are_a_list() {
        let codes = |codes: &[u32]| Some((JobRef::Id(41), codes.to_vec()));
        for (text, expected) in [
            ("41=3,4", codes(&[3, 4])),
            ("41=0", codes(&[0])),
            ("last=7", Some((JobRef::Last, vec![7]))),
            ("41", None),
            ("41=", None),
            ("41=256", None),
            ("41=-1", None),
            ("41=3,", None),
            ("fit=3", Some((JobRef::Name("fit"), vec![3]))),
            ("=3", None),
            ("", None),
        ] {
            assert_eq!(
                after_exit(text).ok().map(|after| (after.job, after.codes)),
                expected,
                "{text:?}"
            );
        }
        assert!(after_exit(&format!("41={}", vec!["1"; 65].join(","))).is_err());
    }

    #[test]
    fn a_price_is_exact() {
        let is = |micros: u64| Ok(("m7i.large".to_owned(), micros));
        assert_eq!(price("m7i.large=0.1008"), is(100_800));
        assert_eq!(
            (price("m7i.large=12"), price("m7i.large=3.000001")),
            (is(12_000_000), is(3_000_001))
        );
        for wrong in [
            "m7i.large",
            "=1",
            "a=",
            "a=-1",
            "a=1,5",
            "a=.5",
            "a=0.1234567",
            "a=1000001",
            "a=1.+5",
        ] {
            assert!(price(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn amounts_and_shares_are_bounded() {
        assert_eq!(
            (amount("0.81"), amount("0"), percent("5%")),
            (Ok(0.81), Ok(0.0), Ok(0.05))
        );
        for wrong in ["-1", "NaN", "inf", "", "1,5"] {
            assert!(amount(wrong).is_err(), "{wrong}");
            assert!(percent(&format!("{wrong}%")).is_err(), "{wrong}");
        }
        assert!(percent("5").is_err());
        assert!(percent("100%").is_err());
    }

    #[test]
    fn none_and_zero_lift_a_limit() {
        for text in ["none", "0"] {
            assert_eq!(limit::<u32>(text), Ok(0));
            assert_eq!((cpu_limit(text), memory_limit(text)), (Ok(0), Ok(0)));
        }
        assert_eq!(limit::<u32>("50"), Ok(50));
        assert_eq!((cpu_limit("0.5"), memory_limit("8G")), (Ok(500), Ok(8192)));
        for text in ["", "None", "-1", "+1", "1.5", "4294967296", "many"] {
            assert!(limit::<u32>(text).is_err(), "{text:?}");
        }
        assert_eq!((count("0"), count("1000000")), (Ok(0), Ok(1_000_000)));
        assert!(count("none").is_err());
        assert!(count("-1").is_err());
        assert!(memory_limit("8").is_err());
        assert!(cpu_limit("-1").is_err());
    }
}
