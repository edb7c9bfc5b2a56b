//! The rules' cost per task: `cargo run --release -p scheduler --example throughput [TASKS]`.
//!
//! Two workers of one cpu run a flood of short tasks; printed are microseconds a task of planning, granting and
//! ending, and the bytes of the snapshot afterwards.
#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use proto::{
    internal::{
        Command, Entry, GrantTasks, JobSubmission, OpenSession, SubmitJobs, WorkerReport,
        command::Command as C,
    },
    v1::{
        AttemptKey, Capacity, Cause, Ended, IndexRange, Report, ReportItem, Resources,
        report_item::Item,
    },
};
use scheduler::{Applied, Cursor, Event, Outcome, State, plan};

/// Ends in one report.
const BATCH: usize = 40;

struct Grid {
    state: State,
    index: u64,
}

impl Grid {
    fn apply(&mut self, command: C) -> (Applied, Duration) {
        self.index += 1;
        let time_ms = self.index;
        let wall_ms = self.index as i64;
        let commands = vec![Command {
            command: Some(command),
        }];
        let entry = Entry {
            proposer: 1,
            sequence: self.index,
            time_ms,
            wall_ms,
            commands,
        };
        let start = Instant::now();
        let applied = self.state.apply(self.index, &entry);
        (applied, start.elapsed())
    }
}

fn ended(key: AttemptKey) -> ReportItem {
    let ended = Ended {
        cause: Cause::ExitCode as i32,
        start_time_ms: 5,
        end_time_ms: 6,
        run_ms: 1,
        cpu_ms: 1,
        max_memory_kib: 1800,
        ..Ended::default()
    };
    ReportItem {
        attempt: Some(key),
        item: Some(Item::Ended(ended)),
    }
}

/// One worker's side of its session.
struct Worker {
    session: u64,
    held: Vec<AttemptKey>,
    reported: u64,
}

impl Worker {
    fn join(grid: &mut Grid, session: u64) -> Self {
        let capacity = Capacity {
            cpu_milli: 1000,
            ..Capacity::default()
        };
        grid.apply(C::OpenSession(OpenSession {
            worker: format!("w{session}"),
            capacity: Some(capacity),
            ..OpenSession::default()
        }));

        Self {
            session,
            held: Vec::new(),
            reported: 0,
        }
    }

    /// Reports the ends of its oldest attempts, and returns the time that the rules took.
    fn end_batch(&mut self, grid: &mut Grid) -> Duration {
        let count = self.held.len().min(BATCH);
        let report = Report {
            first_sequence: self.reported + 1,
            items: self.held.drain(..count).map(ended).collect(),
        };
        self.reported += count as u64;

        let (applied, took) = grid.apply(C::WorkerReport(WorkerReport {
            session: self.session,
            report: Some(report),
        }));
        assert!(
            matches!(&applied.outcomes[0], Ok(Outcome::Reported { verdicts, .. }) if verdicts.is_empty())
        );
        took
    }
}

fn main() {
    let tasks: u64 = std::env::args()
        .nth(1)
        .map_or(500_000, |count| count.parse().unwrap());
    let mut grid = Grid {
        state: State::new(),
        index: 0,
    };
    let mut workers = [1, 2].map(|session| Worker::join(&mut grid, session));

    submit_array(&mut grid, 2 * tasks);
    time_tasks(&mut grid, &mut workers, tasks);
    time_snapshot(&grid.state);
}

fn submit_array(grid: &mut Grid, tasks: u64) {
    let job = JobSubmission {
        resources: Some(Resources {
            cpu_milli: 1000,
            ..Resources::default()
        }),
        ranges: vec![IndexRange {
            first: 0,
            last: tasks - 1,
            step: 1,
        }],
        is_array: true,
        ..JobSubmission::default()
    };

    let (_, took) = grid.apply(C::SubmitJobs(SubmitJobs {
        jobs: vec![job],
        ..SubmitJobs::default()
    }));
    println!("submit of {tasks} tasks: {took:?}");
}

/// Plans, grants and ends tasks until at least `tasks` have ended.
fn time_tasks(grid: &mut Grid, workers: &mut [Worker], tasks: u64) {
    let heard: BTreeSet<u64> = workers.iter().map(|worker| worker.session).collect();
    let mut done = 0u64;
    let mut plans = 0u64;
    let mut planning = Duration::ZERO;
    let mut granting = Duration::ZERO;
    let mut ending = Duration::ZERO;

    while done < tasks {
        let start = Instant::now();
        let planned = plan(&grid.state, &heard, &Cursor::default(), 100_000);
        planning += start.elapsed();
        plans += 1;

        if !planned.grants.is_empty() {
            let (applied, took) = grid.apply(C::GrantTasks(GrantTasks {
                runs: planned.grants,
            }));
            granting += took;
            hand_out_grants(applied, workers);
        }

        for worker in workers.iter_mut() {
            ending += worker.end_batch(grid);
        }
        done = workers.iter().map(|worker| worker.reported).sum();
    }

    let each = |total: Duration| total.as_secs_f64() * 1e6 / done as f64;
    println!("{done} ends, {plans} plans; microseconds a task:");
    println!(
        "plan {:.2}  grant {:.2}  end {:.2}",
        each(planning),
        each(granting),
        each(ending)
    );
}

fn hand_out_grants(applied: Applied, workers: &mut [Worker]) {
    for event in applied.events {
        if let Event::Granted { session, key, .. } = event {
            workers[session as usize - 1].held.push(key);
        }
    }
}

fn time_snapshot(state: &State) {
    let start = Instant::now();
    let snapshot: Vec<_> = state.encode().collect();
    let bytes: usize = snapshot.iter().map(|piece| piece.len()).sum();
    println!("snapshot: {bytes} bytes in {:?}", start.elapsed());

    let start = Instant::now();
    let restored = State::decode(snapshot).unwrap();
    println!(
        "restored in {:?}, digest {}",
        start.elapsed(),
        restored.digest() == state.digest()
    );
}
