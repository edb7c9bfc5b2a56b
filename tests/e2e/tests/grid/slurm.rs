//! Slurm's commands on a grid, against what the real ones answered.

use std::fs;

use e2e::{CommandLine, Grid, Options};

const SETUP: &str = "millgrid slurm install ~/bin && millgrid queue create main";

#[test]
fn the_calls_of_nextflow_and_others_get_the_answers_of_the_real_slurm() {
    let grid = Grid::start(Options { workers: 1, cpus: 4, ..Options::default() });
    grid.shell(SETUP).ok();
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/slurm");
    grid.shell(&format!("bash '{folder}/replay.sh' '{folder}/transcript.txt' | diff -u '{folder}/transcript.txt' -"))
        .ok();
}

#[test]
fn a_script_asks_for_the_same_by_submit_as_by_sbatch() {
    let grid = Grid::start(Options { workers: 0, ..Options::default() });
    grid.shell(SETUP).ok();
    grid.shell("millgrid license set solver --total 2 && millgrid pool create big --max 1 --cpus 8 --mem 8G --gpus 2 --scratch 9G --label zone=a").ok();
    let script = "#!/bin/sh\n#SBATCH -H -J fit -p main -a 1-5:2%2 -N 1-2 -n 2 -c 3 --mem-per-cpu=100 --gpus-per-task=1\n\
                  #SBATCH -t 90 --tmp=2G -C zone=a -L solver:2 --no-requeue -A lab --comment=why --qos=high\n";
    fs::write(grid.file("job.sh"), script).unwrap();
    let [ours, theirs] = ["millgrid submit job.sh", "sbatch --parsable job.sh"].map(|command| {
        let job = grid.job(grid.shell(command).ok().complains(&["--qos"]).id());
        ["name", "queue", "held", "labels", "task_count", "spec"].map(|field| job[field].clone())
    });
    assert_eq!(ours, theirs);
}
