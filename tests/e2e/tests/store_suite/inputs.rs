//! Data on its way to a task: `cp`, inputs and shipping.

use e2e::{Bucket, CommandLine, Grid};

use super::script::{TIMEOUT, run_script};

/// `cp` uploads a file of more than 32 MiB in parts.
pub fn cp_copies_both_ways(grid: &Grid) {
    let script = r#"mkdir -p files/deep
        touch files/empty; echo small > files/deep/small; echo odd > 'files/a +%?ü'
        head -c 34000000 /dev/urandom > files/large
        millgrid cp -r files s3://dev/cp/
        millgrid cp s3://dev/cp/ back/
        diff -rq files back"#;
    run_script(grid, "cp", script);

    assert_eq!(Bucket::of(grid).get("cp/deep/small"), "small\n");
}

/// Tasks of this grid see the test's files, so they compare their inputs themselves.
pub fn objects_and_prefixes_reach_a_task(grid: &Grid) {
    let script = r#"mkdir -p files/deep
        touch files/empty; echo small > files/deep/small; echo odd > 'files/a +%?ü'
        head -c 9000000 /dev/urandom > files/large
        millgrid cp -r files s3://dev/inputs/
        millgrid run --in s3://dev/inputs/:all --in s3://dev/inputs/deep/small -- sh -ec "diff -rq all $PWD/files; cat small""#;

    assert_eq!(run_script(grid, "inputs", script).stdout, "small\n");
}

pub fn a_missing_object_fails_its_task(grid: &Grid) {
    let job = grid.submit(&["--in", "s3://dev/never-was", "--", "true"]);

    grid.fails(job, "stage_in", TIMEOUT);
}

/// The file has two parts. The second submit finds both archives in the store.
pub fn a_project_and_a_local_file_are_shipped(grid: &Grid) {
    let script = r#"mkdir project; echo shipped > project/word
        head -c 9000000 /dev/urandom > large
        for round in 1 2; do
            millgrid run --ship project --in large -- sh -ec "cmp large $PWD/large; cat word"
        done"#;

    let output = run_script(grid, "shipping", script);
    assert_eq!(output.stdout, "shipped\nshipped\n");
    assert!(!Bucket::of(grid).keys(".millgrid/archives/").is_empty());
}
