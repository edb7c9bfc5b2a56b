//! Under a two-minute outage of S3, 200 tasks with inputs and outputs each run exactly once.

use std::{fs, thread, time::Duration};

use e2e::{CommandLine, Grid, Options, Outage, S3Relay};

const TASKS: usize = 200;
/// The tasks that run at a time.
const SLOTS: usize = 16;
const OUTAGE: Duration = Duration::from_secs(120);
/// A request that was sent into a hanging connection takes a minute to time out.
const RECOVERY: Duration = Duration::from_secs(240);

/// The kinds run side by side, since each mostly waits.
#[test]
fn every_task_runs_once_through_an_outage_of_each_kind() {
    thread::scope(|scope| {
        for outage in [Outage::Refused, Outage::Hanging, Outage::Unavailable] {
            thread::Builder::new()
                .name(format!("{outage:?}"))
                .spawn_scoped(scope, move || run(outage))
                .unwrap();
        }
    });
}

fn run(outage: Outage) {
    let grid = Grid::start(Options::default());
    let relay = S3Relay::start(&grid);
    let s3 = grid.variable("AWS_ENDPOINT_URL_S3");
    grid.reconfigure(|config| config.replace(&s3, &relay.url()));
    for worker in ["worker-1", "worker-2"] {
        grid.point_worker_at(worker, &relay.url());
    }
    for index in 0..TASKS {
        grid.put(&format!("in/{index}"), format!("input {index}"));
    }
    // Tasks 40 to 47 end during the outage; the other slots are busy with transfers when it begins.
    let ran = grid.file("ran").display().to_string();
    let gate = grid.file("gate").display().to_string();
    let script = format!(
        "echo {{index}} >> {ran}; cp input output
        case {{index}} in 4[0-7]) until [ -e {gate} ]; do sleep 0.1; done;; esac"
    );
    let array = format!("0-{}", TASKS - 1);
    let cpus = (4.0 / SLOTS as f64).to_string();
    let data = [
        "--in",
        "s3://dev/in/{index}:input",
        "--out",
        "output=s3://dev/out/{index}/",
    ];
    let options = [
        "--at-most-once",
        "--array",
        &array,
        "--cpus",
        &cpus,
        "--mem",
        "16M",
    ];
    let id = grid.submit_shell(&[&options[..], &data[..]].concat(), &script);
    grid.wait_for_lines("ran", 64, RECOVERY);

    relay.set(Some(outage));
    fs::write(gate, "").unwrap();
    thread::sleep(OUTAGE);
    assert!(grid.lines("ran").len() < TASKS, "the outage began too late");
    let explained = grid.millgrid(["explain", &id.to_string()]).ok().stdout;
    assert!(explained.contains("S3"), "{explained}");
    relay.set(None);

    grid.succeeds(id, RECOVERY);
    let mut ran: Vec<usize> = grid
        .lines("ran")
        .iter()
        .map(|line| line.parse().unwrap())
        .collect();
    ran.sort_unstable();
    assert_eq!(ran, (0..TASKS).collect::<Vec<_>>());
    for index in 0..TASKS {
        assert_eq!(
            grid.get(&format!("out/{index}/output")),
            Some(format!("input {index}"))
        );
    }
}
