//! The memory limit: its accounts agree with the allocator, and the state stays within it.

use proto::{
    internal::{
        CancelTasks, Dependency, GrantTasks, JobSubmission, RaiseRules, Request, RetryTasks,
        SetHistory, SetMemory, SettleSegments, SubmitJobs, command::Command as C, dependency::On,
    },
    v1::{
        AttemptKey, Cause, DependencyCondition, Ended, Manifest, ManifestEntry, Published,
        report_item::Item,
    },
};
use scheduler::{Detail, Event, NEWEST_RULES, State, limits};

use crate::{
    Grid,
    allocator::allocated_bytes,
    commands::{apply_at, array, plan_all, report, submit},
};

impl Grid {
    pub fn limited(limit_bytes: u64) -> Self {
        let mut grid = Self::new();
        for version in 3..=NEWEST_RULES {
            grid.apply(C::RaiseRules(RaiseRules {
                version,
                keeps_job_syntax: false,
            }));
        }
        grid.apply(C::SetHistory(SetHistory {
            keep_jobs: Some(limits::KEEP_JOBS),
            ..SetHistory::default()
        }));
        grid.apply(C::SetMemory(SetMemory {
            bytes: 4 * limit_bytes,
        }));
        grid
    }

    fn grant(&mut self) -> Vec<AttemptKey> {
        let runs = plan_all(&self.state).grants;
        let events = apply_at(&mut self.state, 0, C::GrantTasks(GrantTasks { runs }))
            .events
            .into_iter();
        events
            .filter_map(|event| {
                if let Event::Granted { key, .. } = event {
                    Some(key)
                } else {
                    None
                }
            })
            .collect()
    }

    /// Runs tasks until no more are granted. Each publishes this many outputs.
    pub fn run_all(&mut self, exit_code: i32, outputs: u32) {
        while let keys @ [_, ..] = &self.grant()[..] {
            // The order is reversed, so that outputs are also inserted in front of their neighbours.
            for key in keys.iter().rev() {
                let manifest = (outputs > 0).then(|| manifest(key.ordinal, outputs));
                let ended = Ended {
                    cause: Cause::ExitCode as i32,
                    exit_code,
                    manifest,
                    run_ms: 60_000,
                    ..Ended::default()
                };
                let published = Item::Published(Published {
                    etags: vec!["e".repeat(34); outputs as usize],
                });
                for item in [Item::Ended(ended)]
                    .into_iter()
                    .chain((outputs > 0).then_some(published))
                {
                    self.sequence += 1;
                    self.apply(report(1, self.sequence, &[*key], &item));
                }
            }
        }
    }

    pub fn move_due_jobs(&mut self) {
        while self.state.is_history_due(0, 0) {
            self.cut();
            self.check();
        }
        self.apply(C::SettleSegments(SettleSegments {
            through: self.archives.len() as u32,
        }));
        self.check();
    }

    /// Checks the invariants, and that a replica which starts from a snapshot counts the same.
    pub fn check(&self) {
        let restored = State::decode(self.state.encode()).unwrap();
        assert_eq!(
            (restored.memory(), restored.newest_job_of("")),
            (self.state.memory(), self.state.newest_job_of(""))
        );
        restored.check().unwrap();
        self.state.check().unwrap();
    }
}

fn manifest(ordinal: u32, outputs: u32) -> Manifest {
    let entry = |number| ManifestEntry {
        bucket: "results".to_owned(),
        key: format!("experiments/2026/{ordinal}/out-{number}.csv"),
        path: format!("out-{number}.csv"),
        ..ManifestEntry::default()
    };
    Manifest {
        entries: (0..outputs).map(entry).collect(),
        ..Manifest::default()
    }
}

pub fn plain() -> JobSubmission {
    JobSubmission {
        is_array: false,
        ..array(1, 1_000)
    }
}

fn with_outputs(tasks: u64) -> JobSubmission {
    JobSubmission {
        has_outputs: true,
        ..array(tasks, 10_000)
    }
}

/// Returns the bytes that the jobs take after `work`, and compares them with the bytes that are counted.
fn measure(name: &str, jobs: u64, job: fn(u64) -> JobSubmission, work: fn(&mut Grid)) -> u64 {
    let mut grid = Grid::limited(1 << 30);
    let before = allocated_bytes();
    grid.apply(submit((0..jobs).map(job).collect()));
    work(&mut grid);
    let real = (allocated_bytes() - before) as u64;
    let counted = grid.state.memory().used_bytes;
    assert!(
        (95..=150).contains(&(100 * counted / real)),
        "{name}: {real} bytes, {counted} counted"
    );
    grid.check();
    real
}

#[test]
fn the_counted_memory_is_close_to_the_allocated() {
    let succeed = |grid: &mut Grid| grid.run_all(0, 0);
    let labelled = |number: u64| JobSubmission {
        labels: [("run".into(), number.to_string())].into(),
        ..plain()
    };
    let dependent = |number: u64| {
        let on = Some(On::Position(0));
        let condition = DependencyCondition::Success as i32;
        let after = (number > 0).then(|| Dependency {
            on,
            condition,
            ..Dependency::default()
        });
        JobSubmission {
            after: after.into_iter().collect(),
            ..plain()
        }
    };
    measure("queued", 1_000, |_| plain(), |_| {});
    measure(
        "script",
        1_000,
        |_| JobSubmission {
            spec: vec![0; 5_000].into(),
            ..plain()
        },
        |_| {},
    );
    measure("labelled", 1_000, labelled, succeed);
    measure("dependent", 1_000, dependent, |_| {});
    measure("running", 1_000, |_| plain(), |grid| drop(grid.grant()));
    measure(
        "running array",
        1,
        |_| array(1_000, 1_000),
        |grid| drop(grid.grant()),
    );
    measure("failed", 1_000, |_| plain(), |grid| grid.run_all(1, 0));
    measure("array", 1, |_| array(20_000, 1_000), succeed);
    measure(
        "small arrays",
        500,
        |_| with_outputs(3),
        |grid| grid.run_all(0, 2),
    );
    let output = measure(
        "outputs",
        1,
        |_| with_outputs(5_000),
        |grid| grid.run_all(0, 1),
    ) / 5_000;
    let finished = measure("finished", 4_096, |_| plain(), succeed) / 4_096;
    assert!(output <= 200, "{output} bytes an output, {finished} a job");
    assert!(
        finished <= 500,
        "{output} bytes an output, {finished} a job"
    );
}

