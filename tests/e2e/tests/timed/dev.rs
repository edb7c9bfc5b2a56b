//! `millgrid dev` starts and stops quickly.

use std::{
    fs,
    time::{Duration, Instant},
};

use e2e::{CommandLine, Options, Running, eventually, processes_of};
use rustix::process::Signal;

use crate::{SHORT_TIMEOUT, start_alone};

/// The promise is 1.5 s on a quiet machine; builds run on busy ones.
const START: Duration = Duration::from_secs(5);
/// The promised time for `dev down`.
const DOWN: Duration = Duration::from_secs(3);

#[test]
fn a_grid_accepts_jobs_soon_after_its_start_and_leaves_nothing() {
    let (_turn, grid) = start_alone(Options {
        workers: 1,
        ..Options::default()
    });
    let folder = grid.folder().join("ephemeral");
    fs::create_dir(&folder).unwrap();
    let state = folder.join("state").display().to_string();
    let start = Instant::now();
    let mut command = grid.bare_command();
    command.args([
        "dev",
        "--ephemeral",
        "--state",
        &state,
        "--port-base",
        "16000",
    ]);
    let mut dev = Running::start(&mut command);
    let environment = eventually("`dev env` knows the grid", SHORT_TIMEOUT, || {
        let mut command = grid.bare_command();
        let output = Running::start(command.args(["dev", "env", "--state", &state])).output();
        (output.code == 0).then_some(output.stdout)
    });
    let submit = || {
        let mut shell = std::process::Command::new("bash");
        let millgrid = grid.bare_command().get_program().to_owned();
        shell
            .arg("-c")
            .arg(format!("{environment}\nexec \"$0\" submit -- true"))
            .arg(millgrid);
        shell
            .env("HOME", grid.folder().join("home"))
            .stdout(std::process::Stdio::piped());
        Running::start(shell.stderr(std::process::Stdio::piped())).output()
    };
    submit().ok();
    let elapsed = start.elapsed();
    eprintln!(
        "from the start of `millgrid dev` to an accepted job: {} ms",
        elapsed.as_millis()
    );
    assert!(elapsed < START, "{elapsed:?}");
    assert!(dev.is_running());
    let asked = Instant::now();
    dev.signal(Signal::INT);
    dev.ends_within(SHORT_TIMEOUT);
    assert!(asked.elapsed() < DOWN, "{:?}", asked.elapsed());
    assert_eq!(processes_of(&folder), Vec::<String>::new());
    assert!(
        !folder.join("state").join("s3").exists(),
        "an ephemeral grid leaves no state"
    );
}

#[test]
fn down_takes_tasks_along_and_is_quick() {
    let (_turn, grid) = start_alone(Options::default());
    let file = grid.file("tasks").display().to_string();
    let script =
        format!("trap '' TERM; echo up >> {file}; sleep 4321 & while :; do sleep 0.1; done");
    grid.submit_shell(&["--array", "0-3"], &script);
    grid.wait_for_lines("tasks", 4, SHORT_TIMEOUT);
    let down = grid.dev("down", &[]).ok();
    assert!(down.elapsed < DOWN, "{:?}", down.elapsed);
    assert_eq!(processes_of(grid.state()), Vec::<String>::new());
    // The state is kept, so the grid can be started again with all its data.
    grid.start_again(&["--detach"]);
    let jobs = grid.millgrid(["ls", "--all", "-o", "id"]).ok().stdout;
    assert_eq!(jobs, "1\n");
    grid.millgrid(["cancel", "1"]).ok();
}
