//! PyTorch Lightning and `torchrun` on two nodes, and the time limits of Slurm's commands, which are whole minutes.

use std::{env, fs, time::Duration};

use e2e::{CommandLine, Grid, Options, Test};

const TIMEOUT: Duration = Duration::from_secs(600);

fn two_workers() -> Test {
    let grid = Grid::start(Options {
        workers: 2,
        cpus: 2,
        ..Options::default()
    });
    grid.shell("millgrid slurm install ~/bin").ok();
    fs::write(grid.file("train.py"), include_str!("nodes/train.py")).unwrap();
    grid
}

fn python() -> Option<String> {
    let python = env::var("MILLGRID_TEST_TORCH_PYTHON");
    python
        .inspect_err(|_| test_needs::skip("PyTorch", "MILLGRID_TEST_TORCH_PYTHON is not set"))
        .ok()
}

/// Runs a batch script on both nodes, and returns its output.
fn sbatch(grid: &Test, script: &str) -> String {
    fs::write(grid.file("job.sh"), format!("#!/bin/bash\n{script}\n")).unwrap();
    let job = grid.wait_for_end(
        grid.shell("sbatch --parsable -N 2 -o out -e err job.sh")
            .ok()
            .id(),
        TIMEOUT,
    );
    let output = grid.shell("cat out; cat err >&2").ok();
    assert_eq!(job["state"], "succeeded", "{job}\n{}", output.stderr);
    output.stdout
}

#[test]
fn lightning_trains_on_two_nodes() {
    let Some(python) = python() else { return };
    let grid = two_workers();
    for (procs, ranks) in [("1", "[0, 1]"), ("2", "[0, 1, 2, 3]")] {
        let id = grid.submit(&[
            "--nodes", "2", "--procs", procs, "--in", "train.py", "--", &python, "train.py", procs,
        ]);
        grid.succeeds(id, TIMEOUT);
        let output = grid.millgrid(["logs", &format!("{id}.0")]).ok().stdout;
        assert!(
            output.ends_with(&format!("ranks {ranks} agree True resumed False\n")),
            "{output}"
        );
    }
}

#[test]
fn lightning_requeues_itself_and_resumes() {
    let Some(python) = python() else { return };
    let script = format!(
        "#SBATCH --ntasks-per-node=1 --time=4 --signal=SIGUSR1@20\nsrun {python} train.py 1"
    );
    let output = sbatch(&two_workers(), &script);
    assert!(
        output.ends_with("ranks [0, 1] agree True resumed True\n"),
        "{output}"
    );
}

#[test]
fn torchrun_follows_the_shape_of_its_step() {
    let Some(python) = python() else { return };
    let torchrun = format!("{python} -m torch.distributed.run");
    let size = "--no-python printenv WORLD_SIZE";
    let script =
        format!("set -e; srun {torchrun} --standalone {size}; srun -n 3 {torchrun} {size}");
    assert_eq!(sbatch(&two_workers(), &script), "1\n1\n3\n3\n3\n");
}

#[test]
fn a_step_ends_at_its_own_time_limit() {
    assert_eq!(
        sbatch(
            &two_workers(),
            "srun --time 1 sh -c 'sleep 900; echo late'; echo $?"
        ),
        "143\n"
    );
}
