//! Refusals of calls: a canonical code, a stable reason, and a way out.

use proto::{ErrorReason, internal::Refusal};
pub use scheduler::Code;

use crate::limits::MAX_REFUSAL_BYTES;

/// A refusal without a field.
pub fn refusal(code: Code, reason: ErrorReason, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal {
        code: code as i32,
        reason: reason.to_string(),
        message: message.into(),
        hint: hint.to_owned(),
        field: String::new(),
    }
}

/// The request is wrong in one field.
pub fn invalid(field: &str, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal {
        field: field.to_owned(),
        ..refusal(
            Code::InvalidArgument,
            ErrorReason::InvalidArgument,
            message,
            hint,
        )
    }
}

/// Cuts the middle out of long texts. They quote what a caller sent, and travel in headers, of which clients accept a few KiB.
pub(crate) fn shortened(mut refused: Refusal) -> Refusal {
    const GAP: &str = "...";
    const END_BYTES: usize = (MAX_REFUSAL_BYTES - GAP.len()) / 2;
    for text in [&mut refused.message, &mut refused.hint] {
        if text.len() > MAX_REFUSAL_BYTES {
            let head = text.floor_char_boundary(END_BYTES);
            let tail = text.ceil_char_boundary(text.len() - END_BYTES);
            *text = format!("{}{GAP}{}", &text[..head], &text[tail..]);
        }
    }
    refused
}

pub(crate) fn not_found(field: &str, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal {
        field: field.to_owned(),
        ..refusal(Code::NotFound, ErrorReason::NotFound, message, hint)
    }
}

pub(crate) fn job_not_found(job: u64) -> Refusal {
    not_found(
        "job_id",
        format!("job {job} doesn't exist"),
        "see the job numbers with `millgrid ls --all`",
    )
}

pub(crate) fn task_not_found(job: u64, index: u64) -> Refusal {
    not_found(
        "index",
        format!("job {job} has no task {index}"),
        "see its tasks with `millgrid show --tasks`",
    )
}

pub(crate) fn not_leader() -> Refusal {
    refusal(
        Code::Unavailable,
        ErrorReason::NotLeader,
        "this coordinator is not the leader",
        "call again",
    )
}

pub(crate) fn leader_changed() -> Refusal {
    let message = "the leader changed before the outcome was known";
    let hint = "call again with the same request id";
    refusal(Code::Unavailable, ErrorReason::LeaderChanged, message, hint)
}

/// The refusal for a call whose caller's rights changed while it was open.
pub(crate) fn rights_changed() -> Refusal {
    refusal(
        Code::Unavailable,
        ErrorReason::RightsChanged,
        "permissions have changed",
        "call again",
    )
}

/// The refusal for a stream whose messages are left unread.
pub fn not_read() -> Refusal {
    let message = "this stream was read too slowly, and its buffer is full";
    let hint = "reopen it with the last resume token or offset";
    refusal(Code::Unavailable, ErrorReason::NotRead, message, hint)
}

pub(crate) fn overloaded(what: &str) -> Refusal {
    refusal(
        Code::ResourceExhausted,
        ErrorReason::Overloaded,
        format!("too many {what} are waiting"),
        "call again in a second",
    )
}
