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
    status::Ending,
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
        let rules = [
            self.rules(&exits),
            self.rules(&signals),
            self.rules(&[by(Cause::OutOfMemory)]),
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
