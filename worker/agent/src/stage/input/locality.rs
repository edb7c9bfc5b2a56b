//! The inputs of a task that are large enough for the leader to know that this worker holds them.

use std::path::PathBuf;

use proto::{
    locality::{CACHED_INPUTS, LARGE_INPUT_MIB, fingerprint},
    v1::{self, CachedInput},
};
use walkdir::WalkDir;
use worker_core::{Input, Task, outputs::parts};

use super::cache::LARGE_INPUTS;
use crate::{
    files,
    launch::{Plan, Values},
    stage::Stage,
};

/// Files of one task that are measured; many inputs may share a large folder.
const MEASURED_FILES: usize = 100_000;

impl Stage {
    /// Measures the inputs that were staged into `work`, before their task starts; absent if none is large.
    pub async fn large_inputs(&self, task: &Task, plan: &Plan, work: PathBuf) -> Option<Input> {
        if plan.spec().inputs.is_empty() {
            return None;
        }
        let values = Values::new(task).ok()?;
        let locate = |input: &v1::Input| {
            let path = work.join(parts(&values.expand(&input.path).ok()?)?.join("/"));
            Some((
                fingerprint(&input.source, task.key.job, task.index, || task.row.clone()),
                path,
            ))
        };
        let located = plan
            .spec()
            .inputs
            .iter()
            .take(CACHED_INPUTS)
            .filter_map(locate)
            .collect();
        let inputs = tokio::task::spawn_blocking(move || measure(located))
            .await
            .ok()?;
        (!inputs.is_empty()).then_some(Input::Cached {
            inputs,
            cache_mib: self.inner.cache.limit >> 20,
        })
    }

    /// Notes for the next agent which large inputs the cache holds.
    pub fn note_large_inputs(&self, inputs: &[CachedInput]) {
        let pairs: Vec<(u64, u32)> = inputs
            .iter()
            .map(|input| (input.fingerprint, input.size_mib))
            .collect();
        let text = serde_json::to_vec(&pairs).expect("numbers can be encoded");
        if let Err(error) = files::replace(&self.inner.cache_dir.join(LARGE_INPUTS), &text) {
            tracing::warn!(%error, "cannot save the list of cached inputs");
        }
    }

    /// The large inputs noted by an earlier agent. The list only guides placement, so an unreadable one is empty.
    pub fn noted_large_inputs(&self) -> Input {
        let text = files::read(&self.inner.cache_dir.join(LARGE_INPUTS)).unwrap_or_default();
        let pairs: Vec<(u64, u32)> = serde_json::from_slice(&text).unwrap_or_default();
        let inputs = pairs
            .into_iter()
            .map(|(fingerprint, size_mib)| CachedInput {
                fingerprint,
                size_mib,
            });
        Input::Cached {
            inputs: inputs.take(CACHED_INPUTS).collect(),
            cache_mib: self.inner.cache.limit >> 20,
        }
    }
}

fn measure(located: Vec<(u64, PathBuf)>) -> Vec<CachedInput> {
    let mut left = MEASURED_FILES;
    let large = |(fingerprint, path)| {
        let entries = WalkDir::new(path)
            .follow_root_links(false)
            .into_iter()
            .take(left)
            .inspect(|_| left -= 1);
        let bytes = entries
            .filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len()))
            .fold(0, u64::saturating_add);
        let size_mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        (size_mib >= LARGE_INPUT_MIB).then_some(CachedInput {
            fingerprint,
            size_mib,
        })
    };
    located.into_iter().filter_map(large).collect()
}
