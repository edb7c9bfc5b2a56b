//! The slow tests of results: the long run of the random test, and their deletion after a restore.

use std::{
    env,
    time::{Duration, UNIX_EPOCH},
};

use e2e::{CommandLine, Grid, Options, until};

use crate::random_results::{self, Plan};

#[test]
fn every_file_names_its_run_after_hundreds_of_random_steps() {
    let seed = match env::var("MILLGRID_TEST_SEED") {
        Ok(seed) => seed.parse().expect("MILLGRID_TEST_SEED is a whole number"),
        Err(_) => UNIX_EPOCH.elapsed().unwrap().as_secs(),
    };

    random_results::run(Plan {
        seed,
        rounds: 10,
        lists_unchanged_jobs: true,
        python_interval: 2,
        comparison_interval: 1,
    });
}

#[test]
fn files_from_before_a_restore_are_deleted_with_their_job() {
    let grid = Grid::start(Options {
        workers: 1,
        ..Options::default()
    });
    let submit = |word: &str| {
        let script = format!("echo {word} > f; exit {{index}}");
        let id = grid.submit_shell(&["--array", "0-1", "--out", "f"], &script);
        grid.millgrid(["wait", &id.to_string()]).exits(1);
        id.to_string()
    };
    let count = |word: &str| grid.stored("results", word).len() + grid.stored("failed", word).len();
    let cleaned = submit("cleaned");
    let removed = submit("removed");
    submit("untouched");

    grid.restore(&grid.back_up());
    assert_eq!(count("cleaned"), 2);
    assert_eq!(count("removed"), 2);

    grid.millgrid(["job", "clean", &cleaned]).ok();
    assert_eq!(count("cleaned"), 0);

    grid.millgrid(["job", "rm", &removed]).ok();
    until("its files are deleted", Duration::from_secs(180), || {
        count("removed") == 0
    });
    assert_eq!(count("untouched"), 2);
}
