//! A task includes all descendants of its main process, in any process group or session.

use std::{fs, time::Duration};

use worker_keeper::protocol::{End, Spawn, Stop, from_agent::Message};

use super::grid::{Keeper, exists, key, spawn, stdout, until};

fn pids(keeper: &Keeper, job: u64) -> Vec<u32> {
    stdout(keeper, job)
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect()
}

#[test]
fn all_that_a_task_leaves_is_gone_when_its_end_is_told() {
    let mut keeper = Keeper::start();
    for (job, script) in (1..).zip([
        "sleep 100 & echo $!",
        "timeout 900 sleep 98 & echo $!",
        "setsid sleep 97 & echo $!",
        "(setsid sh -c 'echo $$; sleep 96 & echo $!; wait' &); sleep 0.2",
        "setsid sh -c 'trap \"\" TERM HUP; echo $$; while :; do sleep 0.01; done' & sleep 0.2",
    ]) {
        let spawn = spawn(&keeper, job, &["sh", "-c", &format!("{script}; exit 3")]);
        keeper.send([Message::Spawn(spawn)]);
        assert_eq!(keeper.exited(key(job)).exit_code, 3);
        let left = pids(&keeper, job);
        assert!(!left.is_empty(), "{script}: {left:?}");
        assert!(!left.iter().any(|pid| exists(*pid)), "{script}: {left:?}");
    }
}

#[test]
fn a_daemon_lives_as_long_as_its_task() {
    let mut keeper = Keeper::start();
    let long = spawn(
        &keeper,
        1,
        &["sh", "-c", "(setsid sleep 1000 & echo $!); exec sleep 1000"],
    );
    keeper.send([Message::Spawn(long)]);
    keeper.started(key(1));
    until("it has its daemon", || pids(&keeper, 1).len() == 1);
    for job in 2..6 {
        let other = spawn(&keeper, job, &["sh", "-c", "sleep 100 & exit 0"]);
        keeper.send([Message::Spawn(other)]);
        keeper.exited(key(job));
    }
    let daemon = pids(&keeper, 1)[0];
    assert!(exists(daemon));
    keeper.send([Message::Stop(Stop {
        key: Some(key(1)),
        immediately: true,
    })]);
    keeper.exited(key(1));
    assert!(!exists(daemon));
}

#[test]
fn whoever_left_the_group_is_asked_to_end_too_and_has_the_grace() {
    let mut keeper = Keeper::start();
    // The shell in front ends at once, as shells do.
    let inner = "trap 'sleep 0.3; echo heard; exit' TERM; echo ready; while :; do sleep 0.01; done";
    let script = format!("timeout 900 sh -c \"{inner}\"; echo not reached");
    let spawn = Spawn {
        grace_ms: 60_000,
        ..spawn(&keeper, 1, &["sh", "-c", &script])
    };
    keeper.send([Message::Spawn(spawn)]);
    until("the trap is set", || stdout(&keeper, 1) == "ready\n");
    keeper.send([Message::Stop(Stop {
        key: Some(key(1)),
        immediately: false,
    })]);
    let exited = keeper.exited(key(1));
    assert_eq!(
        (exited.end(), exited.signal),
        (End::Stopped, libc::SIGTERM),
        "{exited:?}"
    );
    assert_eq!(stdout(&keeper, 1), "ready\nheard\n");
}

#[test]
fn the_grace_ends_for_all() {
    let mut keeper = Keeper::start();
    let script = "setsid sh -c 'trap \"\" TERM; echo $$; while :; do sleep 0.01; done' & wait";
    for (job, immediately) in [(1, false), (2, true)] {
        let spawn = Spawn {
            grace_ms: if immediately { 60_000 } else { 200 },
            ..spawn(&keeper, job, &["sh", "-c", script])
        };
        keeper.send([Message::Spawn(spawn)]);
        until("the trap is set", || pids(&keeper, job).len() == 1);
        std::thread::sleep(Duration::from_millis(50));
        keeper.send([Message::Stop(Stop {
            key: Some(key(job)),
            immediately: false,
        })]);
        if immediately {
            keeper.send([Message::Stop(Stop {
                key: Some(key(job)),
                immediately,
            })]);
        }
        assert_eq!(keeper.exited(key(job)).end(), End::Stopped);
        assert!(!exists(pids(&keeper, job)[0]));
    }
}

