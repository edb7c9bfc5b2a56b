//! Job definitions: named, numbered and opaque templates, which the AWS Batch gateway stores.
//!
//! Active revisions count against their owner's share. Inactive ones share a small table from which the oldest are deleted,
//! because some workflow engines register and deregister a definition for every job.

mod view;

use std::{cmp::Reverse, sync::Arc};

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use proto::internal::{DefinitionId, StateDefinitions, command::Command, state_definitions};

use crate::{Holdings, State, limits};

/// The memory of a revision apart from its body. It also bounds the number of revisions.
const RECORD_BYTES: u64 = 1 << 10;
const REVISIONS_PER_PIECE: usize = 16;

/// A revision's place in a listing: by name, and newest first.
pub(crate) type Position = (Arc<str>, Reverse<u32>);
/// A revision's owner and position.
pub(crate) type DefinitionKey = (Arc<str>, Position);

pub(crate) fn key_of(owner: &str, name: &str, revision: u32) -> DefinitionKey {
    (owner.into(), (name.into(), Reverse(revision)))
}

pub(crate) fn id_of((owner, (name, Reverse(revision))): &DefinitionKey) -> DefinitionId {
    DefinitionId {
        owner: owner.to_string(),
        name: name.to_string(),
        revision: *revision,
    }
}

/// A revision of the definition that a command names. A request id keeps only the number, which saves its memory.
pub(crate) fn named_by(command: &Command, revision: u32) -> DefinitionId {
    let (owner, name) = match command {
        Command::RegisterDefinition(asked) => (
            asked.request.clone().unwrap_or_default().owner,
            asked.name.clone(),
        ),
        Command::DeregisterDefinition(asked) => (asked.owner.clone(), asked.name.clone()),
        Command::ShareDefinition(asked) => (asked.owner.clone(), asked.name.clone()),
        _ => Default::default(),
    };
    DefinitionId {
        owner,
        name,
        revision,
    }
}

/// The amounts that an active revision adds to its owner's holdings.
pub(crate) fn holdings_of(body: &[u8]) -> Holdings {
    Holdings {
        definition_bytes: RECORD_BYTES + body.len() as u64,
        ..Holdings::default()
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Definition {
    pub body: Bytes,
    /// Only an active revision is shared.
    pub shared: bool,
    /// The index of the entry that made the revision inactive.
    pub deregistered_index: Option<u64>,
    /// In the newest stored revision of a name: the highest number that the name has had.
    pub highest: u32,
}

impl Definition {
    pub fn is_active(&self) -> bool {
        self.deregistered_index.is_none()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Definitions {
    pub stored: OrdMap<DefinitionKey, Definition>,
    /// Derived: the owners of the shared revisions. All shared revisions of a name have the same owner.
    shared: OrdMap<Position, Arc<str>>,
    /// Derived: the inactive revisions, oldest first, and their memory.
    inactive: OrdSet<(u64, DefinitionKey)>,
    pub inactive_bytes: u64,
}

impl Definitions {
    /// The revisions of an owner's name, newest first.
    pub fn revisions(
        &self,
        owner: &str,
        name: &str,
    ) -> impl Iterator<Item = (&DefinitionKey, &Definition)> {
        self.stored
            .range(key_of(owner, name, u32::MAX)..=key_of(owner, name, 0))
    }

    /// The highest number that an owner's name has had since it last had no revision.
    pub fn highest(&self, owner: &str, name: &str) -> u32 {
        self.revisions(owner, name)
            .next()
            .map_or(0, |(_, newest)| newest.highest)
    }

    /// The owner whose definition is shared under a name.
    pub fn shared_by(&self, name: &str) -> Option<&str> {
        let newest: Position = (name.into(), Reverse(u32::MAX));
        self.shared
            .get_next(&newest)
            .filter(|((found, _), _)| **found == *name)
            .map(|(_, owner)| &**owner)
    }

    pub fn pieces(&self) -> impl Iterator<Item = StateDefinitions> {
        let mut all = self.stored.iter().map(|(key, definition)| {
            let Definition {
                body,
                shared,
                deregistered_index,
                highest,
            } = definition.clone();
            state_definitions::Revision {
                id: Some(id_of(key)),
                body,
                shared,
                deregistered_index,
                highest,
            }
        });
        std::iter::from_fn(move || {
            let revisions: Vec<_> = all.by_ref().take(REVISIONS_PER_PIECE).collect();
            (!revisions.is_empty()).then_some(StateDefinitions { revisions })
        })
    }
}

impl State {
    pub(crate) fn read_definitions(&mut self, piece: StateDefinitions) {
        for state_definitions::Revision {
            id,
            body,
            shared,
            deregistered_index,
            highest,
        } in piece.revisions
        {
            let id = id.unwrap_or_default();
            // A slice would keep the whole piece in memory.
            let definition = Definition {
                body: Bytes::copy_from_slice(&body),
                shared,
                deregistered_index,
                highest,
            };
            self.insert_definition(key_of(&id.owner, &id.name, id.revision), definition);
        }
    }

    pub(crate) fn insert_definition(&mut self, key: DefinitionKey, definition: Definition) {
        let table = &mut self.definitions;
        let held = holdings_of(&definition.body);
        let (owner, position) = &key;
        if let Some(index) = definition.deregistered_index {
            table.inactive.insert((index, key.clone()));
            table.inactive_bytes += held.definition_bytes;
        } else {
            self.indexes.owners.add(owner, held);
        }
        if definition.shared {
            table.shared.insert(position.clone(), owner.clone());
        }
        table.stored.insert(key, definition);
    }

    fn remove_definition(&mut self, key: &DefinitionKey) -> Definition {
        let definition = self
            .definitions
            .stored
            .remove(key)
            .expect("it was looked up");
        let table = &mut self.definitions;
        let held = holdings_of(&definition.body);
        let (owner, position) = key;
        if let Some(index) = definition.deregistered_index {
            table.inactive.remove(&(index, key.clone()));
            table.inactive_bytes -= held.definition_bytes;
        } else {
            self.indexes.owners.take(owner, held);
        }
        if definition.shared {
            table.shared.remove(position);
        }
        definition
    }

    pub(crate) fn change_definition(
        &mut self,
        key: &DefinitionKey,
        change: impl FnOnce(&mut Definition),
    ) {
        let mut definition = self.remove_definition(key);
        change(&mut definition);
        self.insert_definition(key.clone(), definition);
    }

    /// Deletes the oldest inactive revisions beyond their limit. A name that keeps a revision never reuses a number.
    pub(crate) fn evict_definitions(&mut self) {
        while self.definitions.inactive_bytes > limits::INACTIVE_DEFINITIONS_BYTES
            && let Some((_, key)) = self.definitions.inactive.get_min().cloned()
        {
            let (owner, (name, _)) = &key;
            let highest = self.definitions.highest(owner, name);
            self.remove_definition(&key);
            let newest = self
                .definitions
                .revisions(owner, name)
                .next()
                .map(|(newest, _)| newest.clone());
            if let Some(newest) = newest {
                self.change_definition(&newest, |definition| definition.highest = highest);
            }
        }
    }
}
