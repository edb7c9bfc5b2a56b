//! A worker that loses its session with open uploads, and comes back after another attempt has published.

use std::{fs, path::PathBuf};

use e2e::{Bucket, CommandLine, Grid, text, until};

use super::script::TIMEOUT;

/// Lets the first attempt exit with 0.
const GATE: &str = "fencing-gate";

/// The first attempt of a job, on a worker that is paused.
pub struct PausedAttempt {
    job: u64,
    worker: String,
    directory: PathBuf,
}

/// Pauses a worker whose task streams two outputs. The worker is cordoned, so that other jobs don't wait for it.
pub fn pause_an_attempt(grid: &Grid) -> PausedAttempt {
    let script = format!(
        "mkdir res; cd res
        if [ $MILLGRID_ATTEMPT != 1 ]; then echo later > both; exit; fi
        echo lost | tee both > only-lost
        until [ -e {} ]; do sleep 0.1; done",
        grid.file(GATE).display()
    );
    let job = grid.submit_shell(&["--out-stream", "res/*=s3://dev/fenced/"], &script);

    let bucket = Bucket::of(grid);
    until("both uploads have begun", TIMEOUT, || {
        bucket.open_uploads("fenced/both") == 1 && bucket.open_uploads("fenced/only-lost") == 1
    });

    let worker = text(&grid.task(job), "worker").to_owned();
    let directory = grid.state().join(format!("{worker}/tasks/{job}.0.1"));
    assert!(directory.is_dir(), "no {}", directory.display());

    grid.millgrid(["worker", "cordon", &worker]).ok();
    grid.dev("pause", &[&worker]).ok();

    PausedAttempt {
        job,
        worker,
        directory,
    }
}

pub fn a_lost_attempt_publishes_nothing(grid: &Grid, paused: &PausedAttempt) {
    grid.succeeds(paused.job, TIMEOUT);
    let task = grid.task(paused.job);
    assert_eq!(task["attempt_list"][0]["cause"], "worker_lost", "{task}");

    fs::write(grid.file(GATE), "").unwrap();
    grid.millgrid(["worker", "uncordon", &paused.worker]).ok();
    grid.dev("resume", &[&paused.worker]).ok();
    until("the worker has dropped the lost attempt", TIMEOUT, || {
        !paused.directory.exists()
    });

    let bucket = Bucket::of(grid);
    assert_eq!(bucket.keys("fenced/"), ["fenced/both"]);
    assert_eq!(bucket.get("fenced/both"), "later\n");
}
