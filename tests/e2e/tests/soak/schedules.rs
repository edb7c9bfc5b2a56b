//! Real slots, a minute apart.

use std::time::{Duration, SystemTime};

use e2e::{CommandLine, Grid, Options, eventually, text, until, whole};

const TIMEOUT: Duration = Duration::from_secs(150);

fn millisecond_of_minute() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() % 60_000
}

#[test]
fn each_slot_runs_once_with_its_local_files_while_leaders_are_killed() {
    let grid = Grid::start(Options::default());
    grid.shell(
        "mkdir data; echo file > note.txt; echo directory > data/note.txt
         millgrid schedule set tick --cron '* * * * *' --overlap allow --in note.txt --in data \
             -- sh -c 'echo $MILLGRID_SLOT $(cat note.txt data/note.txt)' &&
         rm -r note.txt data && millgrid wait $(millgrid schedule run tick) &&
         millgrid submit --wait -- true && millgrid cluster history --keep-jobs 0",
    )
    .ok();
    until("the first run is in the history", TIMEOUT, || {
        whole(&grid.json(&["cluster", "history"]), "moved_jobs") > 0
    });

    // One leader dies just before a slot, and the next just after it has proposed one.
    for moment in [59_000..60_000, 0..1_000] {
        until("the middle of a minute", TIMEOUT, || {
            (20_000..50_000).contains(&millisecond_of_minute())
        });
        let leader = grid.leader();
        until("the slot is near", TIMEOUT, || {
            moment.contains(&millisecond_of_minute())
        });
        grid.dev("kill", &[&leader]).ok();
        grid.dev("restart", &[&leader]).ok();
    }

    let runs = eventually("the last slot has run", TIMEOUT, || {
        let mut runs = grid.json(&["schedule", "show", "tick"])["runs"]
            .as_array()
            .unwrap()
            .clone();
        runs.retain(|run| run["trigger"] == "cron");
        (millisecond_of_minute() > 20_000 && runs.len() >= 2).then_some(runs)
    });
    let minute = |run: &serde_json::Value| text(run, "slot")[14..16].parse::<u32>().unwrap();
    assert!(
        runs.windows(2)
            .all(|pair| minute(&pair[0]) == (minute(&pair[1]) + 1) % 60),
        "{runs:?}"
    );
    for run in &runs {
        let job = whole(run, "job_id");
        grid.succeeds(job, TIMEOUT);
        assert_eq!(
            grid.logs(job),
            format!(
                "{} file directory\n",
                text(run, "slot").replace('Z', "+00:00")
            )
        );
    }
    // Only the manual run and one ordinary job were submitted besides.
    assert_eq!(
        runs.iter().map(|run| whole(run, "job_id")).max(),
        Some(runs.len() as u64 + 2)
    );
    grid.check_replicas();
}
