//! The errors of API calls, and their names in AWS's protocols.

use hyper::StatusCode;
use tonic::Code;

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
        let can_wait =
            matches!(&error, client::Error::Refused(answer) if answer.retry_after.is_some());
        let kind = match error.code() {
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::Internal
            | Code::Unknown => {
                return Self::new(
                    ErrorKind::Unavailable,
                    format!("{error}; check the grid with `millgrid doctor`"),
                );
            }
            Code::ResourceExhausted if can_wait => ErrorKind::Throttled,
            Code::NotFound => ErrorKind::NotFound,
            _ => ErrorKind::Invalid,
        };
        let separator = if error.hint().is_empty() { "" } else { "; " };
        Self::new(kind, format!("{error}{separator}{}", error.hint()))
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
