//! Commands beside tasks.

use std::{
    fs::File,
    io::{Read, Write},
};

use rustix::io::ioctl_fionbio;
use worker_keeper::{
    exec::{self, ExecProcess},
    protocol::{End, Exec, Exited, Spawn, Stop, TaskIsolation, Window, from_agent::Message},
};

use super::{
    grid::{Keeper, exists, key, stdout, until},
    sandboxes::{isolation, shell, sleepers, start},
    upgrades::upgrade,
};

/// Each test has a user that nobody else on this machine has, counted from this one.
const USER: u32 = 2_000_999_200;

/// Prints a process's user and environment, with `end` as its last line.
pub const PRINT_ENVIRONMENT: &str = "id -u; pwd; echo $A; ulimit -n; cat /proc/self/cgroup; grep -E '^(Cap|Seccomp|NoNew)' /proc/self/status; \
                        for kind in mnt pid ipc uts net; do readlink /proc/self/ns/$kind; done; echo end";

fn order(job: u64, script: &str) -> Exec {
    Exec {
        key: Some(key(job)),
        argv: ["sh", "-c", script]
            .map(|word| word.to_owned().into())
            .into(),
        ..Exec::default()
    }
}

/// Waits for a guest that writes little; its end, and its standard output.
fn finish(guest: ExecProcess) -> (Exited, String) {
    ioctl_fionbio(&guest.control, false).unwrap();
    let exited = exec::end(&guest.control).expect("it ends in time");
    let mut told = Vec::new();
    // The read ends with an error, since the keeper holds the other end.
    let _ = File::from(guest.stdout).read_to_end(&mut told);
    (exited, String::from_utf8(told).unwrap())
}

/// The output of a script that runs beside a task.
pub fn beside(keeper: &Keeper, job: u64, script: &'static str) -> String {
    finish(ExecProcess::start(keeper.directory(), &order(job, script)).unwrap()).1
}

#[test]
fn a_guest_has_the_isolation_of_its_task_and_ends_with_it() {
    let Some(mut keeper) = start() else { return };
    for (job, isolation) in [
        (1, isolation(&keeper, USER)),
        (
            2,
            Some(TaskIsolation {
                user: USER,
                ..TaskIsolation::default()
            }),
        ),
    ] {
        let task = shell(
            &keeper,
            job,
            USER,
            &format!("{PRINT_ENVIRONMENT}; exec sleep 100"),
        );
        keeper.send([Message::Spawn(Spawn {
            isolation,
            memory_mib: 64,
            ..task
        })]);
        keeper.started(key(job));
        until("the task has described its surroundings", || {
            stdout(&keeper, job).ends_with("end\n")
        });
        assert_eq!(
            beside(&keeper, job, PRINT_ENVIRONMENT),
            stdout(&keeper, job)
        );

        let terminal = Some(Window {
            rows: 11,
            columns: 77,
        });
        let sized = Exec {
            terminal,
            term: "vt52".into(),
            ..order(job, "stty size < /dev/tty; echo $TERM > $(tty); exit 3")
        };
        let (exited, told) = finish(ExecProcess::start(keeper.directory(), &sized).unwrap());
        assert_eq!((exited.exit_code, &*told), (3, "11 77\r\nvt52\r\n"));

        let dropped = ExecProcess::start(
            keeper.directory(),
            &order(job, "setsid sleep 100 & sleep 100"),
        )
        .unwrap();
        until("all sleep", || sleepers(USER) == 3);
        drop(dropped);
        until("the task alone is left", || sleepers(USER) == 1);

        let deaf = order(job, "trap '' TERM HUP; (setsid sleep 100 &); sleep 100");
        let guest = ExecProcess::start(keeper.directory(), &deaf).unwrap();
        until("all sleep", || sleepers(USER) == 3);
        keeper.send([Message::Stop(Stop {
            key: Some(key(job)),
            immediately: true,
        })]);
        assert_eq!(
            (keeper.exited(key(job)).end(), sleepers(USER)),
            (End::Stopped, 0)
        );
        assert_eq!(finish(guest).0.detail, "the task has ended");
        assert!(
            ExecProcess::start(keeper.directory(), &deaf)
                .unwrap_err()
                .to_string()
                .contains("has ended")
        );
    }
}

#[test]
fn a_part_of_the_job_may_leave_daemons_and_gets_signals_and_the_grace_period() {
    let Some(mut keeper) = start() else { return };
    let user = USER + 1;
    let task = shell(&keeper, 1, user, "exec sleep 100");
    keeper.send([Message::Spawn(Spawn {
        isolation: isolation(&keeper, user),
        grace_ms: 600_000,
        ..task
    })]);
    let main = keeper.started(key(1));
    let directory = keeper.directory().to_owned();
    let part = |script| {
        ExecProcess::start(
            &directory,
            &Exec {
                is_part: true,
                ..order(1, script)
            },
        )
        .unwrap()
    };
    assert_eq!(finish(part("sleep 100 &")).0.exit_code, 0);
    let [first, last] = ["trap 'exit 4' USR1; trap '' TERM; sleep 100 & wait"; 2].map(part);
    until("the task, the daemon and both parts sleep", || {
        sleepers(user) == 4
    });

    keeper.send([Message::Stop(Stop {
        key: Some(key(1)),
        immediately: false,
    })]);
    until("the task's own process has ended", || !exists(main));
    (&first.control).write_all(&[libc::SIGUSR1 as u8]).unwrap();
    assert_eq!(finish(first).0.exit_code, 4);
    keeper.send([Message::Stop(Stop {
        key: Some(key(1)),
        immediately: true,
    })]);
    assert_eq!(
        (keeper.exited(key(1)).end(), sleepers(user)),
        (End::Stopped, 0)
    );
    assert_eq!(finish(last).0.signal, libc::SIGKILL);
}

#[test]
fn a_task_is_charged_for_the_parts_of_its_job_and_their_daemons() {
    // It takes 64 MiB and 200 ms, prints a line, and stays for as many seconds as its argument says.
    const RANK: &str = "python3 -Sc 'import sys, time\nx = b\"x\" * (64 << 20)\nwhile time.process_time() < 0.2: pass\n\
                        print(flush=True); time.sleep(int(sys.argv[1]))'";
    let Some(mut keeper) = start() else { return };
    let user = USER + 2;
    let mut job = 0;
    for isolation in [
        isolation(&keeper, user),
        Some(TaskIsolation {
            user,
            ..TaskIsolation::default()
        }),
    ] {
        // The rank is a child of the command, a daemon that ends by itself, or one that is killed with the task.
        for script in [
            format!("{RANK} 0"),
            format!("({RANK} 0 &) | cat"),
            format!("({RANK} 100 &) | head -n 1"),
        ] {
            job += 1;
            keeper.send([Message::Spawn(Spawn {
                isolation: isolation.clone(),
                ..shell(&keeper, job, user, "exec sleep 100")
            })]);
            keeper.started(key(job));
            let part = Exec {
                is_part: true,
                ..order(job, &script)
            };
            assert_eq!(
                finish(ExecProcess::start(keeper.directory(), &part).unwrap()).1,
                "\n"
            );
            upgrade(&mut keeper);
            keeper.send([Message::Stop(Stop {
                key: Some(key(job)),
                immediately: true,
            })]);
            let exited = keeper.exited(key(job));
            assert!((200..400).contains(&exited.cpu_ms), "{exited:?}");
            assert!(exited.max_memory_kib >= 60 << 10, "{exited:?}");
        }
    }
}
