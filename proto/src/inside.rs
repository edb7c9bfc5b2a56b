//! Variables and headers for calls made by tasks: a task sends its worker a secret, and the worker names the attempt to
//! the grid.

use crate::v1::AttemptKey;

/// The variable in which a task finds its worker's socket, as `unix:PATH`.
pub const ENDPOINT_VARIABLE: &str = "MILLGRID_ENDPOINT";
/// The variable in which a task finds the secret of its attempt.
pub const TOKEN_VARIABLE: &str = "MILLGRID_TASK_TOKEN";
/// The header in which a task sends its attempt's secret.
pub const TOKEN_HEADER: &str = "millgrid-task-token";
/// The header in which a worker names the attempt when it forwards a task's call; see [`attempt_text`].
pub const ATTEMPT_HEADER: &str = "millgrid-attempt";

/// Formats an attempt as `JOB.ORDINAL.ATTEMPT`.
pub fn attempt_text(key: &AttemptKey) -> String {
    format!("{}.{}.{}", key.job_id, key.ordinal, key.attempt)
}

/// Reads what [`attempt_text`] has written, and nothing else.
pub fn read_attempt(text: &str) -> Option<AttemptKey> {
    let mut numbers = text.split('.');
    let job_id = numbers.next()?.parse().ok()?;
    let ordinal = numbers.next()?.parse().ok()?;
    let attempt = numbers.next()?.parse().ok()?;
    let key = AttemptKey {
        job_id,
        ordinal,
        attempt,
    };
    (attempt_text(&key) == text).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_has_one_text() {
        let key = AttemptKey {
            job_id: 41,
            ordinal: 7,
            attempt: 2,
        };
        assert_eq!(attempt_text(&key), "41.7.2");
        assert_eq!(read_attempt("41.7.2"), Some(key));
        for other in [
            "",
            "41.7",
            "41.7.2.1",
            "41.07.2",
            "+41.7.2",
            "41.7.99999999999",
            "41.7.-1",
        ] {
            assert_eq!(read_attempt(other), None, "{other}");
        }
    }
}
