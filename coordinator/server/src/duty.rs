//! The core's current work, as other threads see it.

use crate::{culprits::Culprits, open_calls::OpenCalls, threads::watchdog::Board};

/// Shared by the core's thread, by whoever makes calls of it, and by its watchdog.
#[derive(Default)]
pub struct Duty {
    /// What the core is working on.
    pub board: Board,
    /// The open calls, including those still in the inbox.
    pub calls: OpenCalls,
    /// The requests that are refused because they stalled a core.
    pub culprits: Culprits,
}
