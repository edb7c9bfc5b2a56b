//! The processes of a worker are killed or replaced while it has tasks.

use std::{fs, process::Command, sync::atomic::Ordering::Relaxed};

use e2e::{CommandLine, Grid, Machine, Options, Test, processes_of, text, until, whole};

use super::{limits::cgroups_of, logs, start_waiting, succeeds};
use crate::{
    SOON,
    images::making::{Layout, PROGRAMS},
    transfers::relay,
};

/// The arguments of `dev kill` for the agent, the keeper, and the whole worker.
const VICTIMS: [&[&str]; 3] = [&["worker-1", "--agent-only"], &["worker-1-keeper"], &["worker-1"]];

#[test]
fn a_kill_at_any_stage_leaves_one_end_and_nothing_else() {
    let Some(grid) = Grid::start_sandboxed(Options { workers: 1, cpus: 2, ..Options::default() }) else { return };
    let [up, _] = relay(&grid);
    let state = grid.state().join("worker-1");
    let directory = |id: u64| state.join(format!("tasks/{id}.0.1"));
    let submit = |options: &[&str], script: &str| {
        let script = format!("(setsid sleep 100 &); echo $MILLGRID_ATTEMPT > result; {script}");
        grid.submit_shell(&[&["--cpus", "0.5", "--mem", "64M"], options].concat(), &script)
    };
    let out = "--out=result=s3://dev/out/{job}/";
    let gate = "until [ -e go -o $MILLGRID_ATTEMPT != 1 ]; do sleep 0.1; done";
    let finish = |id: u64| {
        fs::write(directory(id).join("work/go"), "").unwrap();
        until("its process has ended", SOON, || processes_of(&directory(id)).is_empty());
    };
    for victim in VICTIMS {
        let held = up.held.load(Relaxed);
        up.holds_completions.store(true, Relaxed);
        let publishes = submit(&[out], "true");
        until("it publishes its output", SOON, || up.held.load(Relaxed) > held);
        let [runs, uploads, reports] = [submit(&[out], gate), submit(&[out], gate), submit(&[], gate)];
        until("they run", SOON, || {
            [runs, uploads, reports].iter().all(|id| directory(*id).join("work/result").exists())
        });
        let keeper = whole(&grid.process("worker-1-keeper"), "pid") as u32;

        // Each of the others is held at its stage by the server that it waits for.
        grid.put(&format!("in/{runs}"), "input");
        grid.dev("pause", &["s3"]).ok();
        let downloads = submit(&[out, &format!("--in=s3://dev/in/{runs}:input")], "grep input input");
        until("it fetches its input", SOON, || directory(downloads).exists());
        finish(uploads);
        let leader = grid.leader();
        grid.dev("pause", &[&leader]).ok();
        finish(reports);
        grid.dev("kill", victim).ok();
        assert_eq!(grid.get(&format!("out/{publishes}/result")), None);
        up.holds_completions.store(false, Relaxed);
        grid.dev("resume", &[&leader]).ok();
        grid.dev("resume", &["s3"]).ok();
        if victim[0] == "worker-1" {
            grid.dev("restart", &["worker-1"]).ok();
        }
        let keeper_lives = victim.contains(&"--agent-only");
        if keeper_lives {
            finish(runs);
        }

        for id in [downloads, runs, uploads, reports, publishes] {
            assert_eq!(text(&grid.wait_for_end(id, SOON), "state"), "succeeded", "{victim:?}");
            let task = grid.task(id);
            let (_, earlier) = task["attempt_list"].as_array().unwrap().split_last().unwrap();
            assert!(earlier.iter().all(|attempt| attempt["cause"] == "worker_lost"), "{victim:?}: {task}");
            assert!(earlier.is_empty() || !keeper_lives || id == downloads, "{task}");
            assert!(earlier.is_empty() || id != publishes, "an accepted end stands: {task}");
            let result = (id != reports).then(|| format!("{}\n", task["attempt"]));
            assert_eq!(grid.get(&format!("out/{id}/result")), result, "{victim:?}");
        }
        check_nothing_is_left(&grid, keeper, victim);
    }
}

