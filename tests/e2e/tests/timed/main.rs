//! Tests that measure times. `cargo xtask test` runs them last, while nothing else runs.
#![allow(clippy::unwrap_used)]

mod attacks;
mod dev;
mod large_submits;
mod leaders;
mod sharing;

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use e2e::{Grid, Options, Test};

/// The timeout for conditions that should hold at once.
const SHORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a grid once no other test of this program runs.
#[track_caller]
fn start_alone(options: Options) -> (MutexGuard<'static, ()>, Test) {
    static TURN: Mutex<()> = Mutex::new(());
    (
        TURN.lock().unwrap_or_else(PoisonError::into_inner),
        Grid::start(options),
    )
}
