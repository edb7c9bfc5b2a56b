//! A share that stops answering affects only the tasks that use it.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    ops::Range,
    os::unix::fs::PermissionsExt,
    process::Command,
};

use tempfile::TempDir;
use test_needs::Share;
use worker_keeper::protocol::{
    Disk, End, Exited, Mount, Spawn, Stop, from_agent::Message, from_keeper,
};

use super::{
    check_spawn,
    grid::{Keeper, exists, key, spawn, stdout, until},
    sandboxes::{self, shell},
    upgrades::upgrade,
};

/// Each test has a user that nobody else on this machine has, counted from this one.
const USER: u32 = 2_000_999_870;

/// A keeper, and a share with the directory `inner`. The share is dropped first, which ends all waits.
struct Site {
    share: Share,
    keeper: Keeper,
    _directory: TempDir,
}

impl Site {
    fn start() -> Option<Site> {
        let keeper = sandboxes::start()?;

        // A sandbox has a `/tmp` of its own, and real shares are elsewhere.
        fs::create_dir_all("/mnt").unwrap();
        let directory = tempfile::tempdir_in("/mnt").unwrap();
        let inner = directory.path().join("inner");
        fs::create_dir(&inner).unwrap();
        for path in [directory.path(), &inner] {
            fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
        }

        let share = Share::mount(directory.path())?;
        Some(Site {
            share,
            keeper,
            _directory: directory,
        })
    }

    fn path(&self, below: &str) -> String {
        format!("{}{below}", self.share.path().display())
    }

    /// A script in a sandbox in which the path in `/$SHARE` is writable. The order doesn't name that path in full.
    fn sharing(&self, below: &str, job: u64, user: u32, script: &str) -> Spawn {
        let mut order = shell(&self.keeper, job, user, script);
        let sandbox = order.isolation.as_mut().unwrap().sandbox.as_mut().unwrap();
        sandbox.writable.push(self.path(below));
        order
            .env
            .push(format!("SHARE={}", &self.path(below)[1..]).into());
        order
    }

    fn order(&mut self, order: Spawn) {
        self.keeper.send([Message::Spawn(order)]);
    }

    fn stop(&mut self, job: u64) {
        let key = Some(key(job));
        self.keeper.send([Message::Stop(Stop {
            key,
            immediately: false,
        })]);
    }

    #[track_caller]
    fn check(&mut self, order: Spawn, code: i32) -> Exited {
        check_spawn(&mut self.keeper, order, End::ExitCode, code)
    }

    fn ends(&mut self, jobs: Range<u64>) -> BTreeMap<u64, Exited> {
        let mut ends = BTreeMap::new();
        while jobs.clone().any(|job| !ends.contains_key(&job)) {
            if let from_keeper::Message::Exited(exited) = self.keeper.receive() {
                ends.insert(exited.key.unwrap().job_id, exited);
            }
        }
        ends
    }

    /// An order whose start hangs. Five consecutive jobs do so in five ways.
    fn hanging(&self, job: u64, user: u32) -> Spawn {
        let directory = self.path("/inner");
        let mut sandboxed = shell(&self.keeper, job, user, "true");
        match job % 5 {
            0 => Spawn {
                directory,
                ..spawn(&self.keeper, job, &["true"])
            },
            1 => spawn(&self.keeper, job, &[&self.path("/program")]),
            2 => Spawn {
                directory,
                ..sandboxed
            },
            3 => Spawn {
                directory,
                ..self.sharing("/inner", job, user, "true")
            },
            _ => {
                let isolation = sandboxed.isolation.as_mut().unwrap();
                isolation.sandbox.as_mut().unwrap().mounts.push(Mount {
                    source: directory,
                    target: "/tmp/data".into(),
                    writable: false,
                });
                sandboxed
            }
        }
    }
}

