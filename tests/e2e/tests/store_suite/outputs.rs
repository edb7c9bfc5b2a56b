//! Outputs of every size and kind, and the ways in which they come back.

use std::fs;

use e2e::{Bucket, CommandLine, Grid, until};

use super::script::{TIMEOUT, run_script};

pub fn an_empty_file_is_published(grid: &Grid) {
    check_round_trip(grid, "empty", "touch empty");
}

pub fn a_small_file_is_published(grid: &Grid) {
    check_round_trip(grid, "small", "echo small > small");
}

/// A worker's parts have 8 MiB.
pub fn a_file_of_two_parts_is_published(grid: &Grid) {
    check_round_trip(grid, "multipart", "seq 1300000 > large");
}

pub fn a_directory_is_published(grid: &Grid) {
    let make = "mkdir -p a/b; echo 1 > a/b/c; echo 2 > a-b; echo true > tool; chmod +x tool";
    check_round_trip(grid, "directory", make);

    let modes = "test -x copied/res/tool; test -x fetched/res/tool; test ! -x fetched/res/a-b";
    run_script(grid, "directory", modes);
}

/// A manifest of more than 4 KiB is an object of its own.
pub fn many_files_are_published(grid: &Grid) {
    let make = "for n in $(seq 60); do echo $n > a-file-with-quite-a-long-name-$n; done";
    check_round_trip(grid, "many", make);
}

pub fn files_with_odd_names_are_published(grid: &Grid) {
    let make = r#"echo 1 > "a +%?ü"; echo 2 > "b&c=d#e;<f>"; echo 3 > "%2F~(g),@h""#;
    check_round_trip(grid, "odd", make);
}

/// Publishes the files that `make` writes, and compares them with local ones: through `cp`, `fetch` and a `job:` input.
#[track_caller]
fn check_round_trip(grid: &Grid, name: &str, make: &str) {
    let script = format!(
        r#"make='mkdir res; cd res; {make}'
        sh -ec "$make"
        job=$(millgrid submit --wait --out res=s3://dev/outputs/{name}/ -- sh -ec "$make")
        millgrid cp s3://dev/outputs/{name}/ copied/
        diff -rq res copied/res
        millgrid fetch $job --to fetched
        diff -rq res fetched/res
        millgrid run --in job:$job/res -- diff -rq res $PWD/res"#
    );
    run_script(grid, name, &script);
}

pub fn a_stream_appears_at_the_end(grid: &Grid) {
    let bucket = Bucket::of(grid);
    let gate = grid.file("stream-gate");
    let script = format!(
        "seq 1300000 > grows; echo old > rewritten; touch empty
        until [ -e {} ]; do sleep 0.1; done
        echo more >> grows; echo new > rewritten",
        gate.display()
    );
    let options = [
        "--out",
        "grows=s3://dev/streamed/",
        "--out",
        "rewritten=s3://dev/streamed/",
        "--out",
        "empty=s3://dev/streamed/",
        "--out-stream",
    ];
    let job = grid.submit_shell(&options, &script);

    until("both uploads have begun", TIMEOUT, || {
        bucket.open_uploads("streamed/grows") == 1 && bucket.open_uploads("streamed/rewritten") == 1
    });
    assert_eq!(bucket.keys("streamed/"), Vec::<String>::new());

    fs::write(gate, "").unwrap();
    grid.succeeds(job, TIMEOUT);
    assert_eq!(bucket.get("streamed/rewritten"), "new\n");
    assert_eq!(bucket.get("streamed/empty"), "");

    let compare = "millgrid cp s3://dev/streamed/grows .; (seq 1300000; echo more) | cmp - grows";
    run_script(grid, "streamed", compare);
}

pub fn a_cancelled_stream_is_aborted(grid: &Grid) {
    let bucket = Bucket::of(grid);
    let options = ["--out-stream", "x=s3://dev/cancelled/"];
    let job = grid.submit_shell(&options, "echo x > x; sleep 600");
    until("the upload has begun", TIMEOUT, || {
        bucket.open_uploads("cancelled/x") == 1
    });

    grid.millgrid(["cancel", &job.to_string()]).ok();

    until("the upload is aborted", TIMEOUT, || {
        bucket.open_uploads("cancelled/x") == 0
    });
    assert_eq!(bucket.keys("cancelled/"), Vec::<String>::new());
}

pub fn a_failed_tasks_files_are_kept_apart(grid: &Grid) {
    let options = ["--out", "f*=s3://dev/unpublished/"];
    let job = grid.submit_shell(&options, "echo kept > full; touch fresh; exit 3");
    grid.fails(job, "exit_code", TIMEOUT);

    let script = format!(
        "millgrid fetch {job} --failed --to rescued; cat rescued/attempt-*/full rescued/attempt-*/fresh"
    );
    assert_eq!(run_script(grid, "failed", &script).stdout, "kept\n");
    assert_eq!(Bucket::of(grid).keys("unpublished/"), Vec::<String>::new());
}

/// Results in the grid's place come back through signed URLs, so the user needs no key.
pub fn results_are_fetched_until_they_are_cleaned(grid: &Grid) {
    let script = r#"unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
        make='mkdir to-clean; cd to-clean; echo 1 > plain; echo 2 > "a +%?&ü"'
        sh -ec "$make"
        millgrid submit --out to-clean --fetch fetched -- sh -ec "$make"
        diff -rq to-clean fetched/to-clean >&2"#;
    let job = run_script(grid, "clean", script).id();

    let stored = || {
        let keys = Bucket::of(grid).keys(".millgrid/results/");
        keys.iter().filter(|key| key.contains("/to-clean/")).count()
    };
    assert_eq!(stored(), 2);

    grid.millgrid(["job", "clean", &job.to_string()]).ok();
    assert_eq!(stored(), 0);
}
