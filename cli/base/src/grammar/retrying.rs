//! Retry rules, backoff and memory growth: `exit_code=75,76`, `30s..10m`, `1.5..32G`.

use std::time::Duration;

use proto::v1::{Cause, RetryRule};

use super::{Malformed, duration, numbers, resources};

/// Causes that a rule may name, and their words.
const CAUSES: [(&str, Cause); 5] = [
    ("exit_code", Cause::ExitCode),
    ("signal", Cause::Signal),
    ("out_of_memory", Cause::OutOfMemory),
    ("time_limit", Cause::TimeLimit),
    ("stalled", Cause::Stalled),
];
/// A retry is put off by one day at most.
const MAX_BACKOFF: Duration = Duration::from_millis(proto::limits::BACKOFF_MS);

/// Ends that are tried again: the value of one `--retry-on`.
#[derive(Debug, Clone, PartialEq)]
pub struct RetryOn(pub Vec<RetryRule>);

/// The delay before a retry, which doubles from `min` to `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The delay after the first failure.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

/// The growth of the memory request after an attempt ran out of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryGrowth {
    /// The factor in thousandths: 1500 is half as much again.
    pub factor_milli: u32,
    /// The upper bound of the memory; 0: no bound.
    pub max_mib: u64,
}

/// The rules that equal the default for a job without a stall limit.
pub fn default_rules() -> Vec<RetryRule> {
    CAUSES
        .into_iter()
        .filter(|(_, cause)| *cause != Cause::Stalled)
        .map(|(_, cause)| RetryRule {
            cause: cause.into(),
            ..RetryRule::default()
        })
        .collect()
}

/// A comma list of causes. Behind `exit_code=`, numbers are its codes: `exit_code=75,76,signal` are two rules.
pub fn retry_on(text: &str) -> Result<RetryOn, Malformed> {
    let mut rules: Vec<RetryRule> = Vec::new();
    for word in text.split(',') {
        if let Some(code) = numbers::whole::<u32>(word) {
            let last = rules.last_mut().filter(|rule| !rule.exit_codes.is_empty());
            let rule = last.ok_or_else(|| {
                Malformed::new(format!(
                    "`{word}` must follow `exit_code=`; write e.g. `exit_code=75,76`"
                ))
            })?;
            rule.exit_codes.push(exit_code(code)?);
            continue;
        }
        let (name, code) = word
            .split_once('=')
            .map_or((word, None), |(name, code)| (name, Some(code)));
        let found = CAUSES.iter().find(|(known, _)| *known == name);
        let (_, cause) = found.ok_or_else(|| {
            Malformed::new(format!(
                "`{name}` can't be retried by a rule; write exit_code, exit_code=75,76, signal, out_of_memory, \
                 time_limit or stalled (what the grid itself lost is tried again anyway)"
            ))
        })?;
        let mut rule = RetryRule {
            cause: (*cause).into(),
            ..RetryRule::default()
        };
        match code {
            None => {}
            Some(_) if *cause != Cause::ExitCode => {
                return Err(Malformed::new(format!(
                    "`{name}` takes no values; only `exit_code` does"
                )));
            }
            Some(code) => {
                let code = numbers::whole(code)
                    .ok_or_else(|| Malformed::new(format!("`{code}` is not an exit code")))?;
                rule.exit_codes.push(exit_code(code)?);
            }
        }
        rules.push(rule);
    }
    if rules
        .iter()
        .any(|rule| rule.exit_codes.len() > numbers::MAX_EXIT_CODES)
    {
        return Err(Malformed::new(format!(
            "more than {} exit codes",
            numbers::MAX_EXIT_CODES
        )));
    }
    Ok(RetryOn(rules))
}

fn exit_code(code: u32) -> Result<u32, Malformed> {
    match code {
        1..=255 => Ok(code),
        0 => Err(Malformed::new(
            "0 means success and is never retried; exit codes are 1 to 255",
        )),
        _ => Err(Malformed::new(format!(
            "{code} is not an exit code; expected 1 to 255"
        ))),
    }
}

/// `30s..10m`, or one time for both.
pub fn backoff(text: &str) -> Result<Backoff, Malformed> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    let min = duration::parse(min)?;
    let max = duration::parse(max)?;
    if min > max {
        return Err(Malformed::new(
            "the shorter time must come first, e.g. `30s..10m`",
        ));
    }
    if max > MAX_BACKOFF {
        return Err(Malformed::new("longer than one day"));
    }
    Ok(Backoff { min, max })
}

/// `1.5..32G`, or the factor alone.
pub fn growth(text: &str) -> Result<MemoryGrowth, Malformed> {
    // A single point is a decimal point; two points end the factor.
    let (factor, max) = text
        .split_once("..")
        .map_or((text, None), |(factor, max)| (factor, Some(max)));
    let factor_milli = resources::factor_milli(factor)?;
    let max_mib = max.map_or(Ok(0), resources::mib)?;
    Ok(MemoryGrowth {
        factor_milli,
        max_mib,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_limited_and_a_lost_worker_needs_no_rule() {
        let many: Vec<String> = (1..=65).map(|code| code.to_string()).collect();
        assert!(retry_on(&format!("exit_code={}", many.join(","))).is_err());
        assert!(
            retry_on("worker_lost")
                .unwrap_err()
                .to_string()
                .contains("tried again anyway")
        );
    }
}
