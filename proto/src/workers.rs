//! What coordinators and clients both tell the operators of workers.

/// The way to end a drain. A quick restart resumes the session, and the drain with it.
pub const END_DRAIN_HINT: &str =
    "stop the drained worker for a minute, so that its session ends, and start it again";
/// The time before the expiry of a worker's token from which operators are warned.
pub const TOKEN_WARNING_S: i64 = 7 * 86_400;
