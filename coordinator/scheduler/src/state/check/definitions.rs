//! The invariants of job definitions.

use std::{collections::BTreeMap, sync::Arc};

use super::{Violation, equal, holds};
use crate::{Holdings, State, submission::definitions::holdings_of};

impl State {
    /// Checks the definitions, and adds the active ones to their owners' totals.
    pub(super) fn check_definitions(
        &self,
        owners: &mut BTreeMap<Arc<str>, Holdings>,
    ) -> Result<(), Violation> {
        let table = &self.definitions;
        let mut inactive_bytes = 0;
        for ((owner, (name, _)), definition) in &table.stored {
            let bytes = holdings_of(&definition.body).definition_bytes;
            if definition.is_active() {
                owners.entry(owner.clone()).or_default().definition_bytes += bytes;
            } else {
                inactive_bytes += bytes;
            }
            let is_sound = !definition.shared
                || (definition.is_active() && table.shared_by(name) == Some(&**owner));
            holds(
                "a shared name has active revisions of one owner",
                is_sound,
                || name.to_string(),
            )?;
        }
        equal(
            "inactive definitions add up",
            &table.inactive_bytes,
            &inactive_bytes,
        )
    }
}
