//! Pools on Auto Scaling groups, with a worker for each instance that the service would have launched.

use std::{fmt::Write, fs};

use e2e::{AutoScaling, COORDINATORS, Change, CommandLine, Grid, Options, bare, eventually, text, until, whole};

use crate::SOON;

/// Has the coordinators start machines by `millgrid-machine fleet`, which finds this service.
pub fn follow(grid: &Grid, service: &AutoScaling) {
    let program = bare("millgrid-machine");
    let mut command = "env".to_owned();
    service.variables().iter().for_each(|(name, value)| _ = write!(command, " {name}={value}"));
    let _ = write!(command, " {} fleet", program.get_program().display());
    grid.reconfigure(|lines| {
        let changed = lines.lines().map(|line| match line.starts_with("fleet_command") {
            true => format!("fleet_command = \"{command}\"\n"),
            false => format!("{line}\n"),
        });
        let changed: String = changed.collect();
        assert!(changed.contains("millgrid-machine"), "{lines}");
        changed
    });
}

/// Boots and ends workers as the service says; how many it has booted.
fn play(grid: &Grid, service: &AutoScaling) -> usize {
    let changes = service.changes();
    for change in &changes {
        match change {
            Change::Began(id) => grid.dev("machine", &["start", "cpu", id]).ok(),
            Change::Ended(id) => grid.dev("machine", &["stop", "cpu", id]).ok(),
        };
    }
    changes.iter().filter(|change| matches!(change, Change::Began(_))).count()
}

#[test]
fn a_pool_of_auto_scaling_groups_grows_and_leaves_no_instance_behind() {
    let grid = Grid::start(Options { workers: 0, cpus: 1, ..Options::default() });
    let service = AutoScaling::start(&["spot", "on-demand"]);
    service.empty("spot", true);
    follow(&grid, &service);
    let terms = ["pool", "create", "cpu", "--max", "2", "--idle", "1s", "--boot", "2s"];
    grid.millgrid(terms.iter().chain(&["--group", "spot", "--group", "on-demand"])).ok();
    grid.millgrid(["pool", "create", "other", "--max", "1", "--group", "spot"]).exits(6).complains(&["cpu"]);
    let id = grid.submit_shell(&["--array", "0-3"], "sleep 1");
    // AWS reclaims the first instance while it boots, and replaces it; the leader that requested it is lost too.
    let first = eventually("an instance is launched", SOON, || service.changes().pop());
    let Change::Began(first) = first else { panic!("{first:?}") };
    service.take_back(&first);
    grid.dev("kill", &[&grid.leader()]).ok();
    until("all tasks have ended", SOON * 2, || {
        play(&grid, &service);
        text(&grid.job(id), "state") == "succeeded"
    });
    until("every instance has ended", SOON * 2, || {
        play(&grid, &service);
        service.counts() == (0, 0)
    });
    let pool = grid.json(&["pool", "show", "cpu"]);
    let shape = |group: usize| whole(&pool["groups"][group], "cpu_milli");
    assert_eq!((shape(0), shape(1)), (0, 1_000), "what a machine has is learned from the first: {pool}");
    for name in COORDINATORS {
        grid.dev("restart", &[name]).ok();
    }
}

#[test]
fn a_pool_grows_to_six_loses_two_to_spot_notices_and_returns_to_zero() {
    let grid = Grid::start(Options { workers: 0, cpus: 1, ..Options::default() });
    let service = AutoScaling::start(&["spot"]);
    follow(&grid, &service);
    let create = "pool create cpu --max 6 --cpus 1 --idle 1s --boot 10s --group spot --price dev=360";
    grid.millgrid(create.split(' ')).ok();
    let script = format!("cd {}; echo >> began; until [ -e go ]; do sleep 0.3; done", grid.work().display());
    let id = grid.submit_shell(&["--array", "0-5", "--label", "team=ml"], &script);
    let mut booted = 0;
    let mut play_until = |what: &str, holds: &dyn Fn() -> bool| {
        until(what, SOON * 2, || {
            booted += play(&grid, &service);
            holds()
        });
    };
    play_until("six tasks run", &|| grid.lines("began").len() == 6);
    assert_eq!(service.counts(), (6, 6));
    let taken: Vec<String> = grid.tasks(id)[..2].iter().map(|task| text(task, "worker").to_owned()).collect();
    for instance in &taken {
        grid.dev("spot", &[instance, "--notice", "4s"]).ok();
    }
    play_until("both tasks are handed on", &|| {
        grid.tasks(id)
            .iter()
            .all(|task| text(task, "state") != "running" || !taken.iter().any(|one| task["worker"] == **one))
    });
    taken.iter().for_each(|instance| service.take_back(instance));
    play_until("they run again", &|| grid.lines("began").len() == 8);
    fs::write(grid.file("go"), "").unwrap();
    play_until("every instance has ended", &|| service.counts() == (0, 0));
    assert_eq!((text(&grid.job(id), "state"), booted, grid.lines("began").len()), ("succeeded", 8, 8));
    let sums = grid.millgrid("ls --all --cost --by label:team -o json".split(' ')).ok().json();
    assert!(sums[0]["name"] == "ml" && sums[0]["cost"].as_f64() > Some(0.0), "{sums}");
}

#[test]
fn in_metrics_mode_the_groups_policy_starts_the_machine() {
    let grid = Grid::start(Options { workers: 0, cpus: 1, ..Options::default() });
    let service = AutoScaling::start(&["spot"]);
    follow(&grid, &service);
    let id = grid.submit(&["--", "true"]);
    service.empty("spot", true);
    grid.millgrid("pool create cpu --max 1 --group spot --mode metrics".split(' ')).ok();
    until("the job says what the group's activity says", SOON * 2, || {
        let said = grid.millgrid(["explain", &id.to_string(), "-o", "json"]).ok().stdout;
        said.contains("no_capacity") && said.contains("no Spot capacity")
    });
    service.empty("spot", false);
    until("the job has run", SOON, || {
        play(&grid, &service);
        text(&grid.job(id), "state") == "succeeded"
    });
    assert_eq!(service.launches(), 0);
}