#[test]
fn the_next_task_starts_when_nothing_of_the_last_is_left() {
    let mut keeper = Keeper::start();
    let first = spawn(
        &keeper,
        1,
        &[
            "sh",
            "-c",
            "setsid sleep 100 & echo $!; setsid sleep 99 & echo $!",
        ],
    );
    let second = Spawn {
        after: first.key,
        ..spawn(
            &keeper,
            2,
            &["sh", "-c", "for i in $(cat 1.stdout); do kill -0 $i; done"],
        )
    };
    keeper.send([Message::Spawn(first), Message::Spawn(second)]);
    keeper.exited(key(2));
    let told = fs::read_to_string(keeper.directory().join("2.stderr")).unwrap();
    assert_eq!(
        told.to_lowercase().matches("no such process").count(),
        2,
        "{told}"
    );
}

#[test]
fn memory_and_time_of_whoever_left_the_group_count() {
    let mut keeper = Keeper::start();
    let script =
        "timeout 900 sh -c \"x=\\$(head -c 67108864 /dev/zero | tr '\\\\0' x); sleep 100\"; exit 0";
    let large = Spawn {
        memory_mib: 16,
        ..spawn(&keeper, 1, &["sh", "-c", script])
    };
    keeper.send([Message::Spawn(large)]);
    let exited = keeper.exited(key(1));
    assert_eq!(
        (exited.end(), exited.signal),
        (End::OutOfMemory, libc::SIGKILL),
        "{exited:?}"
    );

    let script =
        "mkfifo done; setsid sh -c 'i=0; while [ $i -lt 500000 ]; do i=$((i+1)); done; echo > done; sleep 100' &
                  read word < done";
    let busy = spawn(&keeper, 2, &["sh", "-c", script]);
    keeper.send([Message::Spawn(busy)]);
    let exited = keeper.exited(key(2));
    assert!(exited.cpu_ms > 100, "{exited:?}");
}

#[test]
fn what_never_stands_still_is_ended_too() {
    let mut keeper = Keeper::start();
    // Each process forks the next and exits, so all are short-lived orphans.
    let script = "f() { f & }; f & sleep 0.1; exit 4";
    let mut runner = spawn(&keeper, 1, &["sh", "-c", script]);
    runner
        .env
        .push(format!("MARK={}", keeper.directory().display()).into());
    let mark = runner.env.last().unwrap().clone();
    keeper.send([Message::Spawn(runner)]);
    assert_eq!(keeper.exited(key(1)).exit_code, 4);
    let has_mark = |entry: &fs::DirEntry| {
        let environment = fs::read(entry.path().join("environ")).unwrap_or_default();
        environment
            .split(|byte| *byte == 0)
            .any(|entry| entry == &mark[..])
    };
    let left: Vec<_> = fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter(has_mark)
        .map(|entry| entry.path())
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_process_that_was_made_beside_its_task_ends_soon_after_it() {
    let mut keeper = Keeper::start();
    let program = "import ctypes, os, platform, time
number = {'x86_64': 56, 'aarch64': 220}[platform.machine()]
if ctypes.CDLL(None).syscall(number, 0x8000 | 17, 0, 0, 0, 0) == 0:
    os.setsid()
    print(os.getpid(), os.getppid(), flush=True)
    time.sleep(1000)
time.sleep(0.5)";
    let spawn = spawn(&keeper, 1, &["python3", "-c", program]);
    keeper.send([Message::Spawn(spawn)]);
    assert_eq!(keeper.exited(key(1)).exit_code, 0);
    let told = stdout(&keeper, 1);
    let (pid, parent) = told.trim().split_once(' ').unwrap();
    assert_eq!(parent, keeper.pid().to_string());
    until("it is gone", || !exists(pid.parse().unwrap()));
}