#[test]
fn starts_that_hang_hold_up_no_other_and_end_by_a_stop_or_their_time_limit() {
    let Some(mut site) = Site::start() else {
        return;
    };
    site.share.hang();
    for job in 100..140 {
        site.order(site.hanging(job, USER));
    }

    // These leave the reaper an orphan, and the init of a spent sandbox.
    site.check(
        spawn(&site.keeper, 1, &["sh", "-c", "setsid sleep 99 &"]),
        0,
    );
    site.check(shell(&site.keeper, 2, USER, "touch /tmp/left"), 0);

    for job in 10..15 {
        site.order(Spawn {
            time_limit_ms: 300,
            ..site.hanging(job, USER)
        });
    }
    for exited in site.ends(10..15).values() {
        assert_eq!(exited.end(), End::TimeLimit, "{exited:?}");
        assert!(exited.detail.contains("never started"), "{exited:?}");
    }

    (100..140).for_each(|job| site.stop(job));
    for exited in site.ends(100..140).values() {
        assert_eq!(exited.end(), End::Stopped, "{exited:?}");
    }

    // No thread is left waiting.
    let pid = site.keeper.spawn_sleeping(3);
    upgrade(&mut site.keeper);
    assert!(exists(pid));
}

#[test]
fn a_hung_mount_point_is_shared_as_usual_even_across_an_upgrade() {
    let Some(mut site) = Site::start() else {
        return;
    };
    site.share.hang();

    site.order(site.sharing("", 1, USER + 1, "echo kept > /$SHARE/file"));
    site.keeper.started(key(1));
    site.check(site.sharing("", 2, USER + 1, "true"), 0);
    upgrade(&mut site.keeper);

    site.share.resume();
    assert_eq!(site.keeper.exited(key(1)).exit_code, 0);
    assert_eq!(fs::read_to_string(site.path("/file")).unwrap(), "kept\n");
}

#[test]
fn a_process_that_hangs_with_the_lock_of_a_mount_point_delays_no_sandbox() {
    let Some(mut site) = Site::start() else {
        return;
    };
    // Reading a directory holds its lock.
    let script = "import os, sys, time
listing = os.scandir(sys.argv[1]); print('open', flush=True)
while not os.path.exists('go'): time.sleep(0.01)
next(listing)";
    site.order(spawn(
        &site.keeper,
        1,
        &["python3", "-c", script, &site.path("")],
    ));
    let pid = site.keeper.started(key(1));
    until("it is open", || stdout(&site.keeper, 1) == "open\n");

    site.share.hang();
    fs::write(site.keeper.directory().join("go"), "").unwrap();
    until("it hangs", || waits_for_share(pid));

    site.check(site.sharing("", 2, USER + 2, "true"), 0);
}

#[test]
fn a_path_inside_a_hung_share_is_awaited_only_by_the_tasks_that_name_it() {
    let Some(mut site) = Site::start() else {
        return;
    };
    let user = USER + 3;
    site.order(site.sharing("/inner", 1, user, "sleep 1000"));
    site.keeper.started(key(1));
    site.share.hang();

    // The wait for the path is longer than this limit.
    let limited = Spawn {
        time_limit_ms: 2_500,
        ..site.sharing("/inner", 2, user, "true")
    };
    site.check(limited, 0);
    let failed = site.check(site.sharing("/inner", 3, user, "false"), 1);
    assert!(failed.detail.contains(&site.path("/inner")), "{failed:?}");
    upgrade(&mut site.keeper);

    let script = format!("touch {}", site.path("/inner/named"));
    site.order(site.sharing("/inner", 4, user, &script));
    site.check(site.sharing("/inner", 5, user, "true"), 0);

    site.share.resume();
    assert_eq!(site.keeper.exited(key(4)).exit_code, 0);
    site.check(site.sharing("/inner", 6, user, "touch /$SHARE/later"), 0);
}

#[test]
fn a_share_that_is_mounted_anew_is_used_while_the_old_one_still_hangs() {
    let Some(mut site) = Site::start() else {
        return;
    };
    site.share.hang();
    site.check(site.sharing("/inner", 1, USER + 5, "true"), 0);

    let mut detach = Command::new("umount");
    detach.args(["--lazy", "--no-canonicalize", &site.path("")]);
    assert!(detach.status().unwrap().success());
    let _new = Share::mount(site.share.path()).unwrap();

    site.check(site.sharing("/inner", 2, USER + 5, "touch /$SHARE/file"), 0);
}

