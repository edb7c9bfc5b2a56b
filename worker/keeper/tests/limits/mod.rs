//! Limits by cgroups of whichever version the machine has. `cargo xtask test --only cgroup2` runs these with version 2, where
//! there are no programs but those of busybox.

use std::{ffi::CStr, fs, io, process::Command, ptr, thread};

use test_needs::Need;
use worker_keeper::protocol::{
    End, Exited, Network, RootAccess, Sandbox, Spawn, Stop, from_agent::Message,
};

use super::{
    grid::{Keeper, key, stdout, until},
    memory,
    sandboxes::{self, run, shell, sleepers},
    upgrades::upgrade,
};

/// Each test has a user that nobody else on this machine has, counted from this one.
const USER: u32 = 2_000_999_300;

fn start() -> Option<Keeper> {
    let keeper = sandboxes::start()?;
    let version = worker_keeper::probe(&Sandbox {
        network: Network::None.into(),
        ..Sandbox::default()
    })
    .unwrap()
    .cgroups;
    if std::env::var_os("MILLGRID_TEST_GUEST").is_some() {
        assert_eq!(version, Some(2));
    } else if version.is_none() {
        test_needs::skip("cgroups", "the keeper can't create any");
    }
    version.map(|_| keeper)
}

fn limited(
    keeper: &mut Keeper,
    job: u64,
    user: u32,
    (memory_mib, cpu_milli): (u64, u64),
    script: &str,
) -> Exited {
    keeper.send([Message::Spawn(Spawn {
        memory_mib,
        cpu_milli,
        ..shell(keeper, job, user, script)
    })]);
    keeper.exited(key(job))
}

fn cgroups_of(keeper: u32) -> usize {
    let found = Command::new("find")
        .args([
            "/sys/fs/cgroup",
            "-name",
            &format!("millgrid-task-{keeper}-*"),
        ])
        .output();
    String::from_utf8(found.unwrap().stdout)
        .unwrap()
        .lines()
        .count()
}

#[test]
fn memory_is_limited_and_its_peak_is_known() {
    let Some(mut keeper) = start() else { return };
    // Temporary files are memory that no process has: only a cgroup sees it.
    let fill = "dd if=/dev/zero of=/tmp/f bs=1M count=48";
    assert_eq!(
        limited(&mut keeper, 1, USER, (16, 0), &format!("{fill}; sleep 100")).end(),
        End::OutOfMemory
    );
    let exited = limited(&mut keeper, 2, USER, (128, 0), fill);
    assert!(exited.end() == End::ExitCode, "{exited:?}");
    assert!(
        (48..128).contains(&(exited.max_memory_kib >> 10)),
        "{exited:?}"
    );
}

#[test]
fn the_peak_of_a_long_task_is_that_of_all_its_processes_and_temporary_files() {
    let Some(mut keeper) = start() else { return };
    // Each `dd` holds its buffer while it waits to write. Nothing is left when the task ends.
    let script = "dd if=/dev/zero of=/tmp/f bs=1M count=32
        for n in 1 2 3; do dd if=/dev/zero bs=16M count=1 | sleep 10 & done
        wait; rm /tmp/f";

    // Without a limit, version 1 gives a task no memory cgroup.
    for (job, memory_mib) in [(1, 128), (2, 0)] {
        keeper.send([Message::Spawn(Spawn {
            memory_mib,
            ..shell(&keeper, job, USER + 42 + job as u32, script)
        })]);
    }
    for exited in memory::ends(&mut keeper, 2) {
        memory::check_peak(&exited, 80);
    }
}

/// Prints the limits at the root of the mounted hierarchies, where programs in a container look.
const READ_OWN_LIMITS: &str = "cd /sys/fs/cgroup
    for file in memory.max cpu.max memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us; do
        [ -e $file -a ! -w $file ] && read limit rest < $file && echo $limit
    done
    while IFS=: read number controllers path; do [ $path = / ] || echo $path; done < /proc/self/cgroup";

#[test]
fn a_task_in_an_image_sees_its_own_cgroup_as_the_root() {
    if !Need::Sandbox.is_met() {
        return;
    }
    let check = || {
        leave_initial_root();
        check_own_cgroup_is_shown();
    };
    thread::spawn(check).join().unwrap();
}

/// Gives this thread a bind mount as its root. The virtual machine runs on its initramfs, where `pivot_root` is refused.
#[allow(unsafe_code)]
fn leave_initial_root() {
    let mount = |source: &CStr, target: &CStr, flags| {
        // SAFETY: null-terminated strings, and null pointers where they are allowed.
        let result = unsafe {
            libc::mount(
                source.as_ptr(),
                target.as_ptr(),
                ptr::null(),
                flags,
                ptr::null(),
            )
        };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
    };

    // SAFETY: a plain number.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0);
    mount(c"none", c"/", libc::MS_REC | libc::MS_SLAVE);
    mount(c"/", c"/tmp", libc::MS_REC | libc::MS_BIND);
    rustix::process::chdir("/tmp").unwrap();
    mount(c".", c"/", libc::MS_MOVE);
    rustix::process::chroot(".").unwrap();
}

