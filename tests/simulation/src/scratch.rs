//! The scratch space that a worker's attempts use, judged only by the inputs and effects of its agent.

use std::collections::BTreeMap;

use worker_core::{Effect, Input, Key};

/// The attempts that the present agent has prepared. Nodes are left out: no effect shows that one is returned.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    directories: BTreeMap<Key, Directory>,
}

#[derive(Debug)]
struct Directory {
    size_gib: u64,
    /// Whether the attempt is prepared, runs or uploads.
    is_in_use: bool,
}

impl Scratch {
    pub(crate) fn used_gib(&self) -> u64 {
        let in_use = self.directories.values().filter(|one| one.is_in_use);
        in_use.map(|one| one.size_gib).sum()
    }

    pub(crate) fn note_input(&mut self, input: &Input) {
        match input {
            Input::Prepared {
                key,
                result: Err(_),
            }
            | Input::Exited { key, .. }
            | Input::StagedOut { key, .. } => self.set_in_use(key, false),
            _ => {}
        }
    }

    pub(crate) fn note_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Prepare { task } | Effect::PrepareAfterCleanup { task } => {
                let is_node = task.job.spec.as_ref().is_some_and(|spec| spec.nodes > 0);
                let directory = Directory {
                    size_gib: task.resources.scratch_gib,
                    is_in_use: true,
                };
                if !is_node && directory.size_gib > 0 {
                    self.directories.insert(task.key, directory);
                }
            }
            Effect::StageOut { key } => self.set_in_use(key, true),
            Effect::BreakOff { key } | Effect::Discard { key, .. } => {
                self.directories.remove(key);
            }
            _ => {}
        }
    }

    fn set_in_use(&mut self, key: &Key, is_in_use: bool) {
        if let Some(directory) = self.directories.get_mut(key) {
            directory.is_in_use = is_in_use;
        }
    }
}
