//! The data that only the store has once machines are lost: logs, backups and the history.

use e2e::{Bucket, CommandLine, Grid, until, whole};

use super::script::{TIMEOUT, run_script};

const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
const LOGS: &str = ".millgrid/logs/";

/// A short log is a range of a bundle, and a long one is an object of its own.
pub fn logs_outlive_their_workers(grid: &Grid) {
    let bucket = Bucket::of(grid);
    let earlier_keys = bucket.keys(LOGS);
    let short = grid.submit(&["--", "echo", "bundled"]);
    let long = grid.submit(&["--", "seq", "100000"]);
    grid.succeeds(short, TIMEOUT);
    grid.succeeds(long, TIMEOUT);

    let attempt = whole(&grid.task(long), "attempt");
    let long_name = format!("/{long}.0.{attempt}.stdout");
    until("both logs are stored", TIMEOUT, || {
        let mut keys = bucket.keys(LOGS);
        // Copies of running logs may be deleted at any moment.
        keys.retain(|key| !earlier_keys.contains(key) && !key.contains("/running/"));

        let has_long = keys.iter().any(|key| key.ends_with(&long_name));
        has_long && keys.iter().any(|key| bucket.get(key).contains("bundled"))
    });

    for worker in WORKERS {
        grid.dev("kill", &[worker]).ok();
    }
    let read = |job: u64| grid.millgrid(["logs", &job.to_string(), "--timeout", "30s"]);
    let short_log = read(short);
    let long_log = read(long);
    for worker in WORKERS {
        grid.dev("restart", &[worker]).ok();
    }

    assert_eq!(short_log.ok().stdout, "bundled\n");
    assert_eq!(long_log.ok().stdout.lines().count(), 100_000);
}

pub fn a_backup_restores_jobs_and_the_history(grid: &Grid) {
    let archived = grid.submit_shell(&["--out", "n"], "echo 7 > n");
    grid.succeeds(archived, TIMEOUT);
    let held = grid.submit(&["--hold", "--", "true"]);

    grid.millgrid(["cluster", "history", "--keep-jobs", "0"])
        .ok();
    until("the job is in the history", TIMEOUT, || {
        let retry = grid.millgrid(["retry", &archived.to_string(), "--failed"]);
        retry.stderr.contains("moved to the history")
    });
    until("every coordinator has the history", TIMEOUT, || {
        let history = grid.json(&["cluster", "history"]);
        history["settled_segments"] == history["segments"]
    });

    let backup = grid.back_up();
    let listed = grid
        .millgrid(["cluster", "backup", "ls", "-o", "json"])
        .ok();
    assert!(listed.stdout.contains(&backup), "{}", listed.stdout);

    let restored = grid.restore(&backup);
    assert!(!restored.contains("lost segments"), "{restored}");
    assert_eq!(grid.job(held)["state"], "queued");
    assert_eq!(grid.job(archived)["state"], "succeeded");

    let script = format!(
        "millgrid fetch {archived} --to fetched; cat fetched/n
        millgrid run --in job:{archived}/n -- cat n"
    );
    assert_eq!(run_script(grid, "restore", &script).stdout, "7\n7\n");
}
