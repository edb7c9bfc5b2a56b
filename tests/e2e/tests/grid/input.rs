//! The standard input of `run`, as its task reads it.

use std::io::Write;

use e2e::{CommandLine, Grid, Options, Running, text};

use super::SOON;

#[test]
fn run_passes_its_input_on_and_a_task_reads_as_much_of_it_as_it_likes() {
    let grid = Grid::shared();
    assert_eq!(grid.millgrid_with_stdin("b\na\n", ["run", "--", "sort"]).ok().stdout, "a\nb\n");
    assert_eq!(grid.millgrid_with_stdin("", ["run", "--", "cat"]).ok().stdout, "");
    let long = "0123456789abcde\n".repeat(200_000);
    assert_eq!(grid.millgrid_with_stdin(&long, ["run", "--", "wc", "-c"]).ok().stdout.trim(), "3200000");
    assert_eq!(grid.millgrid_with_stdin(&long, ["run", "--", "head", "-n", "1"]).ok().stdout, "0123456789abcde\n");
    // An array gets no input, since no single task is its reader.
    let array = grid.millgrid_with_stdin("x\n", ["run", "--array", "0-1", "--", "cat"]).ok();
    assert_eq!(array.stdout, "");
}

#[test]
fn a_command_does_not_wait_for_the_end_of_an_input_that_it_does_not_read() {
    let grid = Grid::shared();
    let (reader, _writer) = std::io::pipe().unwrap();
    let mut command = grid.command(["run", "--", "echo", "hello"]);
    command.stdin(reader);
    assert_eq!(Running::start(&mut command).output().ok().stdout, "hello\n");
}

#[test]
fn input_goes_on_with_another_leader_agent_and_worker() {
    let grid = Grid::start(Options::default());
    let (reader, mut writer) = std::io::pipe().unwrap();
    let script = "while read line; do echo $line >> lines; done; echo end >> lines";
    let mut command = grid.command(["run", "--", "sh", "-c", script]);
    command.stdin(reader);
    let run = Running::start(&mut command);
    writer.write_all(b"1\n").unwrap();
    grid.wait_for_lines("lines", 1, SOON);

    let leader = grid.leader();
    grid.dev("kill", &[&leader]).ok();
    writer.write_all(b"2\n").unwrap();
    grid.wait_for_lines("lines", 2, SOON);
    grid.dev("restart", &[&leader]).ok();

    let job = grid.json(&["show", "last"]);
    let task = grid.task(job["id"].as_u64().unwrap());
    let worker = text(&task, "worker").to_owned();
    grid.dev("kill", &[&worker, "--agent-only"]).ok();
    grid.dev("restart", &[&worker]).ok();
    writer.write_all(b"3\n").unwrap();
    grid.wait_for_lines("lines", 3, SOON);

    // The task restarts on another worker, and gets the whole input again.
    grid.dev("spot", &[&worker, "--notice", "2s"]).ok();
    grid.wait_for_lines("lines", 6, SOON);
    writer.write_all(b"4\n").unwrap();
    drop(writer);
    run.output().ok();
    assert_eq!(grid.lines("lines"), ["1", "2", "3", "1", "2", "3", "4", "end"]);
}
