//! Tasks that run on a terminal.

use std::{
    fs::File,
    io::{self, Read},
};

use rustix::io::ioctl_fionbio;
use worker_keeper::{
    exec::{self, ExecProcess},
    protocol::{End, Exec, Spawn, Window, from_agent::Message},
};

use super::{
    grid::{Keeper, key, spawn, stdout, until},
    sandboxes,
};

/// A user that nobody else on this machine has.
const USER: u32 = 2_000_999_740;
const REPORT: &str = "stty size < /dev/tty; echo $A > $(tty); exit 3";

fn start_on_terminal(keeper: &mut Keeper, task: Spawn) {
    let terminal = Some(Window {
        rows: 11,
        columns: 77,
    });
    keeper.send([Message::Spawn(Spawn { terminal, ..task })]);
}

fn attach(keeper: &Keeper) -> io::Result<ExecProcess> {
    let order = Exec {
        key: Some(key(1)),
        attach: true,
        ..Exec::default()
    };
    ExecProcess::start(keeper.directory(), &order)
}

/// Runs [`REPORT`] to its end, and only then attaches.
fn check_late_client(keeper: &mut Keeper, task: Spawn) {
    start_on_terminal(keeper, task);
    assert_eq!(keeper.exited(key(1)).exit_code, 3);

    let client = attach(keeper).unwrap();
    ioctl_fionbio(&client.control, false).unwrap();
    assert_eq!(exec::end(&client.control).unwrap().exit_code, 3);

    let mut shown = Vec::new();
    // The read ends with an error, since the keeper holds the other end.
    let _ = File::from(client.stdout).read_to_end(&mut shown);
    assert_eq!(String::from_utf8(shown).unwrap(), "11 77\r\nb c\r\n");
    assert_eq!(stdout(keeper, 1), "");
}

#[test]
fn output_waits_for_its_client_beyond_the_end_of_the_task() {
    let mut keeper = Keeper::start();
    let task = spawn(&keeper, 1, &["sh", "-c", REPORT]);
    check_late_client(&mut keeper, task);
}

#[test]
fn a_sandboxed_task_owns_its_terminal() {
    let Some(mut keeper) = sandboxes::start() else {
        return;
    };
    let task = sandboxes::shell(&keeper, 1, USER, REPORT);
    check_late_client(&mut keeper, task);
}

#[test]
fn a_task_has_one_client_and_is_killed_if_it_ignores_the_hang_up() {
    let mut keeper = Keeper::start();
    let script = "trap '' HUP; touch deaf; exec sleep 100";
    let task = spawn(&keeper, 1, &["sh", "-c", script]);
    start_on_terminal(&mut keeper, task);
    until("the task ignores SIGHUP", || {
        keeper.directory().join("deaf").exists()
    });

    let client = attach(&keeper).unwrap();
    let refusal = attach(&keeper).unwrap_err().to_string();
    assert!(refusal.contains("another client"), "{refusal}");

    drop(client);
    let exited = keeper.exited(key(1));
    assert_eq!(exited.end(), End::Signal);
    assert_eq!(exited.signal, libc::SIGKILL);
    assert!(exited.detail.contains("terminal was closed"), "{exited:?}");
}
