//! Refusals of calls: a canonical code, a stable reason, and a way out.

use proto::internal::Refusal;
pub use scheduler::Code;

use crate::limits::REFUSAL_BYTES;

/// A reason that every front knows: the callee doesn't lead (any more), another member should be asked.
pub const NOT_LEADER: &str = "NOT_LEADER";
/// The leader changed while the call was under way: whether it took effect is not known.
pub const LEADER_CHANGED: &str = "LEADER_CHANGED";
/// The leader's disk is almost full: new jobs are refused, what runs goes on.
pub const DISK_LOW: &str = "DISK_LOW";
/// The grid was frozen, stopped or without a leader, and S3 has not confirmed since that it is still the active one.
pub const ACTIVE_UNCONFIRMED: &str = "ACTIVE_UNCONFIRMED";
/// The replicas have diverged, and no digest has a majority.
pub const DIVERGED: &str = "DIVERGED";
/// The caller has used up its share of a resource.
pub const OWNER_SHARE: &str = "OWNER_SHARE";
/// The caller submits more often than a quota allows: in a moment they may again.
pub const TOO_OFTEN: &str = "TOO_OFTEN";
/// A stream was ended because it was left unread; its caller may reopen it.
pub const NOT_READ: &str = "NOT_READ";
/// No machine that a pool could launch is large enough for one task.
pub const INFEASIBLE: &str = "INFEASIBLE";

/// A refusal without a field.
pub fn refusal(code: Code, reason: &str, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal {
        code: code as i32,
        reason: reason.to_owned(),
        message: message.into(),
        hint: hint.to_owned(),
        field: String::new(),
    }
}

/// The request is wrong in one field.
pub fn invalid(field: &str, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal { field: field.to_owned(), ..refusal(Code::InvalidArgument, "INVALID_ARGUMENT", message, hint) }
}

/// Cuts the middle out of long texts. They quote what a caller sent, and travel in headers, of which clients accept a few KiB.
pub(crate) fn shortened(mut refused: Refusal) -> Refusal {
    const GAP: &str = "...";
    const END_BYTES: usize = (REFUSAL_BYTES - GAP.len()) / 2;
    for text in [&mut refused.message, &mut refused.hint] {
        if text.len() > REFUSAL_BYTES {
            let (head, tail) = (text.floor_char_boundary(END_BYTES), text.ceil_char_boundary(text.len() - END_BYTES));
            *text = format!("{}{GAP}{}", &text[..head], &text[tail..]);
        }
    }
    refused
}

pub(crate) fn not_found(field: &str, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal { field: field.to_owned(), ..refusal(Code::NotFound, "NOT_FOUND", message, hint) }
}

pub(crate) fn job_not_found(job: u64) -> Refusal {
    not_found("job_id", format!("job {job} doesn't exist"), "see the job numbers with `millgrid ls --all`")
}

pub(crate) fn task_not_found(job: u64, index: u64) -> Refusal {
    not_found("index", format!("job {job} has no task {index}"), "see its tasks with `millgrid show --tasks`")
}

pub(crate) fn not_leader() -> Refusal {
    refusal(Code::Unavailable, NOT_LEADER, "this coordinator is not the leader", "call again")
}

pub(crate) fn leader_changed() -> Refusal {
    let message = "the leader changed before the outcome was known";
    let hint = "call again with the same request id";
    refusal(Code::Unavailable, LEADER_CHANGED, message, hint)
}

/// The refusal for a call whose caller's rights changed while it was open.
pub(crate) fn rights_changed() -> Refusal {
    refusal(Code::Unavailable, "RIGHTS_CHANGED", "permissions have changed", "call again")
}

/// The refusal for a stream whose messages are left unread.
pub fn not_read() -> Refusal {
    let message = "this stream was read too slowly, and its buffer is full";
    let hint = "reopen it with the last resume token or offset";
    refusal(Code::Unavailable, NOT_READ, message, hint)
}

pub(crate) fn overloaded(what: &str) -> Refusal {
    refusal(Code::ResourceExhausted, "OVERLOADED", format!("too many {what} are waiting"), "call again in a second")
}
