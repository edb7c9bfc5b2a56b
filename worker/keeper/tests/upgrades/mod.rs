//! The keeper executes its program anew, and its tasks go on.

use std::{
    fs,
    os::unix::{ffi::OsStringExt, fs::MetadataExt},
    path::PathBuf,
    time::Duration,
};

use worker_keeper::protocol::{
    End, Feed, Spawn, Stop, Upgrade, Welcome, from_agent::Message, from_keeper,
};

use super::{
    grid::{Keeper, exists, key, signal, spawn, stdout, until},
    guests::{PRINT_ENVIRONMENT, beside},
    sandboxes::{isolation, processes, run, shell, sleepers, start},
    task_users::serve,
};

/// Each test has a user that nobody else on this machine has, counted from this one.
const USER: u32 = 2_000_999_400;
const GATE: &str = "until [ -e go ]; do sleep 0.1; done";

/// The reason why the keeper has refused, if it has.
fn try_upgrade(keeper: &mut Keeper, path: PathBuf) -> Option<String> {
    let program = fs::metadata(&path)
        .map(|file| format!("{}:{}", file.dev(), file.ino()))
        .unwrap();
    keeper.send([Message::Upgrade(Upgrade {
        path: path.into_os_string().into_vec().into(),
        program,
    })]);
    loop {
        let message = keeper
            .client()
            .receive(Duration::from_secs(20))
            .ok()?
            .expect("an answer in time");
        if let from_keeper::Message::NotUpgraded(refusal) = message {
            return Some(refusal.reason);
        }
    }
}

/// Upgrades the keeper to the same program, and connects again.
pub fn upgrade(keeper: &mut Keeper) -> Welcome {
    assert_eq!(try_upgrade(keeper, std::env::current_exe().unwrap()), None);
    let welcome = keeper.connect();
    assert_eq!((welcome.keeper_pid, welcome.session), (keeper.pid(), 1));
    welcome
}

fn open_gate(keeper: &Keeper) {
    fs::write(keeper.directory().join("go"), "").unwrap();
}

#[test]
fn output_input_ends_and_orders_ahead_are_kept() {
    let Some(mut keeper) = start() else { return };
    let plain = |job, script: &str| spawn(&keeper, job, &["sh", "-c", script]);
    let orders = [
        plain(1, "ulimit -n; ls /proc/self/fd; exit 3"),
        plain(
            2,
            "n=0; until [ -e go ]; do n=$((n + 1)); echo $n; done; exit 4",
        ),
        Spawn {
            after: Some(key(2)),
            ..plain(3, "ulimit -n; ls /proc/self/fd; test -e go")
        },
        Spawn {
            takes_input: true,
            ..plain(4, &format!("{GATE}; wc -c"))
        },
    ];
    keeper.send(orders.map(Message::Spawn));
    assert_eq!(keeper.wants(key(4)), 0);
    // The input is more than a pipe holds.
    keeper.send([Message::Feed(Feed {
        key: Some(key(4)),
        offset: 0,
        data: vec![0; 200_000].into(),
        end: true,
        ..Feed::default()
    })]);
    until("it writes", || !stdout(&keeper, 2).is_empty());
    for _ in 0..2 {
        assert_eq!(upgrade(&mut keeper).processes.len(), 4);
    }
    open_gate(&keeper);
    let ends = [1, 2, 3, 4]
        .map(|job| keeper.connect_and_find_ended(key(job)))
        .map(|end| (end.end(), end.exit_code));
    assert_eq!(ends, [3, 4, 0, 0].map(|code| (End::ExitCode, code)));
    assert!(
        stdout(&keeper, 2)
            .lines()
            .zip(1u64..)
            .all(|(line, number)| line.parse() == Ok(number))
    );
    assert_eq!(
        stdout(&keeper, 3),
        stdout(&keeper, 1),
        "a new task inherits nothing of the upgrade"
    );
    assert_eq!(stdout(&keeper, 4), "200000\n");
}

#[test]
fn the_count_of_input_read_is_kept_after_the_input_has_ended() {
    let Some(mut keeper) = start() else { return };
    // Some implementations of `head` read ahead.
    let script = format!("dd bs=1 count=2; {GATE}; dd bs=1 count=3");
    let order = Spawn {
        takes_input: true,
        ..spawn(&keeper, 1, &["sh", "-c", &script])
    };
    keeper.send([Message::Spawn(order)]);
    assert_eq!(keeper.wants(key(1)), 0);
    keeper.send([Message::Feed(Feed {
        key: Some(key(1)),
        data: "abcdefgh".into(),
        end: true,
        ..Feed::default()
    })]);
    until("it reads", || stdout(&keeper, 1).starts_with("ab"));
    upgrade(&mut keeper);
    open_gate(&keeper);
    assert_eq!(keeper.connect_and_find_ended(key(1)).input_read, Some(5));
}

