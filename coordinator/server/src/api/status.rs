//! Refusals as gRPC sends them: a canonical code, and details that programs read.

use std::{collections::HashMap, time::Duration};

use proto::{ErrorReason, internal::Refusal};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Bytes of one request, except one with the jobs of a submit.
pub const MESSAGE_BYTES: usize = 4 << 20;

/// The domain of every reason.
pub const DOMAIN: &str = "millgrid";

/// The retry delay that is sent with a `TOO_OFTEN` refusal.
const RATE_LIMIT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The refusal as a status, with `ErrorInfo{reason, domain, metadata{hint, field}}` in its details.
pub fn from_refusal(refusal: &Refusal) -> Status {
    // These not-found messages already name the missing thing, and need no field prefix.
    let missing = refusal.code == Code::NotFound as i32
        && matches!(refusal.field.as_str(), "job_id" | "name");
    let message = if missing || refusal.field.is_empty() || refusal.message.contains(&refusal.field)
    {
        refusal.message.clone()
    } else {
        format!("{}: {}", refusal.field, refusal.message)
    };
    with_details(
        Code::from_i32(refusal.code),
        &refusal.reason,
        &message,
        &refusal.hint,
        &refusal.field,
    )
}

/// A status with the same details.
pub fn refused(code: Code, reason: ErrorReason, message: &str, hint: &str, field: &str) -> Status {
    with_details(code, reason.as_str(), message, hint, field)
}

/// Takes the reason as a string, because a newer leader may send one that this release doesn't know.
fn with_details(code: Code, reason: &str, message: &str, hint: &str, field: &str) -> Status {
    let mut metadata = HashMap::new();
    for (key, value) in [("hint", hint), ("field", field)] {
        if !value.is_empty() {
            metadata.insert(key.to_owned(), value.to_owned());
        }
    }
    let mut details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
    if reason == ErrorReason::TooOften.as_str() {
        details.set_retry_info(Some(RATE_LIMIT_RETRY_DELAY));
    }
    Status::with_error_details(code, message, details)
}

/// The machine-readable reason in a status, if it has one.
pub fn reason(status: &Status) -> Option<String> {
    status.get_details_error_info().map(|info| info.reason)
}

/// The request is larger than this server reads.
pub fn too_large() -> Status {
    let any = MESSAGE_BYTES >> 20;
    let submit = coordinator_core::limits::MAX_SUBMIT_BYTES >> 20;
    let message = format!(
        "the request is too large: the limit is {any} MiB, or {submit} MiB for the jobs of one submit"
    );
    refused(
        Code::InvalidArgument,
        ErrorReason::MessageTooLarge,
        &message,
        "send less in one call",
        "",
    )
}

/// A field of the request can't be used.
pub fn invalid(field: &str, message: &str, hint: &str) -> Status {
    refused(
        Code::InvalidArgument,
        ErrorReason::InvalidArgument,
        message,
        hint,
        field,
    )
}

/// A coordinator's request is meant for another cluster or member, or is made in another's name.
pub fn wrong_peer(message: &str) -> Status {
    refused(
        Code::PermissionDenied,
        ErrorReason::WrongPeer,
        message,
        "",
        "",
    )
}

/// The status for a call that finds no leader.
pub fn no_leader() -> Status {
    let hint = "retry, and start the coordinators that are down; if most disks are lost for good, run \
                `millgrid-coordinator recover` on a coordinator that still has its disk";
    refused(
        Code::Unavailable,
        ErrorReason::NoLeader,
        "no coordinator leads that this one can reach",
        hint,
        "",
    )
}

/// This coordinator is not a member of any cluster yet.
pub fn not_bootstrapped() -> Status {
    refused(
        Code::Unavailable,
        ErrorReason::NotBootstrapped,
        "this coordinator is not bootstrapped",
        "for a new grid, run `millgrid cluster bootstrap` with the endpoints of all coordinators; if the grid ran before, \
         run `millgrid doctor`",
        "",
    )
}

/// An internal error of the coordinator.
pub fn internal(message: &str) -> Status {
    refused(
        Code::Internal,
        ErrorReason::Internal,
        message,
        "report it with the coordinator's log",
        "",
    )
}
