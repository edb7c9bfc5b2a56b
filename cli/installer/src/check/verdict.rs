//! The result of a check, and waiting for one.

use std::time::Duration;

use cli_base::{failure::Failure, grammar::duration};
use tokio::time::{Instant, sleep};

use crate::{
    console::{Console, ProgressStep},
    restrictions::Restriction,
    wait::POLL_INTERVAL,
};

/// The result of a check, with what later checks need of it.
pub type Verdict<T = ()> = Result<T, Problem>;

/// The reason why a check hasn't passed.
#[derive(Debug, PartialEq, Eq)]
pub enum Problem {
    /// Its claim doesn't hold.
    Failed(String),
    /// It doesn't apply to this grid, or not now.
    Skipped(String),
}

/// A wait for a condition, with a limit.
pub struct Wait {
    began: Instant,
    limit: Duration,
    step: Option<ProgressStep>,
}

impl Problem {
    /// A failure with AWS's words in it, and the way out if these name a known restriction.
    pub fn refused(reason: &str) -> Self {
        match Restriction::find(reason) {
            Some(restriction) => Self::Failed(format!("{reason}; {}", restriction.advice)),
            None => Self::Failed(reason.to_owned()),
        }
    }
}

/// Fails with `otherwise` unless the condition holds.
pub fn require(holds: bool, otherwise: impl Into<String>) -> Verdict {
    if holds { Ok(()) } else { fail(otherwise) }
}

/// The verdict of a check whose claim doesn't hold.
pub fn fail<T>(reason: impl Into<String>) -> Verdict<T> {
    Err(Problem::Failed(reason.into()))
}

/// The verdict of a check that doesn't apply.
pub fn skip<T>(reason: impl Into<String>) -> Verdict<T> {
    Err(Problem::Skipped(reason.into()))
}

impl Wait {
    /// A wait that is usually too short to show.
    pub fn silent(limit: Duration) -> Self {
        Self {
            began: Instant::now(),
            limit,
            step: None,
        }
    }

    /// A wait that shows its progress.
    pub fn shown(console: Console, title: &str, limit: Duration) -> Self {
        Self {
            step: Some(console.step(title)),
            ..Self::silent(limit)
        }
    }

    /// The time since the wait began.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Sleeps until the next look. Once the limit has passed, it fails with `status`.
    pub async fn pause(&self, status: &str) -> Verdict {
        if self.elapsed() >= self.limit {
            let waited = duration::short(self.limit);
            return Err(Problem::refused(&format!("after {waited}, {status}")));
        }

        if let Some(step) = &self.step {
            step.show(status);
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let message = failure.to_string();
        let mut parts = vec![message.as_str()];
        // Terraform's errors are only here and in a log, which goes with a temporary grid.
        parts.extend(failure.excerpt_lines().iter().map(|line| line.trim()));
        parts.push(failure.hint_text());

        parts.retain(|part| !part.is_empty());
        Self::Failed(parts.join("; "))
    }
}

impl From<client::Error> for Problem {
    fn from(error: client::Error) -> Self {
        Failure::from(error).into()
    }
}
