//! The files that git tracks, which `.gitignore` doesn't apply to.

use std::{
    env,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::Command,
};

/// A git command for a directory, which starts no program that the repository configures to read its index.
pub(super) fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    // In a hook, these name the hook's repository.
    for (name, _) in env::vars_os() {
        if name.as_bytes().starts_with(b"GIT_") && !name.as_bytes().starts_with(b"GIT_CONFIG") {
            git.env_remove(name);
        }
    }
    // Reading the index can start two configured programs: a file system monitor, and the transport of a partial clone.
    git.env("GIT_NO_LAZY_FETCH", "1")
        .env("GIT_ALLOW_PROTOCOL", "");
    git.arg("-C").arg(directory).args(["-c", "core.fsmonitor="]);
    git
}

/// The tracked files and submodules below a directory of a repository, or the reason why git can't list them.
pub(super) fn below(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let output = git(directory)
        .args(["ls-files", "-z"])
        .output()
        .map_err(|error| format!("can't run git: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr)
            .lines()
            .next()
            .unwrap_or("git failed")
            .to_owned());
    }
    let names = output
        .stdout
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty());
    Ok(names
        .map(|name| directory.join(OsStr::from_bytes(name)))
        .collect())
}
