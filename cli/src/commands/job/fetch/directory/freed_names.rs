//! Gives a file or directory its own name back, once the one that had taken that name is gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use cli_base::{failure::Failure, local::destination};

use super::Directory;
use crate::commands::job::fetch::{fetched::Fetched, record::FetchedAttempt};

/// The new last part of each place that is renamed.
#[derive(Default)]
pub struct Renames(BTreeMap<String, String>);

impl Directory<'_> {
    /// Renames those of a complete fetch's files and directories whose own names are free.
    pub(super) fn take_freed_names(&self, fetched: &mut Fetched) -> Result<(), Failure> {
        // The links of a checkpoint lead to the changed names.
        let has_links = fetched.files().any(|file| file.link.is_some());
        if !fetched.is_finished || !fetched.missing.is_empty() || has_links {
            return Ok(());
        }

        let renames = self.freed(fetched);
        if renames.0.is_empty() {
            return Ok(());
        }
        let Ok(Some(mut record)) = Self::read(self.path) else {
            return Ok(());
        };

        let mut meanwhile = record.clone();
        meanwhile.suspend(|file| renames.apply(&file.path) != file.path);
        let mut moved = meanwhile.pending.clone();
        renames.apply_to(moved.iter_mut().flat_map(|job| &mut job.tasks));
        meanwhile.pending.append(&mut moved);
        self.write(&meanwhile)?;

        // A directory's entries go first, while their places are valid.
        for (place, name) in renames.0.into_iter().rev() {
            let from = self.path.join(&place);
            if fs::rename(&from, from.with_file_name(&name)).is_ok() {
                fetched.renames.0.insert(place, name);
            }
        }

        fetched.renames.apply_to(fetched.attempts.values_mut());
        let recorded = record.jobs.iter_mut().flat_map(|job| &mut job.tasks);
        fetched.renames.apply_to(recorded);
        self.write(&record)
    }

    /// The changed names of this fetch that no entry of their directories is in the way of.
    fn freed(&self, fetched: &Fetched) -> Renames {
        let mut changed = BTreeMap::new();
        for file in fetched.files().filter(|file| file.original_path.is_some()) {
            let parts = file.path.split('/').zip(file.original().split('/'));
            for (place, (part, name)) in places(&file.path).zip(parts) {
                if self.names.disk().was_taken(name, part) {
                    changed.insert(place.to_owned(), name.to_owned());
                }
            }
        }

        let mut keys_by_directory = BTreeMap::new();
        changed.retain(|place, name| {
            let Ok(path) = destination::below(self.path, place) else {
                return false;
            };

            let keys = keys_by_directory
                .entry(path.with_file_name(""))
                .or_insert_with_key(|directory| self.keys_in(directory).ok());
            let key = self.names.disk().key(name);
            keys.as_mut().is_some_and(|keys| keys.insert(key))
        });
        Renames(changed)
    }

    /// The keys of a directory's entries. Asking the disk for a name would miss those that only the next fetch takes for it.
    fn keys_in(&self, directory: &Path) -> io::Result<BTreeSet<String>> {
        let key = |entry: fs::DirEntry| self.names.disk().key(&entry.file_name().to_string_lossy());
        fs::read_dir(directory)?
            .map(|entry| entry.map(key))
            .collect()
    }
}

impl Renames {
    /// A path after the renames.
    pub fn apply(&self, path: &str) -> String {
        let parts = places(path).zip(path.split('/'));
        let renamed = parts.map(|(place, part)| self.0.get(place).map_or(part, String::as_str));
        Vec::from_iter(renamed).join("/")
    }

    fn apply_to<'a>(&self, tasks: impl Iterator<Item = &'a mut FetchedAttempt>) {
        for task in tasks {
            for file in &mut task.files {
                let original = file.original().to_owned();
                file.path = self.apply(&file.path);
                file.original_path = (original != file.path).then_some(original);
            }
            task.files.sort_by(|one, other| one.path.cmp(&other.path));
        }
    }
}

/// `a`, `a/b` and `a/b/c` for `a/b/c`.
fn places(path: &str) -> impl Iterator<Item = &str> {
    super::commit::parents(path).chain([path])
}
