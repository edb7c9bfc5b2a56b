//! The errors of API calls, and their names in AWS's protocols.

use hyper::StatusCode;
use proto::{ErrorReason, Transience};
use tonic::Code;

use super::misconfiguration;

pub type ApiResult<T> = Result<T, ApiError>;

/// The AWS service that a request is for.
#[derive(Clone, Copy)]
pub enum Service {
    Batch,
    Logs,
}

/// The answer to a call that failed.
#[derive(Debug)]
pub struct ApiError {
    pub kind: ErrorKind,
    pub message: String,
}

/// The SDKs retry `Throttled` and `Unavailable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    Invalid,
    NotFound,
    WrongSecret,
    Throttled,
    Unavailable,
}

impl ApiError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// The HTTP status and the name of the exception.
    pub fn code(&self, service: Service) -> (StatusCode, &'static str) {
        match (self.kind, service) {
            (ErrorKind::WrongSecret, _) => (StatusCode::FORBIDDEN, "AccessDeniedException"),
            (ErrorKind::Invalid | ErrorKind::NotFound, Service::Batch) => {
                (StatusCode::BAD_REQUEST, "ClientException")
            }
            (ErrorKind::Throttled, Service::Batch) => {
                (StatusCode::TOO_MANY_REQUESTS, "TooManyRequestsException")
            }
            (ErrorKind::Unavailable, Service::Batch) => {
                (StatusCode::INTERNAL_SERVER_ERROR, "ServerException")
            }
            (ErrorKind::Invalid, Service::Logs) => {
                (StatusCode::BAD_REQUEST, "InvalidParameterException")
            }
            (ErrorKind::NotFound, Service::Logs) => {
                (StatusCode::BAD_REQUEST, "ResourceNotFoundException")
            }
            (ErrorKind::Throttled | ErrorKind::Unavailable, Service::Logs) => (
                StatusCode::SERVICE_UNAVAILABLE,
                "ServiceUnavailableException",
            ),
        }
    }
}

impl From<client::Error> for ApiError {
    fn from(error: client::Error) -> Self {
        let kind = ErrorKind::of(&error);
        let problem = if error.has_reason(ErrorReason::Infeasible) {
            misconfiguration::refusal(&error)
        } else {
            error.to_string()
        };
        let advice = if kind == ErrorKind::Unavailable {
            "check the grid with `millgrid doctor`"
        } else {
            error.hint()
        };

        let separator = if advice.is_empty() { "" } else { "; " };
        Self::new(kind, format!("{problem}{separator}{advice}"))
    }
}

impl ErrorKind {
    /// The reason decides first. The code stands in for one that only a newer release knows.
    fn of(error: &client::Error) -> Self {
        let transience = ErrorReason::parse(error.reason()).map(ErrorReason::transience);
        match (transience, error.code()) {
            (Some(Transience::Overload), _) | (None, Code::ResourceExhausted) => Self::Throttled,
            (Some(Transience::Outage), _)
            | (
                _,
                Code::Unavailable
                | Code::DeadlineExceeded
                | Code::Aborted
                | Code::Cancelled
                | Code::Internal
                | Code::Unknown,
            ) => Self::Unavailable,
            (_, Code::NotFound) => Self::NotFound,
            _ => Self::Invalid,
        }
    }
}

/// The error for a wrong value of `field`.
pub fn invalid(field: &str, problem: &str) -> ApiError {
    ApiError::new(ErrorKind::Invalid, format!("`{field}` {problem}"))
}

/// The error for a field or an operation that the grid can't honour.
pub fn unsupported(name: &str, advice: &str) -> ApiError {
    invalid(name, &format!("is not supported by Millgrid; {advice}"))
}

/// Fails with [`invalid`] unless `holds`.
pub fn ensure(holds: bool, field: &str, problem: &str) -> ApiResult<()> {
    if holds {
        Ok(())
    } else {
        Err(invalid(field, problem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_that_passes_has_a_status_that_sdks_retry() {
        for (code, reason, expected) in [
            (Code::ResourceExhausted, "QUEUE_FULL", 429),
            (Code::ResourceExhausted, "MEMORY_FULL", 429),
            (Code::ResourceExhausted, "OWNER_SHARE", 429),
            (Code::ResourceExhausted, "DISK_LOW", 429),
            (Code::ResourceExhausted, "OF_A_NEWER_RELEASE", 429),
            (Code::FailedPrecondition, "DIVERGED", 500),
            (Code::Unavailable, "ACTIVE_UNCONFIRMED", 500),
            (Code::Unavailable, "LOG_STORE", 500),
            (Code::FailedPrecondition, "LOG_STORE", 400),
            (Code::FailedPrecondition, "QUEUE_DRAINING", 400),
            (Code::ResourceExhausted, "TOO_MANY_QUEUES", 400),
        ] {
            let answer = client::Answer {
                reason: reason.to_owned(),
                ..client::Answer::from_status(&tonic::Status::new(code, "no"), "")
            };
            let error = ApiError::from(client::Error::Refused(Box::new(answer)));
            assert_eq!(error.code(Service::Batch).0.as_u16(), expected, "{reason}");
        }
    }
}
