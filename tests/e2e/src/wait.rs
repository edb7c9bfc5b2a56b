//! Waiting for a condition, never for a time.

use std::{
    thread,
    time::{Duration, Instant},
};

/// The bounds of the pause between two polls.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Looks until `condition` holds; panics with `what` after `limit`.
#[track_caller]
pub fn until(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    eventually(what, limit, || condition().then_some(()));
}

/// Looks until `condition` has something; panics with `what` after `limit`.
#[track_caller]
pub fn eventually<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        if let Some(found) = condition() {
            return found;
        }
        assert!(start.elapsed() < limit, "not within {limit:?}: {what}");
        // Most conditions start `millgrid`, so a long wait backs off. A cheap one, such as reading a file, stays prompt.
        let pause = (start.elapsed() / 4)
            .min(polled.elapsed() * 50)
            .clamp(MIN_PAUSE, MAX_PAUSE);
        thread::sleep(pause.min(limit.saturating_sub(start.elapsed())));
    }
}
