//! The release and the capabilities of a connected worker.

use proto::{
    capabilities::{self, Capability},
    internal::NoteWorker,
    v1,
};
use scheduler::State;

/// The program that a worker runs. It belongs to the connection, because a session outlasts an upgrade.
#[derive(Debug, Clone, Default)]
pub(crate) struct Build {
    pub version: String,
    pub commit: String,
    /// The worker has resumed under rules that ignore its description.
    pub is_unrecorded: bool,
    /// The labels of the program's capabilities.
    capabilities: Vec<&'static str>,
}

impl Build {
    /// Longer texts are cut off.
    const MAX_CHARS: usize = 64;

    pub(super) fn of(open: &v1::OpenSession) -> Self {
        Self {
            version: open.version.chars().take(Self::MAX_CHARS).collect(),
            commit: open.commit.chars().take(Self::MAX_CHARS).collect(),
            is_unrecorded: false,
            capabilities: capabilities::built_in()
                .map(|capability| capability.label)
                .filter(|label| open.labels.contains_key(*label))
                .collect(),
        }
    }

    pub(crate) fn has(&self, capability: &Capability) -> bool {
        self.capabilities.contains(&capability.label)
    }

    /// A note of the capabilities in which the program differs from the one that the state knows for its session.
    pub(super) fn changes(&self, state: &State, session: u64) -> NoteWorker {
        NoteWorker::of_capabilities(|capability| {
            let is_present = self.has(capability);
            let has_changed = is_present != state.session_has_label(session, capability.label);
            (has_changed && state.knows(capability)).then_some(is_present)
        })
    }
}
