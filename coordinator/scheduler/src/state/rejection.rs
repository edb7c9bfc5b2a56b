//! The rules' answer to a command that they refuse.

use std::{fmt::Display, ops::RangeInclusive};

use proto::{ErrorReason, internal::Refusal};

/// The canonical kind of a rejection; numbers are gRPC's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Code {
    /// A value that is wrong whatever the state.
    InvalidArgument = 3,
    /// A job, queue, worker, session or blob that doesn't exist.
    NotFound = 5,
    /// A request id that was used for something else.
    AlreadyExists = 6,
    /// The caller may not do this.
    PermissionDenied = 7,
    /// A table is full; see the hint.
    ResourceExhausted = 8,
    /// The object's current state doesn't allow the command.
    FailedPrecondition = 9,
    /// The call may succeed later or elsewhere. Coordinators refuse with it; the rules never do.
    Unavailable = 14,
}

/// An answer, the same on every replica: the command changed nothing, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    /// The canonical code.
    pub code: Code,
    /// The machine-readable reason.
    pub reason: ErrorReason,
    /// The offending field of the request, as `JobSpec` or the request names it; empty when there is none.
    pub field: &'static str,
    /// One sentence for people; lower case, without a full stop.
    pub message: String,
    /// A hint on what to do next; may be empty.
    pub hint: String,
}

impl From<Rejection> for Refusal {
    fn from(
        Rejection {
            code,
            reason,
            field,
            message,
            hint,
        }: Rejection,
    ) -> Self {
        Self {
            code: code as i32,
            reason: reason.to_string(),
            message,
            hint,
            field: field.to_owned(),
        }
    }
}

impl Rejection {
    pub(crate) fn new(
        code: Code,
        reason: ErrorReason,
        field: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self {
            code,
            reason,
            field,
            message: message.into(),
            hint: String::new(),
        }
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    pub(crate) fn field(mut self, field: &'static str) -> Self {
        self.field = field;
        self
    }

    pub(crate) fn invalid(field: &'static str, message: impl Into<String>) -> Self {
        Self::new(
            Code::InvalidArgument,
            ErrorReason::InvalidArgument,
            field,
            message,
        )
    }

    /// Refuses a count above its bound. `found` begins the message, with `{}` for the count.
    pub(crate) fn at_most<T: Ord + Display>(
        field: &'static str,
        count: T,
        most: T,
        found: &str,
    ) -> Result<(), Self> {
        if count <= most {
            return Ok(());
        }
        Err(Self::invalid(
            field,
            format!(
                "{}, {most} at most",
                found.replace("{}", &count.to_string())
            ),
        ))
    }

    /// Refuses a value outside its bounds.
    pub(crate) fn within<T: Ord + Display>(
        field: &'static str,
        value: T,
        bounds: RangeInclusive<T>,
    ) -> Result<(), Self> {
        if bounds.contains(&value) {
            return Ok(());
        }
        Err(Self::invalid(
            field,
            format!(
                "the {field} {value} isn't between {} and {}",
                bounds.start(),
                bounds.end()
            ),
        ))
    }

    pub(crate) fn job_not_found(field: &'static str, job: u64) -> Self {
        Self::new(
            Code::NotFound,
            ErrorReason::JobNotFound,
            field,
            format!("job {job} doesn't exist"),
        )
        .hint("list them with `millgrid ls --all`")
    }

    pub(crate) fn exhausted(
        reason: ErrorReason,
        field: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self::new(Code::ResourceExhausted, reason, field, message)
    }

    pub(crate) fn conflict(reason: ErrorReason, message: impl Into<String>) -> Self {
        Self::new(Code::FailedPrecondition, reason, "", message)
    }
}
