//! The long run of the random test of results.

use std::{env, time::UNIX_EPOCH};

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
    });
}
