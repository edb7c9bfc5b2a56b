//! Selects the outputs among a task's files, and derives their keys.
//!
//! A link stands for what it points to, as long as that is in the task's directory; one that leads elsewhere is refused
//! by its name.

use std::{
    collections::{HashMap, hash_map::Entry},
    fs::Metadata,
    os::unix::fs::MetadataExt,
    path::Path,
};

use walkdir::{DirEntry, WalkDir};
use worker_core::outputs::{self, Glob};

use crate::{
    files::is_image_link,
    stage::{ResolvedOutput, StageFailure, place, store::object::ObjectUrl},
};

/// The most files that one attempt may leave; more are refused.
const MAX_FILES: usize = 100_000;
/// S3's limit on a key, in bytes of UTF-8.
pub const MAX_KEY_BYTES: usize = 1_024;

/// A file that is to become an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::stage) struct Selected {
    /// The path, relative to the task's directory.
    pub path: String,
    pub object: ObjectUrl,
    /// The file's size when it was found, in bytes.
    pub size: u64,
    /// Whether the object is to be marked as executable.
    pub executable: bool,
    /// See [`ResolvedOutput::to_grid`].
    pub to_grid: bool,
}

/// Whether it is clear without a walk that there are no outputs, and that this is fine.
pub(in crate::stage) fn leaves_nothing(directory: &Path, outputs: &[ResolvedOutput]) -> bool {
    // The agent's main thread calls this, and a link may lead to a share that hangs.
    let is_absent = |path: &Path| !crate::files::shares::has_link(path) && !path.exists();
    let nothing = |output: &ResolvedOutput| {
        let folder = outputs::folder(&output.glob);
        output.optional
            && folder.is_some_and(|folder| !folder.is_empty() && is_absent(&directory.join(folder)))
    };
    outputs.iter().all(nothing)
}

/// All outputs, in the order of their definitions and then of their paths.
pub(in crate::stage) fn select(
    directory: &Path,
    outputs: &[ResolvedOutput],
) -> Result<Vec<Selected>, StageFailure> {
    let mut all = Vec::new();
    let mut paths_by_url = HashMap::new();

    for output in outputs {
        let found = Pattern::parse(output)?.matches(directory)?;
        if found.is_empty() && !output.optional {
            let what = "no file matches this output";
            return Err(StageFailure::permanent(&output.glob, what));
        }

        for selected in found {
            if output.leaves_to_calls(&selected.path, outputs) {
                continue;
            }

            let is_new = claim_url(&mut paths_by_url, &selected, output)?;
            if is_new {
                all.push(selected);
            }
        }
    }

    if all.len() > MAX_FILES {
        let what = format!("{} files; at most {MAX_FILES} are allowed", all.len());
        return Err(StageFailure::permanent("outputs", what));
    }
    Ok(all)
}

/// Reserves a file's URL for it. Returns false if the same file has it already, and fails if another one does.
fn claim_url(
    paths_by_url: &mut HashMap<String, String>,
    selected: &Selected,
    output: &ResolvedOutput,
) -> Result<bool, StageFailure> {
    let taken = match paths_by_url.entry(selected.object.to_string()) {
        Entry::Occupied(taken) => taken,
        Entry::Vacant(free) => {
            free.insert(selected.path.clone());
            return Ok(true);
        }
    };

    // One output may name a directory, and another a file in it.
    let other_path = taken.get();
    if output.current_staging && *other_path == selected.path {
        return Ok(false);
    }

    let what = format!(
        "both `{other_path}` and `{}` would be stored there",
        selected.path
    );
    Err(StageFailure::permanent(taken.key(), what))
}

/// Whether XML 1.0 allows a character (section 2.2 of the standard).
pub(in crate::stage) fn is_xml(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

struct Pattern<'a> {
    output: &'a ResolvedOutput,
    glob: Glob,
}

