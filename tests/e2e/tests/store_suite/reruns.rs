//! Tasks that run again, or don't have to: retries, reuse and checkpoints.

use e2e::{Bucket, CommandLine, Grid, until};
use serde_json::json;

use super::script::{TIMEOUT, run_script};

pub fn a_retry_keeps_earlier_results(grid: &Grid) {
    check_retry(grid, "retry", "res");
}

pub fn a_retry_keeps_earlier_outputs_with_a_destination(grid: &Grid) {
    check_retry(grid, "retry-destination", "res=s3://dev/retried/");
}

/// The retry overwrites a small file, a file of two parts and an empty one, and empties a fourth.
#[track_caller]
fn check_retry(grid: &Grid, directory: &str, output: &str) {
    let script = format!(
        r#"make='mkdir res; cd res; echo $WORD > small; (echo $WORD; seq 1300000) > large
            echo full | tee empty-old > empty-new; : > empty-$WORD'
        mkdir old new
        (cd old; WORD=old sh -ec "$make")
        (cd new; WORD=new sh -ec "$make")
        job=$(millgrid submit --wait --env WORD=old --out {output} -- sh -ec "$make")
        millgrid retry $job --env WORD=new --wait
        millgrid fetch $job --to after
        diff -rq new/res after/res
        millgrid fetch $job --revision 0 --to before
        diff -rq old/res before/res"#
    );
    run_script(grid, directory, &script);
}

/// Each job has a prefix of its own, so a hit copies the earlier job's objects.
pub fn both_steps_of_a_pipeline_are_reused(grid: &Grid) {
    let script = r#"echo input > in
        millgrid cp in s3://dev/reuse/in
        make='mkdir res; cat in > res/small; touch res/empty; echo odd > "res/a +%?ü"; seq 1300000 > res/large'
        sh -ec "$make"
        for round in 1 2; do
            first=$(millgrid submit --wait --reuse --in s3://dev/reuse/in --out 'res=s3://dev/reuse/{job}/' -- sh -ec "$make")
            echo $first
            millgrid submit --wait --reuse --in job:$first/res --out 'sum=s3://dev/reuse/{job}/' -- sh -ec 'cat res/* | cksum > sum'
        done
        millgrid cp s3://dev/reuse/$first/ copied/
        diff -rq res copied/res >&2"#;
    let jobs = run_script(grid, "reuse", script).ids();
    assert_eq!(jobs.len(), 4, "{jobs:?}");

    for (original, repeat) in [(jobs[0], jobs[2]), (jobs[1], jobs[3])] {
        let explained = grid.millgrid(["explain", &repeat.to_string()]).stdout;
        let expected = json!({"tasks": 1, "job_id": original});
        assert_eq!(grid.job(repeat)["reused"], expected, "{explained}");
    }

    let sum = |job: u64| Bucket::of(grid).get(&format!("reuse/{job}/sum"));
    assert_eq!(sum(jobs[3]), sum(jobs[1]));
}

/// The checkpoint is too large for one part.
pub fn a_checkpoint_is_restored_and_deleted(grid: &Grid) {
    let options = [
        "--checkpoint",
        "ckpt",
        "--requeue-exit",
        "85",
        "--backoff",
        "10ms..10ms",
    ];
    let script = "[ -e ckpt/sum ] && exec sha256sum --check ckpt/sum
        head -c 9000000 /dev/urandom > ckpt/state; sha256sum ckpt/state > ckpt/sum; exit 85";
    let job = grid.submit_shell(&options, script);

    grid.succeeds(job, TIMEOUT);
    assert_eq!(grid.logs(job), "ckpt/state: OK\n");
    until("the checkpoint is deleted", TIMEOUT, || {
        !has_checkpoint(grid, job)
    });
}

pub fn the_checkpoint_of_a_removed_job_is_deleted(grid: &Grid) {
    let job = grid.submit_shell(&["--checkpoint", "ckpt"], "echo state > ckpt/x; exit 1");
    grid.fails(job, "exit_code", TIMEOUT);
    assert!(has_checkpoint(grid, job));

    grid.millgrid(["job", "rm", &job.to_string()]).ok();

    until("the leader deletes the checkpoint", TIMEOUT, || {
        !has_checkpoint(grid, job)
    });
}

/// A checkpoint's key starts with `.millgrid/checkpoints/CLUSTER/JOB/`.
fn has_checkpoint(grid: &Grid, job: u64) -> bool {
    let job = job.to_string();
    let keys = Bucket::of(grid).keys(".millgrid/checkpoints/");
    keys.iter()
        .any(|key| key.split('/').nth(3) == Some(job.as_str()))
}
