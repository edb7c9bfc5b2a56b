//! What comes from outside, as a fuzzer sees it: a target takes any bytes, and may neither panic nor take long.
//!
//! `cargo xtask fuzz` runs one for as long as it is told, led by the ways that bytes find through the code; the tests of
//! this crate run each for a moment without that.

mod calls;
mod door;
mod globs;
mod keeper;
mod logs;
mod ranges;
mod texts;

/// A fuzz target: code that reads untrusted bytes.
#[derive(Clone, Copy)]
pub struct Target {
    /// As for `cargo xtask fuzz NAME`.
    pub name: &'static str,
    /// Reads the bytes, and panics where what came of them is wrong.
    pub run: fn(&[u8]),
    /// Bytes to begin with: well-formed ones, which random changes spoil in interesting places.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: [Target; 8] = [
    Target { name: "calls", run: calls::client, seeds: calls::client_seeds },
    Target { name: "workers", run: calls::worker, seeds: calls::worker_seeds },
    Target { name: "door", run: door::run, seeds: door::seeds },
    Target { name: "ranges", run: ranges::run, seeds: ranges::seeds },
    Target { name: "placeholders", run: texts::run, seeds: texts::seeds },
    Target { name: "globs", run: globs::run, seeds: globs::seeds },
    Target { name: "logs", run: logs::run, seeds: logs::seeds },
    Target { name: "keeper", run: keeper::run, seeds: keeper::seeds },
];
