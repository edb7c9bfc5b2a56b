//! The core's current work, as other threads see it.

use crate::{
    api::open_calls::OpenCalls,
    threads::{poison_requests::PoisonRequests, watchdog::CurrentWork},
};

/// The state that the core's thread shares with its callers and its watchdog.
#[derive(Default)]
pub struct CoreActivity {
    /// The core's current work.
    pub board: CurrentWork,
    /// The open calls, including those still in the inbox.
    pub calls: OpenCalls,
    /// The requests that are refused because they stalled a core.
    pub culprits: PoisonRequests,
}
