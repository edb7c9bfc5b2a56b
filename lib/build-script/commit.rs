//! The build script of the programs. It sets `BUILD_RELEASE` to the version and the abbreviated commit, as in
//! `0.2.0 (1d01e218)`. No library uses it, so a new commit rebuilds only programs.
//!
//! `MILLGRID_COMMIT` overrides git, for builds from a tarball. Without either, the commit is `unknown`.

use std::{env, path::Path, process::Command};

/// The length to which a commit's hash is abbreviated.
const DIGITS: usize = 8;

fn main() {
    println!("cargo::rerun-if-env-changed=MILLGRID_COMMIT");
    let given = env::var("MILLGRID_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty());
    let mut commit = given
        .or_else(ask_git)
        .unwrap_or_else(|| "unknown".to_owned());
    if commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        commit.truncate(DIGITS);
    }
    println!(
        "cargo::rustc-env=BUILD_RELEASE={} ({commit})",
        env!("CARGO_PKG_VERSION")
    );
}

fn ask_git() -> Option<String> {
    // A tarball may have been unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo would rerun the script in every build for a path that doesn't exist.
        if let Some(path) =
            git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists())
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