#[test]
fn a_kill_during_a_save_or_a_pull_leaves_half_of_neither() {
    let Some(grid) = Grid::start_sandboxed(Options { workers: 1, cpus: 2, ..Options::default() }) else { return };
    let [up, _] = relay(&grid);
    let state = grid.state().join("worker-1");
    let submit = |options: &[&str], script: &str| {
        grid.submit_shell(&[&["--cpus", "0.5", "--mem", "64M"], options].concat(), script)
    };
    let has_checkpoint = |id: u64| {
        let (folder, pattern) = (grid.object(".millgrid/checkpoints"), format!("*/{id}/0/*.tar"));
        !Command::new("find").arg(folder).args(["-path", &pattern]).output().unwrap().stdout.is_empty()
    };
    let has_draft = || {
        fs::read_dir(state.join("images")).unwrap().flatten().any(|entry| !entry.path().join("record.json").exists())
    };
    // The second checkpoint has two parts, and so a completion that can be held.
    let script = "if [ $MILLGRID_ATTEMPT != 1 ]; then cat ckpt/* | wc -c; exit; fi
        echo > first; mv first ckpt; until [ -e go ]; do sleep 0.1; done
        head -c 9000000 /dev/urandom > second; mv second ckpt; exit 85";
    for (round, victim) in VICTIMS.into_iter().enumerate() {
        let layout = Layout::new(grid.object(&format!("tool{round}")));
        let layer = layout.layer(&format!("{PROGRAMS}; echo {round} > round"));
        layout.image(&[&layer], serde_json::json!({}));
        let saves = submit(&["--checkpoint", "ckpt:1s", "--requeue-exit", "85"], script);
        until("the first checkpoint is stored", SOON, || has_checkpoint(saves));
        let (keeper, held) = (whole(&grid.process("worker-1-keeper"), "pid") as u32, up.held.load(Relaxed));

        *up.holds_word.lock().unwrap() = Some(text(&layer, "digest").replace("sha256:", ""));
        let pulls = submit(&["--image", &format!("s3://dev/tool{round}:v1")], "cat /round");
        until("the layer is being pulled", SOON, || up.held.load(Relaxed) > held && has_draft());
        up.holds_completions.store(true, Relaxed);
        fs::write(state.join(format!("tasks/{saves}.0.1/work/go")), "").unwrap();
        until("the second checkpoint is being saved", SOON, || up.held.load(Relaxed) > held + 1);
        grid.dev("kill", victim).ok();
        up.holds_completions.store(false, Relaxed);
        *up.holds_word.lock().unwrap() = None;
        if victim[0] == "worker-1" {
            grid.dev("restart", &["worker-1"]).ok();
        }

        let [restored, pulled] = [saves, pulls].map(|id| {
            assert_eq!(text(&grid.wait_for_end(id, SOON), "state"), "succeeded", "{victim:?}: {}", grid.task(id));
            grid.logs(id)
        });
        assert_eq!(pulled, format!("{round}\n"));
        // A keeper that lives has the next agent repeat the save.
        let may_fall_back = !victim.contains(&"--agent-only");
        assert!(restored == "9000001\n" || (may_fall_back && restored == "1\n"), "{victim:?}: {restored}");
        until("checkpoints and drafts are deleted", SOON, || !has_checkpoint(saves) && !has_draft());
        check_nothing_is_left(&grid, keeper, victim);
    }
}

#[track_caller]
fn check_nothing_is_left(grid: &Test, keeper: u32, victim: &[&str]) {
    let state = grid.state().join("worker-1");
    until(&format!("nothing is left after {victim:?}"), SOON, || {
        // Empty folders and logs wait for later tasks.
        let files = Command::new("find").arg(state.join("tasks")).args(["-type", "f", "-size", "+0"]).output();
        // Namespaces and mounts go with the inits of sandboxes, which have the command line of keeper and guardian.
        let of_keeper = processes_of(&state).iter().filter(|line| line.contains(" keeper --dir ")).count();
        let are_gone = of_keeper == 2 && processes_of(&state.join("tasks")).is_empty();
        are_gone && files.unwrap().stdout.is_empty() && cgroups_of(keeper).is_empty()
    });
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(grid.folder().to_str().unwrap()));
}

#[test]
fn a_worker_is_upgraded_in_place_and_its_task_goes_on() {
    let Some(grid) = Grid::start_sandboxed(Options { workers: 1, ..Options::default() }) else { return };
    let mut machine = Machine::start_sandboxed(&grid, "old", "", None).unwrap();
    let options = ["--constraint", "machine=old", "--mem", "64M", "--at-most-once"];
    let (id, directory) =
        start_waiting(&grid, &options, "echo private > /tmp/f; trap 'echo end' EXIT", &machine.state());
    let (user, keeper) = (logs(&grid, id), machine.keeper_pid());
    for _ in 0..2 {
        let program = machine.upgrade();
        until("the keeper runs the new program", SOON, || {
            fs::read_link(format!("/proc/{keeper}/exe")).is_ok_and(|path| path == program)
        });
        let beside = grid.millgrid(["task", "exec", &id.to_string(), "--", "sh", "-c", "id -u; cat /tmp/f secret"]);
        assert_eq!(beside.ok().stdout, format!("{user}private\nmine\n"));
        succeeds(&grid, grid.submit_shell(&options, "true"));
    }
    fs::write(directory.join("work/go"), "").unwrap();
    assert_eq!(succeeds(&grid, id), user + "end\n");
}

#[test]
fn a_kill_leaves_neither_a_scratch_directory_nor_the_daemon_of_a_guest() {
    let Some(grid) = Grid::start_sandboxed(Options { workers: 1, cpus: 2, ..Options::default() }) else { return };
    let state = grid.state().join("worker-1");
    for victim in VICTIMS {
        let options = ["--scratch", "1G", "--mem", "64M", "--at-most-once"];
        let (id, directory) = start_waiting(&grid, &options, "echo x > $MILLGRID_SCRATCH/f; echo x > $HOME/f", &state);
        until("its start is known", SOON, || text(&grid.task(id), "state") == "running");
        let daemon = "setsid -w sh -c 'sleep 100 &' < /dev/null > /dev/null 2>&1";
        grid.millgrid(["task", "exec", &id.to_string(), "--", "sh", "-c", daemon]).ok();
        let keeper = whole(&grid.process("worker-1-keeper"), "pid") as u32;
        grid.dev("kill", victim).ok();
        let keeper_lives = victim.contains(&"--agent-only");
        if keeper_lives {
            fs::write(directory.join("work/go"), "").unwrap();
            until("it ends without an agent", SOON, || processes_of(&directory).is_empty());
        }
        if victim[0] == "worker-1" {
            grid.dev("restart", &["worker-1"]).ok();
        }
        let job = grid.wait_for_end(id, SOON);
        assert_eq!(text(&job, "state"), if keeper_lives { "succeeded" } else { "failed" }, "{victim:?}");
        until("its scratch directory is gone", SOON, || fs::read_dir(state.join("scratch")).unwrap().next().is_none());
        check_nothing_is_left(&grid, keeper, victim);
    }
}
