//! A few real jobs on a real grid of three coordinators, for plain `cargo test`. `tests/e2e` has all other such tests.
//!
//! They run this package's copies of the programs, so that plain `cargo test` needs no AWS SDK but those of a local grid.
#![cfg(target_os = "linux")]

use std::{fs, io, path::Path, sync::Once, time::Duration};

use e2e::{CommandLine, Grid, Options};

/// Leaves time for unoptimised programs on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Links the programs under their real names, by which `millgrid dev` finds them, and has the tests use those.
fn use_local_programs() {
    static LINKED: Once = Once::new();

    LINKED.call_once(|| {
        let programs = [
            (env!("CARGO_BIN_EXE_local-cli"), "millgrid"),
            (
                env!("CARGO_BIN_EXE_local-coordinator"),
                "millgrid-coordinator",
            ),
            (env!("CARGO_BIN_EXE_local-worker"), "millgrid-worker"),
        ];
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("first-jobs");
        if directory.exists() {
            fs::remove_dir_all(&directory).expect("the last run's links can be removed");
        }
        fs::create_dir_all(&directory).expect("the target directory is writable");

        // Through a symbolic link, `dev` would look for the others beside its target.
        for (program, name) in programs {
            fs::hard_link(program, directory.join(name)).expect("the program can be linked");
        }
        e2e::use_programs(Some(&directory));
    });
}

#[test]
fn a_command_gives_back_its_output_and_its_exit_code() {
    use_local_programs();
    let grid = Grid::shared();

    let ran = grid.millgrid(["run", "--", "sh", "-c", "echo hello; exit 7"]);

    assert_eq!(ran.exits(7).stdout, "hello\n");
}

#[test]
fn a_sweep_reads_its_input_and_its_results_are_fetched() -> io::Result<()> {
    use_local_programs();
    let grid = Grid::shared();
    fs::write(grid.file("base.txt"), "10\n")?;

    let options = ["--array", "1-3", "--in", "base.txt", "--out", "sum.txt"];
    let job = grid.submit_shell(&options, "echo $(($(cat base.txt) + {index})) > sum.txt");
    grid.succeeds(job, TIMEOUT);
    grid.millgrid(["job", "fetch", &job.to_string(), "--to", "out"])
        .ok();

    for index in 1..=3 {
        let sum = fs::read_to_string(grid.file(&format!("out/{index}/sum.txt")))?;
        assert_eq!(sum, format!("{}\n", 10 + index));
    }
    Ok(())
}

#[test]
fn a_job_runs_each_task_once_across_a_killed_leader() -> io::Result<()> {
    use_local_programs();
    let grid = Grid::start(Options::default());
    let started = grid.file("started");
    let gate = grid.file("gate");
    let script = format!(
        "echo {{index}} >> '{}'; until [ -e '{}' ]; do sleep 0.05; done",
        started.display(),
        gate.display()
    );

    // The grid has four CPUs, so four tasks run and four wait when the leader dies.
    let job = grid.submit_shell(&["--array", "0-7"], &script);
    grid.wait_for_lines("started", 4, TIMEOUT);
    let leader = grid.leader();
    grid.dev("kill", &[&leader]).ok();
    fs::write(gate, "")?;

    grid.succeeds(job, TIMEOUT);
    let mut indexes = grid.lines("started");
    indexes.sort();
    assert_eq!(indexes, ["0", "1", "2", "3", "4", "5", "6", "7"]);

    // The replicas are compared when the grid is dropped, so all three must run.
    grid.dev("restart", &[&leader]).ok();
    Ok(())
}