fn check_own_cgroup_is_shown() {
    let Some(mut keeper) = start() else { return };
    let root = keeper.directory().join("root");
    for name in ["dev", "proc", "sys", "tmp", "var/tmp"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }

    let mut order = Spawn {
        memory_mib: 64,
        cpu_milli: 500,
        directory: "/".into(),
        ..shell(&keeper, 1, USER + 5, READ_OWN_LIMITS)
    };
    let sandbox = order.isolation.as_mut().unwrap().sandbox.as_mut().unwrap();
    sandbox.root = root.to_str().unwrap().into();
    sandbox.set_root_access(RootAccess::Copy);
    sandbox.readable = ["/bin", "/lib", "/lib64", "/usr"].map(String::from).into();

    keeper.send([Message::Spawn(order)]);
    let exited = keeper.exited(key(1));
    assert_eq!(stdout(&keeper, 1), "67108864\n50000\n", "{exited:?}");
}

#[test]
fn a_task_with_a_memory_limit_can_read_it() {
    let Some(mut keeper) = start() else { return };
    let script = "cd /sys/fs/cgroup
        cat .$(grep ^0:: /proc/self/cgroup | cut -d: -f3)/memory.max ||
        cat memory$(grep :memory: /proc/self/cgroup | cut -d: -f3)/memory.limit_in_bytes";
    limited(&mut keeper, 1, USER + 6, (64, 0), script);
    assert_eq!(stdout(&keeper, 1), "67108864\n");
}

#[test]
fn a_task_with_its_own_exit_code_outlives_the_kill_of_a_child() {
    let Some(mut keeper) = start() else { return };
    for (job, code, end) in [(1, 0, End::ExitCode), (2, 3, End::OutOfMemory)] {
        // The pause gives the keeper's watch time to see the kill.
        let script = format!("dd if=/dev/zero of=/dev/null bs=64M count=1; sleep 1; exit {code}");
        let spawn = Spawn {
            memory_mib: 16,
            own_exit_code: true,
            ..shell(&keeper, job, USER + 41, &script)
        };
        keeper.send([Message::Spawn(spawn)]);
        let exited = keeper.exited(key(job));
        assert_eq!((exited.end(), exited.exit_code), (end, code), "{exited:?}");
        assert_eq!(exited.detail.contains("lack of memory"), code == 0);
    }
}

#[test]
fn cpu_time_is_limited() {
    let Some(mut keeper) = start() else { return };
    let busy = shell(&keeper, 1, USER + 1, "while :; do :; done");
    keeper.send([Message::Spawn(Spawn {
        cpu_milli: 100,
        time_limit_ms: 2_000,
        ..busy
    })]);
    let exited = keeper.exited(key(1));
    assert!(exited.end() == End::TimeLimit, "{exited:?}");
    assert!(exited.cpu_ms * 4 < exited.run_ms, "{exited:?}");
}

#[test]
fn a_fork_bomb_that_ignores_sigterm_is_bounded_and_ended() {
    let Some(mut keeper) = start() else { return };
    // Each branch stops at a depth of nine, so that a limit which fails harms no test machine.
    let bomb = "trap '' TERM; exec 2>&1; b() { [ $1 = 9 ] || { b $(($1 + 1)) & b $(($1 + 1)) & }; exec sleep 100; }; \
                b 0 & exec sleep 100";
    keeper.send([Message::Spawn(Spawn {
        grace_ms: 100,
        ..shell(&keeper, 1, USER + 2, bomb)
    })]);
    until("a fork is refused", || stdout(&keeper, 1).contains("fork"));
    assert_eq!(
        run(&mut keeper, 2, USER + 3, "echo neighbour | cat").1,
        "neighbour\n"
    );
    assert!(sleepers(USER + 2) <= 64);
    keeper.send([Message::Stop(Stop {
        key: Some(key(1)),
        immediately: false,
    })]);
    let exited = keeper.exited(key(1));
    assert!(exited.killed, "{exited:?}");
    assert!(
        exited.detail.contains("limit of 64 processes"),
        "{exited:?}"
    );
    until("all of it is gone", || sleepers(USER + 2) == 0);
}

#[test]
fn no_cgroup_is_left_by_an_upgrade_or_by_a_killed_keeper() {
    let Some(mut keeper) = start() else { return };
    let pid = keeper.pid();
    run(&mut keeper, 1, USER + 4, "true");
    assert!(cgroups_of(pid) > 0, "it waits for the next task");
    upgrade(&mut keeper);
    until("the unused cgroup is removed", || cgroups_of(pid) == 0);

    keeper.send([Message::Spawn(shell(
        &keeper,
        2,
        USER + 4,
        "(setsid sleep 100 &); sleep 100",
    ))]);
    until("both sleep", || sleepers(USER + 4) == 2);
    keeper.kill();
    keeper.restart();
    until("nothing is left", || {
        (cgroups_of(pid), sleepers(USER + 4)) == (0, 0)
    });
}
