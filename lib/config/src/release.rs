//! The release of the running program, as in `0.2.0 (1d01e218)`.
//!
//! Only a program's `main` is compiled with the commit, so that a new commit compiles no library again. The release is a
//! constant of the process, which `main` sets before anything else.

use std::sync::OnceLock;

/// The release and the commit of a process that has no such `main`, as in a unit test.
const UNKNOWN: &str = "unknown";

static RELEASE: OnceLock<&'static str> = OnceLock::new();

/// Sets the release, which must be one literal: `millgrid aws up` searches the programs' files for it.
pub fn set(release: &'static str) {
    RELEASE.set(release).expect("only `main` sets the release");
}

/// The version and the commit.
pub fn name() -> &'static str {
    RELEASE.get().copied().unwrap_or(UNKNOWN)
}

/// The abbreviated commit.
pub fn commit() -> &'static str {
    name()
        .split_once(" (")
        .and_then(|(_, rest)| rest.strip_suffix(')'))
        .unwrap_or(UNKNOWN)
}