impl Pattern<'_> {
    fn parse(output: &ResolvedOutput) -> Result<Pattern<'_>, StageFailure> {
        let glob = output.parse_glob()?;
        Ok(Pattern { output, glob })
    }

    fn matches(&self, directory: &Path) -> Result<Vec<Selected>, StageFailure> {
        let root = directory.join(self.glob.folder());
        if !root.is_dir() {
            return Ok(Vec::new());
        }
        self.check_link(directory, &root)?;

        let mut found = Vec::new();
        let mut links = FollowedLinks::default();
        let mut walk = WalkDir::new(root)
            .follow_links(true)
            .sort_by_file_name()
            .into_iter();

        while let Some(entry) = walk.next() {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    self.pass_over(directory, &error)?;
                    continue;
                }
            };
            let Ok(path) = entry.path().strip_prefix(directory) else {
                continue;
            };

            let is_folder = entry.file_type().is_dir();
            if !self.wants(&entry, path) {
                if is_folder {
                    walk.skip_current_dir();
                }
                continue;
            }

            links.visit(&entry);
            if entry.path_is_symlink() {
                self.check_link(directory, entry.path())?;
                if is_folder && holds_itself(entry.path()) {
                    walk.skip_current_dir();
                    continue;
                }
                links.follow(&entry);
            }

            self.check_count(links.entries_behind.max(found.len()))?;
            if entry.file_type().is_file() {
                found.push(self.selected(path, entry.metadata().ok())?);
            }
        }
        Ok(found)
    }

    /// Whether the glob matches a file, or may match something below a folder. Links into an image are left out.
    fn wants(&self, entry: &DirEntry, path: &Path) -> bool {
        let fits_glob = if entry.file_type().is_dir() {
            self.glob.reaches(path)
        } else {
            self.glob.names(path)
        };
        if !fits_glob {
            return false;
        }

        let leads_into_image = entry.path_is_symlink() && is_image_link(entry.path());
        !leads_into_image
    }

    fn check_count(&self, count: usize) -> Result<(), StageFailure> {
        if count <= MAX_FILES {
            return Ok(());
        }

        let what =
            format!("too many files; at most {MAX_FILES} are allowed, those behind links included");
        Err(StageFailure::permanent(&self.output.glob, what))
    }

    fn selected(&self, path: &Path, facts: Option<Metadata>) -> Result<Selected, StageFailure> {
        let Some(path) = path.to_str() else {
            let what = format!("the name of {} is not UTF-8", path.display());
            return Err(StageFailure::permanent(&self.output.glob, what));
        };
        let object = self.output.object(&self.glob, path)?;
        if let Some(character) = object.key.chars().find(|character| !is_xml(*character)) {
            let what = format!(
                "a key can't contain {character:?}, because S3 answers in XML; rename {path:?}"
            );
            return Err(StageFailure::permanent("outputs", what));
        }
        if object.key.len() > MAX_KEY_BYTES {
            // The reason comes before the path, because the grid keeps only the start of a message.
            let what = format!(
                "a key of {} bytes exceeds S3's limit of {MAX_KEY_BYTES}; shorten the prefix or the path `{path}`",
                object.key.len()
            );
            return Err(StageFailure::permanent("outputs", what));
        }
        let (size, mode) = facts.map_or((0, 0), |facts| (facts.len(), facts.mode()));
        Ok(Selected {
            path: path.to_owned(),
            object,
            size,
            executable: self.output.current_staging && mode & 0o100 != 0,
            to_grid: self.output.to_grid,
        })
    }

    /// Refuses what is not in the task's directory, whatever its path says.
    fn check_link(&self, directory: &Path, path: &Path) -> Result<(), StageFailure> {
        match place::leads_inside(directory, path) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let name = path
                    .strip_prefix(directory)
                    .unwrap_or(path)
                    .to_string_lossy();
                let what =
                    "is a link that leads out of the task's directory; copy what it points to";
                Err(StageFailure::permanent(name.trim_end_matches('/'), what))
            }
            Err(error) => Err(StageFailure::of_disk(&self.output.glob, &error)),
        }
    }

    /// Handles an error of the walk. Link cycles, and broken links that the glob doesn't match, are ignored.
    fn pass_over(&self, directory: &Path, error: &walkdir::Error) -> Result<(), StageFailure> {
        let is_link = |path: &&Path| {
            path.symlink_metadata()
                .is_ok_and(|found| found.is_symlink())
        };
        let Some(path) = error.path().filter(is_link) else {
            return Err(StageFailure::transient(&self.output.glob, error));
        };
        let name = path.strip_prefix(directory).unwrap_or(path);
        if error.loop_ancestor().is_some() || !self.glob.names(name) || is_image_link(path) {
            return Ok(());
        }
        Err(StageFailure::permanent(
            &name.to_string_lossy(),
            "is a link that leads nowhere; remove it, or create its target",
        ))
    }
}

/// Counts the entries that a walk sees behind links, because a few links can make a huge tree.
#[derive(Default)]
struct FollowedLinks {
    /// The depth of the outermost link that the walk is behind.
    depth: Option<usize>,
    entries_behind: usize,
}

impl FollowedLinks {
    fn visit(&mut self, entry: &DirEntry) {
        let is_behind_link = self.depth.is_some_and(|depth| entry.depth() > depth);
        if is_behind_link {
            self.entries_behind += 1;
        } else {
            self.depth = None;
        }
    }

    fn follow(&mut self, link: &DirEntry) {
        self.depth = self.depth.or(Some(link.depth()));
    }
}

/// Whether a link points to one of its own ancestors, whose files are reachable without it.
fn holds_itself(link: &Path) -> bool {
    let parent = link.parent().and_then(|parent| parent.canonicalize().ok());
    link.canonicalize()
        .is_ok_and(|folder| parent.is_some_and(|parent| parent.starts_with(folder)))
}

#[cfg(test)]
mod tests;
