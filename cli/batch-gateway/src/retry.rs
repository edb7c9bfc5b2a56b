//! Retry strategies. The grid retries without the gateway, so `evaluateOnExit` is evaluated at the submit, for every way in
//! which a command can fail.

use proto::{
    limits,
    v1::{Attempt, Cause, RetryPolicy, RetryRule},
};

use super::{
    error::{ApiResult, ensure},
    model::{ExitRule, RetryStrategy},
    names::matches_glob,
    status::{Ending, KILLED},
};

/// The highest signal number on Linux.
const MAX_SIGNAL: i32 = 64;
/// AWS Batch doesn't back off further with each attempt.
const BACKOFF: prost_types::Duration = prost_types::Duration {
    seconds: 1,
    nanos: 0,
};

impl RetryStrategy {
    /// The equivalent policy; `None` if nothing is retried. As on AWS, a timeout never is.
    pub fn to_policy(&self) -> ApiResult<Option<RetryPolicy>> {
        let attempts = self.attempts.unwrap_or(1);
        let count = self.evaluate_on_exit.len();
        ensure(
            (1..=10).contains(&attempts),
            "retryStrategy.attempts",
            "must be from 1 to 10",
        )?;
        ensure(
            count <= 5,
            "retryStrategy.evaluateOnExit",
            "must have at most 5 rules",
        )?;
        ensure(
            count == 0 || self.attempts.is_some(),
            "retryStrategy.attempts",
            "is required with `evaluateOnExit`",
        )?;
        self.evaluate_on_exit.iter().try_for_each(ExitRule::check)?;
        if attempts == 1 {
            return Ok(None);
        }
        let by = |cause: Cause| Attempt {
            cause: cause.into(),
            ..Attempt::default()
        };
        let exits: Vec<_> = (1..=255)
            .map(|code| Attempt {
                exit_code: Some(code),
                ..by(Cause::ExitCode)
            })
            .collect();
        let signals: Vec<_> = (1..=MAX_SIGNAL)
            .map(|signal| Attempt {
                signal,
                ..by(Cause::Signal)
            })
            .collect();
        let out_of_memory: Vec<_> = (1..=255)
            .map(|code| Attempt {
                process_exit_code: Some(code),
                ..by(Cause::OutOfMemory)
            })
            .collect();
        let rules = [
            self.rules(&exits),
            self.rules(&signals),
            self.rules(&out_of_memory),
        ]
        .concat();
        let policy = RetryPolicy {
            retries: attempts - 1,
            min_backoff: Some(BACKOFF),
            max_backoff: Some(BACKOFF),
            rules,
        };
        Ok(Some(policy).filter(|policy| !policy.rules.is_empty()))
    }

    /// The grid's rules for one cause, given all failures that have it.
    fn rules(&self, failures: &[Attempt]) -> Vec<RetryRule> {
        let rule = |codes: &[u32]| RetryRule {
            cause: failures[0].cause,
            exit_codes: codes.to_vec(),
            ..Default::default()
        };
        let retried = failures
            .iter()
            .map(|failure| Ending::of(failure, ""))
            .filter(|ending| self.retries(ending));
        let codes: Vec<u32> = retried
            .filter_map(|ending| ending.exit_code)
            .map(i32::unsigned_abs)
            .collect();
        if codes.len() == failures.len() {
            vec![rule(&[])]
        } else {
            codes.chunks(limits::EXIT_CODES).map(rule).collect()
        }
    }

    /// The first matching rule decides, and without one the job is retried.
    fn retries(&self, ending: &Ending) -> bool {
        let first = self
            .evaluate_on_exit
            .iter()
            .find(|rule| rule.matches(ending));
        first.is_none_or(|rule| rule.action.eq_ignore_ascii_case("RETRY"))
    }
}

/// The policy for a grid at rules 9, where running out of memory always has the code 137; `None` if nothing is retried.
pub fn without_memory_codes(mut policy: RetryPolicy) -> Option<RetryPolicy> {
    policy.rules.retain_mut(|rule| {
        if rule.cause() != Cause::OutOfMemory {
            return true;
        }
        let codes = std::mem::take(&mut rule.exit_codes);
        codes.is_empty() || codes.contains(&KILLED.unsigned_abs())
    });
    Some(policy).filter(|policy| !policy.rules.is_empty())
}

impl ExitRule {
    fn check(&self) -> ApiResult<()> {
        let is_action = ["RETRY", "EXIT"]
            .iter()
            .any(|action| self.action.eq_ignore_ascii_case(action));
        ensure(is_action, "evaluateOnExit.action", "must be RETRY or EXIT")?;
        let code = self.on_exit_code.as_deref().unwrap_or_default();
        let is_code = code
            .strip_suffix('*')
            .unwrap_or(code)
            .bytes()
            .all(|byte| byte.is_ascii_digit());
        ensure(
            is_code,
            "evaluateOnExit.onExitCode",
            "must have only digits, and may end with `*`",
        )
    }

    fn matches(&self, ending: &Ending) -> bool {
        let holds = |pattern: &Option<String>, text: &str| {
            pattern.as_ref().is_none_or(|one| matches_glob(one, text))
        };
        holds(&self.on_status_reason, &ending.status_reason)
            && holds(
                &self.on_reason,
                ending.reason.as_deref().unwrap_or_default(),
            )
            && holds(
                &self.on_exit_code,
                &ending.exit_code.unwrap_or_default().to_string(),
            )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn retrying_only(code: &str) -> RetryPolicy {
        let rule = |code: &str, action: &str| ExitRule {
            on_exit_code: Some(code.to_owned()),
            action: action.to_owned(),
            ..ExitRule::default()
        };
        let strategy = RetryStrategy {
            attempts: Some(2),
            evaluate_on_exit: vec![rule(code, "RETRY"), rule("*", "EXIT")],
        };
        strategy.to_policy().unwrap().unwrap()
    }

    fn memory_codes(policy: &RetryPolicy) -> Option<Vec<u32>> {
        let mut rules = policy.rules.iter();
        let rule = rules.find(|rule| rule.cause() == Cause::OutOfMemory)?;
        Some(rule.exit_codes.clone())
    }

    #[test]
    fn an_older_grid_retries_a_lack_of_memory_by_the_code_137() {
        assert_eq!(memory_codes(&retrying_only("75")), Some(vec![75]));

        for (code, expected) in [("75", None), ("137", Some(Vec::new()))] {
            let policy = without_memory_codes(retrying_only(code)).unwrap();
            assert_eq!(memory_codes(&policy), expected, "{code}");
        }
    }
}
