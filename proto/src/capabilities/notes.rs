//! The log's format for an upgrade or a rollback of an agent under rules 8 to 11: one field for each capability.
//!
//! No capability is added here. From rules 12, a resumed session takes all of its worker's labels.

use super::{ARCHIVES, Capability, RESULTS, STALL, TASK_INPUTS};
use crate::internal::NoteWorker;

impl NoteWorker {
    /// A note of the capabilities for which `change` says whether the worker has them now.
    pub fn of_capabilities(change: impl Fn(&Capability) -> Option<bool>) -> Self {
        Self {
            archives: change(&ARCHIVES),
            results: change(&RESULTS),
            task_inputs: change(&TASK_INPUTS),
            stall: change(&STALL),
            ..Self::default()
        }
    }

    /// The capabilities that the note changes, and whether the worker has each.
    pub fn capabilities(&self) -> impl Iterator<Item = (&'static Capability, bool)> {
        let fields = [
            (&ARCHIVES, self.archives),
            (&RESULTS, self.results),
            (&TASK_INPUTS, self.task_inputs),
            (&STALL, self.stall),
        ];
        fields
            .into_iter()
            .filter_map(|(capability, is_present)| Some((capability, is_present?)))
    }
}