#[test]
fn under_pressure_failed_jobs_move_last() {
    let mut grid = Grid::limited(1 << 20);
    for exit_code in [1, 0, 0, 0, 0, 0] {
        grid.apply(submit(vec![plain(); 200]));
        grid.run_all(exit_code, 0);
        grid.move_due_jobs();
        assert!(grid.state.memory().percent() <= 67);
    }
    assert!(grid.state.gone(201).is_some());
    assert!((1..=200).all(|id| grid.state.gone(id).is_none()));
    grid.apply(C::RetryTasks(RetryTasks {
        job_id: 1,
        ..RetryTasks::default()
    }));
    grid.apply(submit(vec![array(25_000, 1)]));
    grid.move_due_jobs();
    assert_eq!(grid.state.moved_jobs(), 1_199);
}

#[test]
fn submits_are_refused_until_there_is_space_and_another_owner_still_finds_some() {
    let mut grid = Grid::limited(256 << 10);
    let batch = submit(vec![plain(); 50]);
    while grid.state.admit(&batch).is_ok() {
        grid.apply(batch.clone());
    }
    let refusal = grid.state.admit(&batch).unwrap_err();
    assert_eq!(refusal.reason.as_str(), "MEMORY_FULL");
    assert!(
        refusal.message.contains("above a share of 224 KiB"),
        "{refusal:?}"
    );
    let request = Some(Request {
        owner: "bob".to_owned(),
        ..Request::default()
    });
    grid.apply(C::SubmitJobs(SubmitJobs {
        request,
        jobs: vec![plain(); 50],
        ..SubmitJobs::default()
    }));
    grid.run_all(0, 0);
    assert!(grid.state.admit(&batch).is_err());
    assert!(grid.state.is_history_full());
    grid.move_due_jobs();
    grid.apply(batch);
    assert!(
        grid.state
            .admit(&submit(vec![with_outputs(2_000)]))
            .is_err(),
        "its outputs would not fit"
    );
}

#[test]
fn an_array_whose_outputs_outgrow_the_limit_waits_for_memory_or_a_cancel() {
    let mut grid = Grid::limited(512 << 10);
    grid.apply(submit(vec![with_outputs(2_000)]));
    for limit_bytes in [512 << 10, 1 << 20] {
        grid.apply(C::SetMemory(SetMemory {
            bytes: 4 * limit_bytes,
        }));
        grid.run_all(0, 8);
        assert!(
            (limit_bytes / 16 * 15..limit_bytes + (128 << 10))
                .contains(&grid.state.memory().used_bytes)
        );
        let reasons = grid.state.explain(1, None, &[]).unwrap().reasons;
        assert!(
            reasons
                .iter()
                .any(|reason| reason.detail.contains("no memory left")),
            "{reasons:?}"
        );
    }
    grid.apply(C::CancelTasks(CancelTasks {
        job_id: 1,
        ..CancelTasks::default()
    }));
    grid.move_due_jobs();
    assert_eq!(
        (
            grid.state.memory().percent(),
            grid.state.newest_job_of(""),
            grid.archives.len()
        ),
        (0, Some(1), 2)
    );
    let archived = grid
        .state
        .brought(1, &grid.archives, Detail::Tasks)
        .unwrap()
        .unwrap();
    assert!(
        (0..800).all(|ordinal| archived.published(1, ordinal).unwrap().1 == manifest(ordinal, 8))
    );
}

#[test]
fn the_settings_of_finished_jobs_do_not_use_up_their_owners_share() {
    let mut grid = Grid::limited(1 << 20);
    let labelled = |number: u64| JobSubmission {
        labels: [("run".into(), number.to_string())].into(),
        ..plain()
    };
    grid.apply(submit((0..300).map(labelled).collect()));
    grid.run_all(0, 0);
    grid.move_due_jobs();
    grid.apply(submit(vec![with_outputs(3_500)]));
}

#[test]
fn an_array_whose_attempts_fill_the_memory_waits_and_lets_other_owners_in() {
    let mut grid = Grid::limited(1 << 20);
    grid.apply(submit(vec![array(5_000, 1_000)]));
    for _ in 0..2 {
        grid.run_all(1, 0);
        grid.apply(C::RetryTasks(RetryTasks {
            job_id: 1,
            ..RetryTasks::default()
        }));
    }
    let bytes = 4 * (grid.state.memory().used_bytes + 2_000);
    grid.apply(C::SetMemory(SetMemory { bytes }));
    let request = Some(Request {
        owner: "bob".to_owned(),
        ..Request::default()
    });
    grid.apply(C::SubmitJobs(SubmitJobs {
        request,
        jobs: vec![plain()],
        ..SubmitJobs::default()
    }));
    assert_eq!(
        grid.grant()
            .iter()
            .map(|key| key.job_id)
            .collect::<Vec<_>>(),
        [2]
    );
}
