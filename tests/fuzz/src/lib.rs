//! Fuzz targets for external input: a target takes any bytes, and may neither panic nor take long.
//!
//! `cargo xtask fuzz` runs a target for a given time, guided by coverage; the tests of this crate run each target
//! briefly without that guidance.

mod calls;
mod globs;
mod keeper;
mod logs;
mod ranges;
mod texts;
mod unauthenticated;

/// A fuzz target: code that reads untrusted bytes.
#[derive(Clone, Copy)]
pub struct Target {
    /// The name for `cargo xtask fuzz NAME`.
    pub name: &'static str,
    /// Processes the bytes, and panics if the result is wrong.
    pub run: fn(&[u8]),
    /// Bytes to begin with: well-formed ones, which random changes spoil in interesting places.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: [Target; 8] = [
    Target {
        name: "calls",
        run: calls::client,
        seeds: calls::client_seeds,
    },
    Target {
        name: "workers",
        run: calls::worker,
        seeds: calls::worker_seeds,
    },
    Target {
        name: "door",
        run: unauthenticated::run,
        seeds: unauthenticated::seeds,
    },
    Target {
        name: "ranges",
        run: ranges::run,
        seeds: ranges::seeds,
    },
    Target {
        name: "placeholders",
        run: texts::run,
        seeds: texts::seeds,
    },
    Target {
        name: "globs",
        run: globs::run,
        seeds: globs::seeds,
    },
    Target {
        name: "logs",
        run: logs::run,
        seeds: logs::seeds,
    },
    Target {
        name: "keeper",
        run: keeper::run,
        seeds: keeper::seeds,
    },
];
