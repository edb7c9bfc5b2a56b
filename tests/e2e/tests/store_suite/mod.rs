//! Everything that Millgrid does with S3, as cases that are the same for every store.
//!
//! A store's cases share one server and one grid. Each runs in a thread of its name, so one run reports all that fail.

mod doctor;
mod fencing;
mod inputs;
mod outputs;
mod recovery;
mod reruns;
mod script;

use std::{sync::Mutex, thread};

use e2e::{Grid, Options, Store, follow_pages};

/// More cases at once would only slow each other down on two cores.
const CONCURRENT_CASES: usize = 4;

type Case = (&'static str, fn(&Grid));

/// The cases that don't disturb each other.
const INDEPENDENT_CASES: &[Case] = &[
    ("reuse", reruns::both_steps_of_a_pipeline_are_reused),
    ("retry", reruns::a_retry_keeps_earlier_results),
    (
        "retry with a destination",
        reruns::a_retry_keeps_earlier_outputs_with_a_destination,
    ),
    ("checkpoint", reruns::a_checkpoint_is_restored_and_deleted),
    (
        "checkpoint of a removed job",
        reruns::the_checkpoint_of_a_removed_job_is_deleted,
    ),
    ("cp", inputs::cp_copies_both_ways),
    ("inputs", inputs::objects_and_prefixes_reach_a_task),
    ("missing input", inputs::a_missing_object_fails_its_task),
    ("shipping", inputs::a_project_and_a_local_file_are_shipped),
    ("empty output", outputs::an_empty_file_is_published),
    ("small output", outputs::a_small_file_is_published),
    (
        "multipart output",
        outputs::a_file_of_two_parts_is_published,
    ),
    ("directory", outputs::a_directory_is_published),
    ("long manifest", outputs::many_files_are_published),
    ("odd names", outputs::files_with_odd_names_are_published),
    ("streamed output", outputs::a_stream_appears_at_the_end),
    ("cancelled stream", outputs::a_cancelled_stream_is_aborted),
    ("failed task", outputs::a_failed_tasks_files_are_kept_apart),
    ("clean", outputs::results_are_fetched_until_they_are_cleaned),
];

/// Prints the jobs that didn't succeed, and the warnings of the grid's processes.
const DIAGNOSE: &str = r#"export MILLGRID_TIMEOUT=10s
for job in $(millgrid ls --all --limit 100 -s failed,running,queued -o id); do millgrid explain $job; done 2>&1
grep -E 'WARN|ERROR' ../state/log/*.log | cut -c 1-500 | tail -n 60"#;

/// Runs all cases on one store.
pub fn run(store: Store) {
    let options = Options {
        cpus: 4,
        ..Options::default()
    };

    store.with_grid(options, |grid| {
        let report = Report::default();
        report.check("doctor", || doctor::names_what_the_store_lacks(grid, store));

        // The paused worker's session expires while the other worker runs the independent cases.
        let paused = report.check("pausing a worker", || fencing::pause_an_attempt(grid));
        report.check_concurrently(INDEPENDENT_CASES, grid);
        if let Some(paused) = paused {
            report.check("fencing", || {
                fencing::a_lost_attempt_publishes_nothing(grid, &paused)
            });
        }

        if !report.failed().is_empty() {
            eprintln!("{}", grid.shell(DIAGNOSE).stdout);
        }

        report.check("logs", || recovery::logs_outlive_their_workers(grid));
        report.check("restore", || {
            recovery::a_backup_restores_jobs_and_the_history(grid)
        });

        let failed = report.failed();
        assert!(failed.is_empty(), "failed on {store:?}: {failed:?}");
    });
}

/// Follows the local part of the tutorial, which needs a grid without jobs or workers.
pub fn follow_the_tutorial(store: Store) {
    let options = Options {
        workers: 0,
        default_state: true,
        ..Options::default()
    };

    store.with_grid(options, |grid| {
        follow_pages(grid, &["docs/tutorial.md"], None)
    });
}

/// The names of the cases that have failed.
#[derive(Default)]
struct Report(Mutex<Vec<&'static str>>);

impl Report {
    /// Runs a case; returns its result unless it panics.
    fn check<T: Send>(&self, name: &'static str, case: impl FnOnce() -> T + Send) -> Option<T> {
        let result = thread::scope(|scope| {
            let builder = thread::Builder::new().name(name.to_owned());
            builder.spawn_scoped(scope, case).unwrap().join().ok()
        });

        if result.is_none() {
            self.0.lock().unwrap().push(name);
        }
        result
    }

    fn check_concurrently(&self, cases: &[Case], grid: &Grid) {
        let waiting = Mutex::new(cases.iter().copied());
        let next = || waiting.lock().unwrap().next();

        thread::scope(|scope| {
            for _ in 0..CONCURRENT_CASES {
                scope.spawn(|| {
                    while let Some((name, case)) = next() {
                        self.check(name, move || case(grid));
                    }
                });
            }
        });
    }

    fn failed(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().clone()
    }
}
