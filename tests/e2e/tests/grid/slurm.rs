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

#[test]
fn an_element_has_a_number_that_every_command_takes() {
    let grid = Grid::start(Options { workers: 1, cpus: 2, ..Options::default() });
    grid.shell(SETUP).ok();
    let script = "#!/bin/sh\n#SBATCH -a 6-7\necho $((SLURM_JOB_ID + 0)) > ~/id-$SLURM_ARRAY_TASK_ID\nexec sleep 600\n";
    fs::write(grid.file("job.sh"), script.replace('~', grid.file("").to_str().unwrap())).unwrap();
    let output = grid.shell(
        r#"set -e; sbatch -Q job.sh; until [ -s id-6 ] && [ -s id-7 ]; do sleep 0.05; done; id=$(cat id-7)
        [ "$id" != "$(cat id-6)" ]; [ "$(squeue -h -j 1_7 -o %A)" = "$id" ]; [ -e slurm-1_7.out ]
        squeue -h -j "$id" -o %i; scontrol show job "$id" | grep -o "JobId=$id ArrayJobId=1" | wc -l
        scancel "$id"; millgrid wait 1.7 || true; sacct -X -n -P -j "$id" -o JobID,State; scancel 1"#,
    );
    assert_eq!(output.ok().stdout.replace(" by 0", ""), "1_7\n1\n1_7|CANCELLED\n");
}

#[test]
fn partitions_features_and_nodes_choose_the_worker() {
    let grid = Grid::start(Options { workers: 2, cpus: 2, ..Options::default() });
    grid.shell(SETUP).ok();
    grid.shell("millgrid queue create closed && millgrid queue pause closed").ok();
    let run = |options: &str| grid.shell(&format!("srun {options} sh -c 'echo $SLURM_JOB_PARTITION $MILLGRID_CPUS'"));
    assert_eq!(run("-p nosuch,closed,main -C 'fpga|architecture' -x worker-1").ok().stdout, "main 1\n");
    assert_eq!(run("-w worker-1 --exclusive").ok().stdout, "default 2\n");
    assert_eq!([1, 2].map(|job| grid.task(job)["worker"].clone()), ["worker-2", "worker-1"]);
    let refused = grid.shell("sbatch --test-only -p nosuch --wrap true; [ $? = 1 ]").ok();
    refused.complains(&["invalid partition specified: nosuch", "millgrid queue create nosuch"]);
    let several = grid.shell("printf '#SBATCH -N 4\\ntrue\\n' | millgrid submit -; [ $? = 2 ]").ok();
    several.complains(&["stdin:1: --nodes: this asks for several nodes"]);
}
