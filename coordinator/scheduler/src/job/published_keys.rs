//! The keys that a job's tasks have published, to notice when one task overwrites another's output.

use imbl::OrdSet;
use proto::{outputs::fingerprint, v1::Manifest};

use crate::limits;

/// The fingerprint of each published key, with the ordinal of its task. Derived from the job's outputs.
#[derive(Debug, Clone, Default)]
pub(crate) struct PublishedKeys(OrdSet<(u64, u32)>);

impl PublishedKeys {
    /// Adds a task's keys. For each one that another task has published too, returns that task's ordinal.
    pub fn insert(&mut self, ordinal: u32, manifest: &Manifest) -> Vec<u32> {
        let mut others = Vec::new();
        for key in fingerprints(manifest) {
            let other = self.publisher(key);
            if self.0.insert((key, ordinal)).is_none() {
                others.extend(other);
            }
        }
        others
    }

    /// Removes the keys of a task that is published again. Returns how many of them another task has published too.
    pub fn remove(&mut self, ordinal: u32, manifest: &Manifest) -> u64 {
        let is_shared =
            |key: &u64| self.0.remove(&(*key, ordinal)).is_some() && self.publisher(*key).is_some();
        fingerprints(manifest).filter(is_shared).count() as u64
    }

    pub fn footprint(&self) -> u64 {
        if self.0.is_empty() {
            0
        } else {
            320 + 34 * self.0.len() as u64
        }
    }

    fn publisher(&self, key: u64) -> Option<u32> {
        self.0
            .get_next(&(key, 0))
            .filter(|(found, _)| *found == key)
            .map(|(_, ordinal)| *ordinal)
    }
}

fn fingerprints(manifest: &Manifest) -> impl Iterator<Item = u64> {
    let stored = manifest.key_fingerprints.iter().copied();
    manifest
        .entries
        .iter()
        .map(fingerprint)
        .chain(stored)
        .take(limits::MANIFEST_ENTRIES)
}
