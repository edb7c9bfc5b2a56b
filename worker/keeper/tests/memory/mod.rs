//! The memory figures of programs whose use is known.

use std::fs;

use test_needs::Need;
use worker_keeper::protocol::{End, Exited, Spawn, from_agent::Message, from_keeper};

use super::{
    grid::{Keeper, spawn},
    sandboxes,
};

const USER: u32 = 2_000_999_390;
/// Each mode holds 100 MiB for ten seconds, beside the interpreter's few.
const PROGRAM: &str = "
import mmap, os, sys, time
MIB = 1 << 20
mode = sys.argv[1]

def filled(file, mib):
    for _ in range(mib):
        os.write(file, b'x' * MIB)
    return file

def temporary_file(mib):
    return filled(os.open('.', os.O_TMPFILE | os.O_RDWR), mib)

if mode == 'processes':
    shared = b'x' * (40 * MIB)
    os.fork() and os.fork()
    own = b'x' * (20 * MIB)
elif mode == 'tmpfs':
    file = filled(os.open('/dev/shm', os.O_TMPFILE | os.O_RDWR), 100)
    mapped = mmap.mmap(file, 50 * MIB)
    mapped[::4096]
elif mode == 'mapped':
    own = b'x' * (100 * MIB)
    mapped = mmap.mmap(temporary_file(150), 0, prot=mmap.PROT_READ)
    mapped[::4096]
elif mode == 'deleted':
    own = b'x' * (100 * MIB)
    os.close(temporary_file(150))
time.sleep(10)
";

#[test]
fn a_peak_counts_processes_and_tmpfs_once_and_no_other_files() {
    if !Need::Program("python3").is_met() {
        return;
    }
    let mut keeper = Keeper::start();

    let mut modes = vec!["processes", "tmpfs"];
    if !is_in_memory(&keeper) {
        modes.push("mapped");
    }
    for (job, mode) in (1..).zip(&modes) {
        let order = Spawn {
            memory_mib: 128,
            ..spawn(&keeper, job, &["python3", "-ISc", PROGRAM, mode])
        };
        keeper.send([Message::Spawn(order)]);
    }

    for exited in ends(&mut keeper, modes.len()) {
        check_peak(&exited, 105);
    }
}

#[test]
fn a_deleted_file_is_no_part_of_the_peak_of_a_cgroup() {
    let Some(mut keeper) = sandboxes::start() else {
        return;
    };
    if is_in_memory(&keeper) || !Need::Program("python3").is_met() {
        return;
    }

    let directory = keeper.directory().join("work");
    fs::create_dir(&directory).unwrap();
    std::os::unix::fs::chown(&directory, Some(USER), None).unwrap();
    let order = Spawn {
        memory_mib: 512,
        isolation: sandboxes::isolation(&keeper, USER),
        directory: directory.to_str().unwrap().into(),
        ..spawn(&keeper, 1, &["python3", "-ISc", PROGRAM, "deleted"])
    };
    keeper.send([Message::Spawn(order)]);

    check_peak(&ends(&mut keeper, 1)[0], 105);
}

/// Whether the files in the keeper's directory are memory themselves.
fn is_in_memory(keeper: &Keeper) -> bool {
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::statfs(keeper.directory()).unwrap().f_type == TMPFS
}

/// The next ends of tasks, in any order.
pub fn ends(keeper: &mut Keeper, count: usize) -> Vec<Exited> {
    let mut ends = Vec::new();
    while ends.len() < count {
        if let from_keeper::Message::Exited(exited) = keeper.receive() {
            ends.push(exited);
        }
    }
    ends
}

/// Checks that a task has succeeded, with a peak within a tenth of the expected one.
#[track_caller]
pub fn check_peak(exited: &Exited, expected_mib: u64) {
    assert_eq!(exited.end(), End::ExitCode, "{exited:?}");
    assert_eq!(exited.exit_code, 0, "{exited:?}");

    let error_kib = exited.max_memory_kib.abs_diff(expected_mib << 10);
    assert!(error_kib <= (expected_mib << 10) / 10, "{exited:?}");
}