#[test]
fn a_process_that_outlives_sigkill_is_reported_and_its_task_ends_only_with_it() {
    let Some(mut site) = Site::start() else {
        return;
    };
    let _unkillable = Share::mount(site.share.path()).unwrap();
    site.share.hang();

    // A main process, a leftover, a leftover in a sandbox, and a process that is starting.
    let file = site.path("/file");
    let leave = format!("cat {file} & sleep 1000");
    for order in [
        spawn(&site.keeper, 2, &["cat", &file]),
        spawn(&site.keeper, 3, &["sh", "-c", &leave]),
        shell(&site.keeper, 4, USER + 4, &leave),
        site.hanging(5, 0),
    ] {
        site.order(Spawn {
            time_limit_ms: 3_000,
            grace_ms: 0,
            ..order
        });
    }

    // A new agent is told too.
    for _ in 0..2 {
        let mut names = BTreeMap::new();
        while names.len() < 4 {
            match site.keeper.receive() {
                from_keeper::Message::Unkillable(report) => {
                    assert!(waits_for_share(report.pid), "{report:?}");
                    names.insert(report.key.unwrap().job_id, report.name);
                }
                from_keeper::Message::Exited(exited) => panic!("{exited:?}"),
                _ => {}
            }
        }
        assert_eq!([&names[&2], &names[&3], &names[&4]], ["cat"; 3]);
        site.keeper.connect();
    }
    site.check(site.sharing("", 1, USER + 4, "true"), 0);

    site.share.resume();
    for exited in site.ends(2..6).values() {
        assert_eq!(exited.end(), End::TimeLimit, "{exited:?}");
    }
}

#[test]
fn a_hung_mount_in_the_directory_of_a_task_stops_no_curve_and_no_limit() {
    let Some(mut site) = Site::start() else {
        return;
    };
    let own = tempfile::tempdir().unwrap();
    let own_path = own.path().to_str().unwrap();
    let around_share = tempfile::tempdir().unwrap();
    let around_path = around_share.path().to_str().unwrap();
    let inner_share = Share::mount(around_share.path().join("share")).unwrap();
    fs::write(inner_share.path().join("remote"), vec![1; 4 << 20]).unwrap();
    fs::write(around_share.path().join("local"), vec![1; 2 << 20]).unwrap();
    inner_share.hang();
    site.share.hang();

    // A share is inside the first task's directory, and on the second's.
    let directory = site.keeper.directory().to_owned();
    let usage_path = |job: u64| format!("{}/{job}.usage", directory.display());
    let share_path = site.path("");
    for (job, scratch) in [(1, around_path), (2, &share_path), (3, own_path)] {
        let disk = Disk {
            directory: scratch.into(),
            scratch: scratch.into(),
            scratch_mib: 10,
            ..Disk::default()
        };
        site.order(Spawn {
            usage_path: usage_path(job),
            scratch_path: scratch.into(),
            // A task with limits is sandboxed, and can't mount anything on its directory.
            disk: (job != 2).then_some(disk),
            ..spawn(&site.keeper, job, &["sleep", "1000"])
        });
    }

    let last_size_mib = |job: u64| {
        let curve = fs::read_to_string(usage_path(job) + ".scratch").ok()?;
        let point = curve
            .lines()
            .rfind(|line| line.starts_with("scratch_mib"))?;
        Some(point.rsplit(' ').next()?.parse::<u64>().ok()? / 1_000)
    };
    until("the share is left out", || last_size_mib(1) == Some(2));
    fs::write(own.path().join("small"), vec![1; 3 << 20]).unwrap();
    until("the other curve goes on", || last_size_mib(3) == Some(3));

    fs::write(own.path().join("large"), vec![1; 12 << 20]).unwrap();
    let exited = site.keeper.exited(key(3));
    assert!(exited.detail.contains("raise --scratch"), "{exited:?}");
}

fn waits_for_share(pid: u32) -> bool {
    let function = fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap();
    function.contains("request_wait_answer") || function.contains("fuse")
}
