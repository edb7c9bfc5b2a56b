//! The checked settings of the sandbox.

use std::path::PathBuf;

use crate::config::keys::{Mode, Network};

/// The configuration of the sandbox.
#[derive(Debug, Clone)]
pub struct SandboxSettings {
    /// Whether tasks run in a sandbox.
    pub mode: Mode,
    /// The network; absent: without the metadata addresses, where the machine allows it.
    pub network: Option<Network>,
    /// Paths of the machine that stay writable; canonical.
    pub writable: Vec<PathBuf>,
    /// Paths that stay visible although they are in a folder that is private; canonical.
    pub readable: Vec<PathBuf>,
    /// The most processes and threads of one task.
    pub processes: u32,
    /// The size limit of one task's standard output and standard error together.
    pub log_mib: u64,
}

impl SandboxSettings {
    /// Whether the worker must not start without a sandbox. A restriction that the operator set is never dropped.
    pub fn is_required(&self) -> bool {
        self.mode == Mode::Required
            || self
                .network
                .is_some_and(|network| network != Network::Shared)
    }
}
