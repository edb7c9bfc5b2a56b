//! Fair share by the weights of queues.

use std::time::{Duration, Instant};

use e2e::{CommandLine, Options, until, whole};

use crate::{SHORT_TIMEOUT, start_alone};

/// The window over which the promised shares are measured.
const WINDOW: Duration = Duration::from_secs(60);

#[test]
fn saturated_queues_share_by_their_weights() {
    let (_turn, grid) = start_alone(Options {
        workers: 2,
        cpus: 2,
        ..Options::default()
    });
    grid.millgrid(["queue", "create", "three", "--weight", "3"])
        .ok();
    grid.millgrid(["queue", "create", "one", "--weight", "1"])
        .ok();
    let submit =
        |queue: &str| grid.submit(&["--queue", queue, "--array", "0-99999", "--", "sleep", "0.1"]);
    let jobs = [submit("one"), submit("three")];
    let ended = || jobs.map(|id| whole(&grid.job(id)["tasks"], "succeeded"));
    until("both run", SHORT_TIMEOUT, || {
        ended().iter().all(|count| *count >= 10)
    });
    let start = Instant::now();
    let before = ended();
    until("they ran for a while", WINDOW + SHORT_TIMEOUT, || {
        start.elapsed() >= WINDOW
    });
    let after = ended();
    let counts = [after[0] - before[0], after[1] - before[1]];
    grid.millgrid(["cancel", &jobs[0].to_string(), &jobs[1].to_string()])
        .ok();
    assert!(
        counts.iter().all(|count| *count >= 100),
        "too few ends to tell: {counts:?}"
    );
    let part = counts[1] as f64 / (counts[0] + counts[1]) as f64;
    assert!(
        (0.7125..=0.7875).contains(&part),
        "3 of 4 within 5 %: {part} of {counts:?}"
    );
    for id in jobs {
        grid.wait_for_end(id, SHORT_TIMEOUT);
    }
}
