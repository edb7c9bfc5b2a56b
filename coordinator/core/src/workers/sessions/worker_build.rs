//! The release and the capabilities of a connected worker.

use proto::v1;
use scheduler::{Feature, State};

/// The program that a worker runs. It belongs to the connection, because a session outlasts an upgrade.
#[derive(Debug, Clone, Default)]
pub(crate) struct Build {
    pub version: String,
    pub commit: String,
    /// Whether the program supports archives and Python environments.
    has_archives: bool,
    /// Whether the program supports the grid's place for results, revisions and forwarded ports.
    pub has_results: bool,
    /// Whether the program stages tables of rows and the local files of single tasks.
    has_task_inputs: bool,
    /// Whether the program enforces stall limits.
    has_stall: bool,
}

impl Build {
    /// Longer texts are cut off.
    const MAX_CHARS: usize = 64;

    pub(super) fn of(open: &v1::OpenSession) -> Self {
        Self {
            version: open.version.chars().take(Self::MAX_CHARS).collect(),
            commit: open.commit.chars().take(Self::MAX_CHARS).collect(),
            has_archives: open.labels.contains_key(proto::archives::LABEL),
            has_results: open.labels.contains_key(proto::results::LABEL),
            has_task_inputs: open.labels.contains_key(proto::inputs::LABEL),
            has_stall: open.labels.contains_key(proto::stall::LABEL),
        }
    }

    /// Whether the program supports archives, results, task inputs and stall limits; `None` where the rules keep no note.
    pub(super) fn features(&self, state: &State) -> [Option<bool>; 4] {
        [
            state
                .has(Feature::ArchivesLabel)
                .then_some(self.has_archives),
            state.has(Feature::ResultsLabel).then_some(self.has_results),
            state
                .has(Feature::TaskInputs)
                .then_some(self.has_task_inputs),
            state.has(Feature::Stalls).then_some(self.has_stall),
        ]
    }
}
