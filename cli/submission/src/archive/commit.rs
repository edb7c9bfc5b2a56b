//! The git commit that a project comes from, and whether the project differs from it.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    listing::{Kind, Listing},
    tracked::{self, git},
};

/// The state of a project's repository. The default stands for a project outside any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Commit {
    /// The hash of `HEAD`, in hexadecimal.
    pub hash: String,
    /// Whether a tracked file below the project has changed, or an untracked one is shipped.
    pub is_dirty: bool,
}

impl Commit {
    /// Asks git about a project. `None` without git, or if no commit has anything to do with the project.
    pub fn of(listing: &Listing) -> Option<Self> {
        let root = &listing.root;
        if !root.ancestors().any(is_repository) {
            return None;
        }

        let head = run(git(root).args(["rev-parse", "--verify", "HEAD"]))?;
        let hash = head.trim();
        let is_hash = [40, 64].contains(&hash.len()) && hex::decode(hash).is_ok();
        let tracked = tracked::below(root).ok()?;
        if !is_hash || tracked.is_empty() {
            return None;
        }

        let entries = listing.entries.iter();
        let files = entries.filter(|entry| !matches!(entry.kind, Kind::Directory));
        let shipped = files.map(|entry| root.join(&entry.path)).collect();
        Some(Self {
            hash: hash.to_owned(),
            is_dirty: is_dirty(root, tracked, shipped),
        })
    }
}

fn is_repository(directory: &Path) -> bool {
    directory.join(".git").exists()
}

/// Whether a directory, or a submodule in it, has a changed file or ships one that isn't tracked. So does one that git
/// can't tell about.
fn is_dirty(directory: &Path, tracked: Vec<PathBuf>, mut shipped: Vec<PathBuf>) -> bool {
    if changes(directory).is_none_or(|changes| !changes.is_empty()) {
        return true;
    }

    let tracked = BTreeSet::from_iter(tracked);
    let is_submodule = |path: &&PathBuf| !path.is_symlink() && is_repository(path);
    for submodule in tracked.iter().filter(is_submodule) {
        let is_inside = |file: &mut PathBuf| file.starts_with(submodule);
        let inside = shipped.extract_if(.., is_inside).collect();

        let Ok(of_submodule) = tracked::below(submodule) else {
            return true;
        };
        if is_dirty(submodule, of_submodule, inside) {
            return true;
        }
    }

    shipped.iter().any(|file| !tracked.contains(file))
}

/// The changes of the tracked files below a directory, as `git status` lists them.
fn changes(directory: &Path) -> Option<String> {
    let mut status = git(directory);

    // Comparing a file can start a filter that the repository configures, and writing the index a hook.
    status.env("GIT_OPTIONAL_LOCKS", "0");
    let keys = run(git(directory).args(["config", "--name-only", "--list"]))?;
    for key in keys.lines().filter(|key| key.starts_with("filter.")) {
        if key.contains('=') {
            return None;
        }
        status.arg("-c").arg(format!("{key}="));
    }

    run(status.args([
        "status",
        "--porcelain",
        "--no-renames",
        "--untracked-files=no",
        "--ignore-submodules=dirty",
        ".",
    ]))
}

/// The output of a command that has succeeded, if it is text.
fn run(command: &mut Command) -> Option<String> {
    let output = command.output().ok()?;
    if !output.status.success() {
        return None;
    }

    String::from_utf8(output.stdout).ok()
}

#[cfg(test)]
mod tests {
    use test_needs::Need;

    use super::*;
    use crate::archive::Packing;

    #[test]
    fn a_project_is_dirty_if_it_ships_anything_that_its_commit_lacks() {
        if !Need::Program("git").is_met() {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let commit_after = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-ec", script]).current_dir(&root);
            assert!(run(&mut shell).is_some(), "{script}");
            Commit::of(&Listing::of(root.clone(), Packing::Project).unwrap())
        };

        let first = "echo a > code; echo out > .millgridignore; echo 'code filter=spy' > .gitattributes; git init -q";
        assert_eq!(commit_after(first), None);

        let commit =
            "git add .; git -c user.name=a -c user.email=a@b -c commit.gpgsign=false commit -qm a";
        let clean = commit_after(commit).unwrap();
        assert!(!clean.is_dirty);

        let spy = "git config filter.spy.clean 'touch .git/ran; cat'; git config filter.spy.required true";
        for (script, is_dirty) in [
            ("mkdir out; touch out/result", false),
            ("touch new", true),
            ("rm new; echo b > code", true),
            (spy, true),
            ("echo a > code", false),
        ] {
            let expected = Commit {
                is_dirty,
                ..clean.clone()
            };
            assert_eq!(commit_after(script), Some(expected), "{script}");
        }
        assert!(!root.join(".git/ran").exists());
    }
}
