//! Processes in sandboxes behave as they do outside, and find nothing of those before them.

use std::fs;

use test_needs::Need;
use worker_keeper::protocol::{
    End, Exited, Network, Sandbox, Spawn, Stop, TaskIsolation, from_agent::Message,
};

use super::{
    fork_servers::FORKED,
    grid::{Keeper, key, spawn, stdout, until},
    task_users::{self, serve},
};

/// Each test has a user that nobody else on this machine has, counted from this one.
const USER: u32 = 2_000_999_100;

/// A keeper that can build sandboxes; `None` skips the test where it can't.
pub fn start() -> Option<Keeper> {
    if !Need::Sandbox.is_met() {
        return None;
    }
    task_users::start()
}

pub fn isolation(keeper: &Keeper, user: u32) -> Option<TaskIsolation> {
    let writable = vec![keeper.directory().to_str().unwrap().into()];
    let sandbox = Sandbox {
        writable,
        network: Network::None.into(),
        max_processes: 64,
        ..Sandbox::default()
    };
    Some(TaskIsolation {
        user,
        sandbox: Some(sandbox),
        ..TaskIsolation::default()
    })
}

pub fn shell(keeper: &Keeper, job: u64, user: u32, script: &str) -> Spawn {
    Spawn {
        isolation: isolation(keeper, user),
        grace_ms: 60_000,
        ..spawn(keeper, job, &["sh", "-c", script])
    }
}

pub fn run(keeper: &mut Keeper, job: u64, user: u32, script: &str) -> (Exited, String) {
    keeper.send([Message::Spawn(shell(keeper, job, user, script))]);
    (keeper.exited(key(job)), stdout(keeper, job))
}

pub fn sleepers(user: u32) -> usize {
    processes("sleep", user)
}

pub fn processes(name: &str, user: u32) -> usize {
    let all = fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .flat_map(|entry| fs::read_to_string(entry.path().join("status")));
    all.filter(|status| {
        status.starts_with(&format!("Name:\t{name}")) && status.contains(&format!("Uid:\t{user}"))
    })
    .count()
}

#[test]
fn a_process_has_no_privileges_and_what_programs_expect() {
    let Some(mut keeper) = start() else { return };
    let script = "set -e; grep -c '^Cap[PEBA].*0000000000000000' /proc/self/status; ls /proc/self/fd > /dev/stdout; \
                  head -c 1 /dev/urandom > /dev/null; python3 -c 'import multiprocessing as m, os; os.openpty(); \
                  os.mkdir(\"/tmp/a\"); os.mkdir(\"/tmp/b\"); os.rename(\"/tmp/a\", \"/tmp/b/a\"); m.Pool(1).map(abs, [1])'";
    let (exited, told) = run(&mut keeper, 1, USER, script);
    assert_eq!(
        (exited.end(), exited.exit_code, &*told),
        (End::ExitCode, 0, "4\n0\n1\n2\n3\n"),
        "{exited:?}"
    );
    assert_eq!(
        run(&mut keeper, 2, 0, "true").0.end(),
        End::NotStarted,
        "root gets no sandbox"
    );
}

#[test]
fn a_process_cannot_start_in_a_folder_that_the_keeper_has_open() {
    let Some(mut keeper) = start() else { return };
    for number in 3..64 {
        let order = Spawn {
            directory: format!("/proc/self/fd/{number}"),
            ..shell(&keeper, number, USER + 5, "true")
        };
        keeper.send([Message::Spawn(order)]);
        assert_eq!(
            keeper.exited(key(number)).end(),
            End::CommandNotExecutable,
            "descriptor {number}"
        );
    }
}

#[test]
fn signals_and_grace_are_as_outside() {
    let Some(mut keeper) = start() else { return };
    let (exited, _) = run(&mut keeper, 1, USER + 1, "kill -USR1 $$; sleep 100");
    assert_eq!((exited.end(), exited.signal), (End::Signal, libc::SIGUSR1));
    let orphan = "(setsid sh -c 'trap \"sleep 0.2; echo saved; exit\" TERM; sleep 100 & wait' &); exec sleep 100";
    let deaf = "trap '' TERM; (setsid sleep 100 &); exec sleep 100";
    for (job, script, grace_ms, signal, told) in [
        (2, orphan, 60_000, libc::SIGTERM, "saved\n"),
        (3, deaf, 50, libc::SIGKILL, ""),
    ] {
        keeper.send([Message::Spawn(Spawn {
            grace_ms,
            ..shell(&keeper, job, USER + 1, script)
        })]);
        until("both sleep", || sleepers(USER + 1) == 2);
        keeper.send([Message::Stop(Stop {
            key: Some(key(job)),
            immediately: false,
        })]);
        assert_eq!(keeper.exited(key(job)).signal, signal);
        assert_eq!((&*stdout(&keeper, job), sleepers(USER + 1)), (told, 0));
    }
}

#[test]
fn the_cpu_time_of_an_orphan_counts() {
    let Some(mut keeper) = start() else { return };
    let busy =
        "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True); time.sleep(100)";
    let (exited, _) = run(
        &mut keeper,
        1,
        USER + 2,
        &format!("(setsid python3 -c '{busy}' &) | head -n 1"),
    );
    assert!(exited.cpu_ms >= 150, "{exited:?}");
}

