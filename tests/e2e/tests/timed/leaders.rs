//! Workers find a new leader quickly.

use std::time::Duration;

use e2e::{CommandLine, Options, Test, until};

use crate::{SHORT_TIMEOUT, start_alone};

#[test]
fn all_workers_are_back_soon_after_a_change_of_leader() {
    let options = Options {
        workers: 4,
        cpus: 1,
        ..Options::default()
    };
    let (_turn, grid) = start_alone(options);
    let started = |grid: &Test| -> Vec<u64> {
        let name = |worker| format!("by-worker-{worker}");
        (1..=4)
            .map(|worker| {
                grid.file(&name(worker))
                    .metadata()
                    .map_or(0, |file| file.len())
            })
            .collect()
    };
    let file = grid.file("by-").display().to_string();
    // A task starts in STATE/WORKER/tasks/ATTEMPT/work.
    let script =
        format!("echo x >> {file}$(basename $(dirname $(dirname $(dirname $PWD)))); sleep 0.05");
    let array = grid.submit_shell(&["--array", "0-9999"], &script);
    until("all workers work", SHORT_TIMEOUT, || {
        started(&grid).iter().all(|count| *count > 0)
    });
    for _ in 0..3 {
        let killed = grid.leader();
        grid.dev("kill", &[&killed]).ok();
        // A worker holds only a handful of tasks ahead, so 40 more starts need grants of the next leader.
        grid.millgrid(["submit", "--", "true"]).ok();
        let before = started(&grid);
        let more = |grid: &Test| {
            started(grid)
                .iter()
                .zip(&before)
                .all(|(now, before)| *now > before + 40)
        };
        // A worker that nobody answers gives its stream up after 7 s.
        until("all workers go on working", Duration::from_secs(6), || {
            more(&grid)
        });
        grid.dev("restart", &[&killed]).ok();
        grid.check_replicas();
    }
    grid.millgrid(["cancel", &array.to_string()]).ok();
}
