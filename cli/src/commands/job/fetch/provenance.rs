//! What a fetch's record says about the inputs and the checkpoint that an attempt read.
//!
//! The tasks of a sweep often read the same inputs, so the record has each list of them once, under a key that is
//! derived from its content. `python/src/millgrid/_fetch/provenance.py` derives the same keys.

use std::{collections::BTreeMap, sync::Arc};

use cli_base::view::provenance::{InputVersion, Provenance};
use serde::{Deserialize, Serialize};

/// The most versions of inputs in one record. Further lists only count their inputs.
const MAX_INPUT_VERSIONS: usize = 100_000;
/// The hexadecimal digits of a list's key.
const KEY_DIGITS: usize = 16;

/// The provenance of an attempt that read remote inputs or a checkpoint.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FetchedProvenance {
    /// The key of its inputs in the record.
    inputs: Option<String>,
    /// The attempt whose checkpoint was restored.
    pub resumed_attempt: Option<u32>,
    /// That attempt's revision, if it had other code.
    resumed_other_revision: Option<u32>,
    /// The list with that key.
    #[serde(skip)]
    list: Arc<InputList>,
}

/// The inputs of one or more attempts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct InputList {
    versions: Vec<InputVersion>,
    /// The number of further inputs, for which there was no room.
    omitted_count: u64,
}

/// Lists of inputs by their keys. Attempts with equal lists share one in memory.
#[derive(Default)]
pub(super) struct SharedInputs(BTreeMap<String, Arc<InputList>>);

impl SharedInputs {
    /// The lists of a record that was read.
    pub fn new(lists: BTreeMap<String, InputList>) -> Self {
        let shared = lists.into_iter().map(|(key, list)| (key, Arc::new(list)));
        Self(shared.collect())
    }

    /// The record's entry for what the grid has listed; `None` if it knows of no input and no checkpoint.
    pub fn entry(&mut self, listed: Provenance) -> Option<FetchedProvenance> {
        let list = InputList {
            versions: listed.inputs,
            omitted_count: listed.omitted_input_count,
        };
        let has_inputs = !list.versions.is_empty() || list.omitted_count > 0;
        if !has_inputs && listed.resumed_attempt.is_none() {
            return None;
        }

        let key = list.key();
        let shared = self.0.entry(key.clone()).or_insert_with(|| Arc::new(list));
        Some(FetchedProvenance {
            inputs: has_inputs.then_some(key),
            resumed_attempt: listed.resumed_attempt,
            resumed_other_revision: listed.resumed_other_revision,
            list: Arc::clone(shared),
        })
    }

    /// Gives an entry that was read from a record its list.
    pub fn resolve(&self, entry: &mut FetchedProvenance) {
        match entry.inputs.as_ref().and_then(|key| self.0.get(key)) {
            Some(list) => entry.list = Arc::clone(list),
            None => entry.inputs = None,
        }
    }
}

/// The lists that a record with these entries has to hold.
pub(super) fn lists_of<'a>(
    entries: impl Iterator<Item = &'a FetchedProvenance>,
) -> BTreeMap<String, InputList> {
    let mut lists = BTreeMap::new();
    let mut room = MAX_INPUT_VERSIONS;

    for entry in entries {
        let Some(key) = &entry.inputs else { continue };
        if lists.contains_key(key) {
            continue;
        }

        let list = entry.list.first(room);
        room -= list.versions.len();
        lists.insert(key.clone(), list);
    }
    lists
}

impl InputList {
    fn key(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.omitted_count.to_string().as_bytes());

        for version in &self.versions {
            let InputVersion {
                path, url, etag, ..
            } = version;
            let version_id = version.version_id.as_deref().unwrap_or_default();
            let size = version.size;
            let job_id = version.job_id.unwrap_or_default();
            hasher.update(
                format!("\0{path}\0{url}\0{etag}\0{version_id}\0{size}\0{job_id}").as_bytes(),
            );
        }
        hasher.finalize().to_hex().as_str()[..KEY_DIGITS].to_owned()
    }

    /// A copy with at most `count` versions.
    fn first(&self, count: usize) -> Self {
        let versions = Vec::from_iter(self.versions.iter().take(count).cloned());
        let left_out = (self.versions.len() - versions.len()) as u64;
        Self {
            versions,
            omitted_count: self.omitted_count.saturating_add(left_out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(etag: &str, count: usize) -> Provenance {
        let version = InputVersion {
            path: "model".to_owned(),
            url: "s3://lab/model".to_owned(),
            etag: etag.to_owned(),
            size: 3,
            ..InputVersion::default()
        };
        Provenance {
            inputs: vec![version; count],
            ..Provenance::default()
        }
    }

    #[test]
    fn tasks_share_equal_lists_and_the_rest_is_counted_beyond_the_limit() {
        let mut shared = SharedInputs::default();
        assert!(shared.entry(reader("a", 0)).is_none());

        let readers = [
            reader("a", 1),
            reader("a", 1),
            reader("b", MAX_INPUT_VERSIONS + 1),
        ];
        let entries = readers.map(|one| shared.entry(one).unwrap());
        let lists = lists_of(entries.iter());
        assert_eq!(lists.len(), 2);

        // `python/tests/test_provenance.py` expects the same key.
        assert_eq!(lists["465bedfe1740fd24"].versions.len(), 1);
        let large = &lists[entries[2].inputs.as_ref().unwrap()];
        assert_eq!(large.versions.len(), MAX_INPUT_VERSIONS - 1);
        assert_eq!(large.omitted_count, 2);
    }
}