#[test]
fn sandboxes_limits_and_graces_are_kept() {
    let Some(mut keeper) = start() else { return };
    let greedy =
        format!("{PRINT_ENVIRONMENT}; {GATE}; dd if=/dev/zero bs=100M count=1 | sleep 100");
    keeper.send([Message::Spawn(Spawn {
        memory_mib: 32,
        ..shell(&keeper, 1, USER, &greedy)
    })]);
    let deaf = shell(
        &keeper,
        2,
        USER + 1,
        "trap '' TERM; (setsid sleep 100 &); exec sleep 100",
    );
    keeper.send([Message::Spawn(Spawn {
        grace_ms: 2_000,
        ..deaf
    })]);
    until("both run", || {
        sleepers(USER + 1) == 2 && stdout(&keeper, 1).ends_with("end\n")
    });
    keeper.send([Message::Stop(Stop {
        key: Some(key(2)),
        immediately: false,
    })]);
    keeper.send([Message::Spawn(Spawn {
        time_limit_ms: 2_000,
        ..spawn(&keeper, 3, &["sleep", "100"])
    })]);
    keeper.started(key(3));
    upgrade(&mut keeper);

    assert_eq!(beside(&keeper, 1, PRINT_ENVIRONMENT), stdout(&keeper, 1));
    open_gate(&keeper);
    let ends = [1, 2, 3].map(|job| keeper.connect_and_find_ended(key(job)));
    assert_eq!(
        ends.each_ref().map(|end| end.end()),
        [End::OutOfMemory, End::Stopped, End::TimeLimit]
    );
    assert!(ends[1].run_ms >= 2_000, "{ends:?}");
    assert!(ends[1].killed, "{ends:?}");
    assert!(sleepers(USER + 1) == 0, "{ends:?}");
}

#[test]
fn a_failed_upgrade_changes_nothing_and_tasks_still_die_with_their_keeper() {
    let Some(mut keeper) = start() else { return };
    let pid = keeper.spawn_sleeping(1);
    keeper.send([Message::Spawn(shell(
        &keeper,
        2,
        USER + 2,
        "(setsid sleep 100 &); sleep 100",
    ))]);
    until("both sleep", || sleepers(USER + 2) == 2);
    let no_program = keeper.directory().join("keeper.pid");
    assert!(
        try_upgrade(&mut keeper, no_program)
            .unwrap()
            .contains("Permission denied")
    );
    assert_eq!(
        run(&mut keeper, 3, USER + 3, "ls /proc/self/fd").1,
        "0\n1\n2\n3\n"
    );

    upgrade(&mut keeper);
    assert!(exists(pid));
    assert!(sleepers(USER + 2) == 2);
    // The guardian can't help.
    signal(keeper.guardian(), libc::SIGSTOP);
    signal(keeper.pid(), libc::SIGKILL);
    until("the tasks are dead", || {
        !exists(pid) && sleepers(USER + 2) == 0
    });
    signal(keeper.guardian(), libc::SIGCONT);
    keeper.wait();
}

#[test]
fn the_task_of_a_fork_server_outlives_that_server() {
    let Some(mut keeper) = start() else { return };
    let around = isolation(&keeper, USER + 4);
    serve(&mut keeper, around);
    let body = "BODY=import time; print('forked')\nwhile not os.path.exists('go'): time.sleep(0.02)\nprint('done')";
    let forked = (1..10_000).find(|job| {
        let mut order = shell(&keeper, *job, USER + 4, "echo loaded");
        (order.fork_server, order.group) = ("server".into(), "group".into());
        order.env.extend([body.into(), "AGAIN=1".into()]);
        keeper.send([Message::Spawn(order)]);
        until("it runs", || stdout(&keeper, *job).ends_with('\n'));
        stdout(&keeper, *job) == "forked\n"
    });
    let job = forked.expect("the server makes processes");
    upgrade(&mut keeper);
    until("the server and its spare are gone", || {
        processes("python", USER + 4) == 1
    });
    open_gate(&keeper);
    let exited = keeper.exited(key(job));
    assert_eq!(
        (exited.end(), exited.exit_code, &*stdout(&keeper, job)),
        (End::ExitCode, 0, "forked\ndone\n")
    );
}

#[test]
fn tasks_are_charged_for_their_daemons_that_end_during_an_upgrade() {
    const ROUNDS: u64 = 10;
    const TASKS: u64 = 16;
    // Only the daemon uses 32 MiB. It then prints its process id.
    const SCRIPT: &str = "(sh -c 'dd if=/dev/zero of=/dev/null bs=32M count=1; echo $$; exec sleep 100' &); \
                          exec sleep 100";
    let Some(mut keeper) = start() else { return };

    for round in 0..ROUNDS {
        let jobs = round * TASKS + 1..=(round + 1) * TASKS;
        let mut daemons = Vec::new();
        for job in jobs.clone() {
            keeper.send([Message::Spawn(spawn(&keeper, job, &["sh", "-c", SCRIPT]))]);
            until("the daemon runs", || stdout(&keeper, job).ends_with('\n'));
            daemons.push(stdout(&keeper, job).trim().parse().unwrap());
        }

        // The keeper finds all of them dead at once, and is still reaping when the order arrives.
        signal(keeper.pid(), libc::SIGSTOP);
        for daemon in daemons {
            signal(daemon, libc::SIGKILL);
            until("the daemon has ended", || !exists(daemon));
        }
        signal(keeper.pid(), libc::SIGCONT);
        upgrade(&mut keeper);

        for job in jobs {
            keeper.send([Message::Stop(Stop {
                key: Some(key(job)),
                immediately: true,
            })]);
            let exited = keeper.exited(key(job));
            assert!(exited.max_memory_kib >= 30 << 10, "{exited:?}");
        }
    }
}