#[test]
fn a_sandbox_is_used_again_only_if_nothing_is_left_in_it() {
    let Some(mut keeper) = start() else { return };
    let files = [
        "touch /tmp/a",
        "mkdir /var/tmp/a",
        "ln -s b /dev/shm/a",
        "touch /dev/mqueue/a",
    ];
    let others = [
        "ipcmk -M 1",
        "ipcmk -S 1",
        "ipcmk -Q",
        "(setsid sh -c 'echo; exec sleep 100' &) | head -n 1",
    ];
    let dirty = files.into_iter().chain(others).map(|script| (script, true));
    for (job, (script, is_new)) in (1..)
        .step_by(2)
        .zip(dirty.chain([("touch /tmp/a; rm /tmp/a", false)]))
    {
        assert_eq!(
            run(&mut keeper, job, USER + 3, script).0.exit_code,
            0,
            "{script}"
        );
        // The first process behind a new init has this id.
        assert_eq!(
            run(&mut keeper, job + 1, USER + 3, "echo $$").1 == "2\n",
            is_new,
            "{script}"
        );
    }
}

#[test]
fn the_processes_of_a_fork_server_return_and_keep_their_limits() {
    let Some(mut keeper) = start() else { return };
    let around = isolation(&keeper, USER + 4);
    serve(&mut keeper, around);
    let mut jobs = 1..10_000;
    let mut forked = |body: &str| loop {
        let job = jobs.next().expect("the server makes processes");
        let mut order = shell(&keeper, job, USER + 4, "true");
        (order.fork_server, order.group, order.memory_mib) = ("server".into(), "group".into(), 64);
        order
            .env
            .extend([format!("BODY={FORKED}; {body}").into(), "AGAIN=1".into()]);
        keeper.send([Message::Spawn(order)]);
        let exited = keeper.exited(key(job));
        let told = stdout(&keeper, job);
        if told.starts_with("forked") {
            break (exited.end(), told);
        }
    };
    let first = forked("print(os.getpid(), os.getppid())");
    assert!(
        first.1.ends_with(" 0\n"),
        "its parent is outside the sandbox: {first:?}"
    );
    assert_eq!(forked("print(os.getpid(), os.getppid())"), first);
    assert_eq!(
        forked("import time; x = b'x' * (200 << 20); time.sleep(100)").0,
        End::OutOfMemory
    );
    let left =
        forked("import subprocess; subprocess.Popen(['sleep', '100'], start_new_session=True)");
    assert_eq!((left.0, sleepers(USER + 4)), (End::ExitCode, 0));
    let log = fs::File::options()
        .write(true)
        .open(keeper.directory().join("server.log"))
        .unwrap();
    // An agent removes this file when it starts.
    fs::remove_file(keeper.directory().join("server.log")).unwrap();
    log.set_len(17 << 20).unwrap();
    until("the server's long log is emptied", || {
        log.metadata().unwrap().len() == 0
    });
}

/// Some of the stops arrive while the sandbox's own thread makes the process.
#[test]
fn a_stop_reaches_a_process_at_any_moment_of_its_start() {
    let Some(mut keeper) = start() else { return };
    for job in 1..200 {
        let order = Spawn {
            isolation: isolation(&keeper, USER + 40),
            grace_ms: 60_000,
            ..spawn(&keeper, job, &["sleep", "100"])
        };
        keeper.send([Message::Spawn(order)]);
        std::thread::sleep(std::time::Duration::from_micros(job * 5));
        keeper.send([Message::Stop(Stop {
            key: Some(key(job)),
            immediately: false,
        })]);
        let exited = keeper.exited(key(job));
        assert!(exited.end() == End::Stopped, "{exited:?}");
        assert!(exited.signal != libc::SIGKILL, "{exited:?}");
    }
    assert_eq!(sleepers(USER + 40), 0);
}

#[test]
fn a_chain_goes_on_in_one_sandbox_behind_tasks_that_get_no_process() {
    let Some(mut keeper) = start() else { return };
    let scripts = ["echo $$", "zero\0byte", "echo $$", "echo $$"];
    let order = |(job, script)| Spawn {
        after: (job > 1).then(|| key(job - 1)),
        ..shell(&keeper, job, USER + 41, script)
    };
    let orders: Vec<Message> = (1..).zip(scripts).map(order).map(Message::Spawn).collect();
    keeper.send(orders);
    let ends = [1, 2, 3, 4].map(|job| keeper.exited(key(job)).end());
    assert_eq!(
        ends,
        [
            End::ExitCode,
            End::CommandNotExecutable,
            End::ExitCode,
            End::ExitCode
        ]
    );
    assert_eq!(
        [1, 3, 4].map(|job| stdout(&keeper, job)),
        ["2\n", "3\n", "4\n"]
    );
}

#[test]
fn a_closed_folder_on_the_path_does_not_make_a_missing_program_forbidden() {
    use std::os::unix::fs::DirBuilderExt;
    let Some(mut keeper) = start() else { return };
    let closed = keeper.directory().join("closed");
    fs::DirBuilder::new().mode(0o700).create(&closed).unwrap();
    for (job, program, end) in [
        (1, "absent", End::CommandNotFound),
        (2, "passwd", End::CommandNotExecutable),
    ] {
        let env = vec![format!("PATH={}:/etc", closed.display()).into()];
        let order = Spawn {
            isolation: isolation(&keeper, USER + 42),
            env,
            ..spawn(&keeper, job, &[program])
        };
        keeper.send([Message::Spawn(order)]);
        assert_eq!(keeper.exited(key(job)).end(), end, "{program}");
    }
}
