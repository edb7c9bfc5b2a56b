//! The planner's cost and fairness; the transcripts cover its decisions.

mod hints;
mod publications;

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    internal::{
        GrantRun, GrantTasks, JobSubmission, OpenSession, RaiseRules, SetHold, SetPool, SetQueue,
        SubmitJobs, command::Command as C,
    },
    v1::{
        AttemptKey, Capacity, Cause, Constraint, Ended, MachinePrice, QueueSettings, Resources,
        WaitReason, report_item::Item,
    },
};
use scheduler::{
    Applied, Cursor, Event, Hints, Holders, Locality, Plan, State, limits, plan, plan_near,
    plan_with,
};

use crate::commands::{apply_at, array, join, plan_all, report, submit};

struct Grid {
    state: State,
    time_ms: u64,
}

impl Grid {
    fn new(workers: u64, cpus: u64) -> Self {
        let mut grid = Self {
            state: State::new(),
            time_ms: 0,
        };
        for worker in 0..workers {
            grid.apply(join(&format!("w{worker}"), "", cpus));
        }
        grid
    }

    fn try_apply(&mut self, command: C) -> Applied {
        apply_at(&mut self.state, self.time_ms, command)
    }

    fn apply(&mut self, command: C) -> Applied {
        let applied = self.try_apply(command);
        assert!(applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
        applied
    }

    fn submit(&mut self, jobs: usize, tasks: u64, cpus: impl Fn(usize) -> u64) {
        let jobs: Vec<JobSubmission> = (0..jobs)
            .map(|number| array(tasks, cpus(number) * 1000))
            .collect();
        for some in jobs.chunks(limits::JOBS_IN_A_SUBMIT) {
            self.apply(submit(some.to_vec()));
        }
    }

    fn plan(&self, cursor: &Cursor, budget: usize) -> Plan {
        let heard: BTreeSet<u64> = self.state.sessions().map(|session| session.id).collect();
        plan(&self.state, &heard, cursor, budget)
    }

    fn grant(&mut self, runs: Vec<GrantRun>) -> Vec<(u64, AttemptKey)> {
        let applied = self.apply(C::GrantTasks(GrantTasks { runs }));
        let granted = applied.events.iter().filter_map(|event| match event {
            Event::Granted { session, key, .. } => Some((*session, *key)),
            _ => None,
        });
        granted.collect()
    }

    fn end(&mut self, session: u64, first_sequence: u64, keys: &[AttemptKey]) {
        let ended = Ended {
            cause: Cause::ExitCode as i32,
            start_time_ms: 1,
            run_ms: 1,
            ..Ended::default()
        };
        self.apply(report(session, first_sequence, keys, &Item::Ended(ended)));
    }

    /// Ends eight tasks on each of two workers, which proves that the tasks are short.
    fn prove_short(&mut self) {
        for sequence in 1..=8 {
            let planned = self.plan(&Cursor::default(), 1_000);
            assert_eq!(
                tasks_in(&planned.grants),
                2,
                "nothing ahead before it is proven"
            );
            for (session, key) in self.grant(planned.grants) {
                self.end(session, sequence, &[key]);
            }
        }
    }
}

fn tasks_in(runs: &[GrantRun]) -> u32 {
    runs.iter().map(|run| run.tasks.unwrap().count).sum()
}

#[test]
fn a_full_grid_is_planned_without_a_look_at_the_queued_jobs() {
    let mut grid = Grid::new(3, 2);
    grid.submit(20_000, 10, |number| 1 + number as u64 % 2);
    let first = plan_all(&grid.state);
    grid.grant(first.grants);
    // Two shapes and three workers: a dozen steps are plenty, however much is queued.
    let full = grid.plan(&Cursor::default(), 30);
    assert!(full.finished, "{full:?}");
    assert!(full.grants.is_empty(), "{full:?}");
}

#[test]
fn held_jobs_and_paused_queues_have_no_oldest_waiting_task() {
    let mut grid = Grid::new(1, 1);
    grid.submit(1, 2, |_| 1);
    for hold in [true, false] {
        grid.apply(C::SetHold(SetHold {
            job_id: 1,
            hold,
            ..SetHold::default()
        }));
        assert_eq!(grid.state.oldest_waiting_ms().is_none(), hold);
    }
    let settings = Some(QueueSettings {
        paused: Some(true),
        ..QueueSettings::default()
    });
    grid.apply(C::SetQueue(SetQueue {
        name: "default".to_owned(),
        settings,
        ..SetQueue::default()
    }));
    assert_eq!(grid.state.oldest_waiting_ms(), None);
}

#[test]
fn a_plan_that_ran_out_goes_on_from_its_cursor() {
    let mut grid = Grid::new(5, 100);
    grid.submit(400, 1, |_| 1);
    let mut cursor = Cursor::default();
    let mut plans = 0;
    let mut granted = 0;
    loop {
        let planned = grid.plan(&cursor, 20);
        granted += grid.grant(planned.grants).len();
        plans += 1;
        cursor = planned.cursor;
        if planned.finished {
            break;
        }
        assert!(plans < 400, "it gets on");
    }
    assert_eq!(granted, 400);
    assert!(plans > 10, "a budget of 20 steps is kept: {plans} plans");
}

#[test]
fn a_budget_below_the_number_of_workers_still_gets_on() {
    let mut grid = Grid::new(50, 1);
    grid.submit(1, 50, |_| 1);
    let planned = grid.plan(&Cursor::default(), 1);
    assert!(tasks_in(&planned.grants) > 0);
}

#[test]
fn an_entry_never_grants_more_than_its_limit() {
    let mut grid = Grid::new(10, 1_000);
    grid.submit(1, 20_000, |_| 1);
    let planned = plan_all(&grid.state);
    assert_eq!(
        tasks_in(&planned.grants) as usize,
        limits::GRANTS_IN_AN_ENTRY
    );
    assert!(!planned.finished);
    assert!(
        planned.grants.len() <= 10,
        "each worker gets one run of neighbours: {}",
        planned.grants.len()
    );
}

#[test]
fn work_ahead_is_bounded_even_and_topped_up_in_large_pieces() {
    let mut grid = Grid::new(2, 1);
    grid.submit(1, 100_000, |_| 1);
    grid.prove_short();
    let planned = grid.plan(&Cursor::default(), 10_000);
    let granted = grid.grant(planned.grants);
    let by_session = |session: u64| granted.iter().filter(|(by, _)| *by == session).count();
    // Tasks of 1 ms: one that runs and 250 ahead.
    assert_eq!((by_session(1), by_session(2)), (251, 251));
    let first: Vec<AttemptKey> = granted
        .iter()
        .filter(|(by, _)| *by == 1)
        .map(|(_, key)| *key)
        .collect();
    grid.end(1, 9, &first[..100]);
    assert!(
        grid.plan(&Cursor::default(), 10_000).grants.is_empty(),
        "more than half is left"
    );
    grid.end(1, 9 + 100, &first[100..130]);
    assert_eq!(tasks_in(&grid.plan(&Cursor::default(), 10_000).grants), 130);
    grid.state.check().unwrap();
}

#[test]
fn the_last_tasks_are_shared_evenly() {
    let mut grid = Grid::new(2, 1);
    grid.submit(1, 16 + 2 + 50, |_| 1);
    grid.prove_short();
    let planned = grid.plan(&Cursor::default(), 10_000);
    let granted = grid.grant(planned.grants);
    let of_first = granted.iter().filter(|(session, _)| *session == 1).count();
    assert_eq!((granted.len(), of_first), (52, 26));
}

#[test]
fn tasks_are_placed_on_workers_that_have_not_joined_yet() {
    let mut grid = Grid::new(1, 2);
    let job = |cpus: u64, constraints| JobSubmission {
        constraints,
        is_array: false,
        ..array(1, cpus * 1000)
    };
    let labelled = |label: &str, value: &str| {
        vec![Constraint {
            label: label.to_owned(),
            values: vec![value.to_owned()],
            ..Constraint::default()
        }]
    };
    let jobs = vec![
        job(2, Vec::new()),
        job(8, Vec::new()),
        job(1, labelled("pool", "gpu")),
        job(1, labelled("disk", "fast")),
        job(9, Vec::new()),
    ];
    grid.apply(submit(jobs));
    let planned = |pool: &str, cpus: u64, disk: &str| OpenSession {
        pool: pool.to_owned(),
        capacity: Some(Capacity {
            cpu_milli: cpus * 1000,
            ..Capacity::default()
        }),
        labels: BTreeMap::from([("disk".to_owned(), disk.to_owned())]),
        ..OpenSession::default()
    };
    let joining = [
        planned("large", 8, "slow"),
        planned("gpu", 1, "slow"),
        planned("small", 1, "fast"),
    ];
    let place = |joining: &[OpenSession]| {
        let grants = plan_with(
            &grid.state,
            &BTreeSet::from([1]),
            joining,
            &Cursor::default(),
            usize::MAX,
        )
        .grants;
        grants
            .iter()
            .map(|run| (run.job_id, run.session))
            .collect::<BTreeMap<u64, u64>>()
    };
    assert_eq!(
        place(&joining),
        BTreeMap::from([(1, 1), (2, 2), (3, 3), (4, 4)])
    );
    assert_eq!(
        place(&[]),
        BTreeMap::from([(1, 1)]),
        "nothing is left of them"
    );
}

/// For each task, or in one row for all, the sessions that hold its inputs and how much of them.
struct InputHolders<'a>(&'a [&'a [(u64, u32)]]);

impl Locality for InputHolders<'_> {
    fn holders(&mut self, _: u64, _: &[u8], ordinal: u32) -> Option<Holders> {
        let held_mib = self.0.get(ordinal as usize)?.iter().copied().collect();
        Some(Holders {
            held_mib,
            of_all_tasks: self.0.len() == 1,
        })
    }
}

#[test]
fn holders_of_inputs_come_first_and_no_task_waits_for_them() {
    let sessions = |tasks: u64, constraints: &[Constraint], held: &[&[(u64, u32)]]| {
        let mut grid = Grid::new(3, 2);
        grid.apply(join("other", "other", 2));
        grid.apply(submit(vec![JobSubmission {
            constraints: constraints.to_vec(),
            ..array(tasks, 1_000)
        }]));
        let plan = plan_near(
            &grid.state,
            &(1..=4).collect(),
            Some(&mut InputHolders(held)),
            &Hints::default(),
            &Cursor::default(),
            usize::MAX,
        );
        grid.grant(plan.grants)
            .into_iter()
            .map(|(session, _)| session)
            .collect::<Vec<u64>>()
    };
    assert_eq!(sessions(2, &[], &[]), [1, 2]);
    assert_eq!(sessions(2, &[], &[&[(2, 20), (3, 90), (9, 99)]]), [3, 3]);
    assert_eq!(
        sessions(2, &[], &[&[(2, 20), (3, 20)]]),
        [2, 3],
        "equal holders share the load"
    );
    assert_eq!(sessions(9, &[], &[&[(3, 20)]]), [3, 3, 1, 1, 2, 2, 4, 4]);
    assert_eq!(
        sessions(5, &[], &[&[(4, 20)], &[], &[(4, 20)], &[(4, 20)]]),
        [4, 1, 4, 2, 3]
    );
    for preferred in [false, true] {
        let pool = Constraint {
            label: "pool".into(),
            values: vec!["other".into()],
            preferred,
            ..Constraint::default()
        };
        assert_eq!(sessions(1, &[pool], &[&[(3, 20)]]), [4]);
    }
}

/// A grid with three machines of two processors each in the pool `cpu`.
fn pooled() -> Grid {
    let mut grid = Grid::new(0, 0);
    for version in 2..=7 {
        grid.apply(C::RaiseRules(RaiseRules {
            version,
            keeps_job_syntax: false,
        }));
    }
    let machine = Some(Capacity {
        cpu_milli: 2_000,
        ..Capacity::default()
    });
    grid.apply(C::SetPool(SetPool {
        name: "cpu".into(),
        create: true,
        max: Some(3),
        machine,
        ..SetPool::default()
    }));
    for worker in ["a", "b", "c"] {
        grid.apply(join(worker, "cpu", 2));
    }
    grid
}

#[test]
fn machines_of_pools_are_preferred_for_inputs_that_they_hold() {
    let mut grid = pooled();
    grid.submit(1, 2, |_| 1);
    let grants = |held: &[&[(u64, u32)]]| {
        plan_near(
            &grid.state,
            &(1..=3).collect(),
            Some(&mut InputHolders(held)),
            &Hints::default(),
            &Cursor::default(),
            usize::MAX,
        )
        .grants
    };
    assert_eq!(
        grants(&[&[(2, 20), (3, 20)]])
            .iter()
            .map(|run| run.session)
            .collect::<Vec<_>>(),
        [2]
    );
    assert_eq!(grants(&[&[], &[]]), plan_all(&grid.state).grants);
}

#[test]
fn a_full_list_of_prices_can_be_changed() {
    let mut grid = pooled();
    for micros_an_hour in [1, 2] {
        let prices = (0..limits::PRICES).map(|number| MachinePrice {
            instance_type: format!("m{number}"),
            micros_an_hour,
        });
        grid.apply(C::SetPool(SetPool {
            name: "cpu".into(),
            prices: prices.collect(),
            ..SetPool::default()
        }));
    }
    assert_eq!(grid.state.pool_terms("cpu").unwrap().price, Some(2));
}

#[test]
fn a_task_waits_for_gpus_until_they_are_free() {
    let mut grid = Grid::new(0, 0);
    let capacity = Some(Capacity {
        cpu_milli: 8_000,
        gpus: 3,
        ..Capacity::default()
    });
    grid.apply(C::OpenSession(OpenSession {
        worker: "w".into(),
        capacity,
        ..OpenSession::default()
    }));
    let resources = Some(Resources {
        cpu_milli: 1_000,
        gpus: 2,
        ..Resources::default()
    });
    let job = JobSubmission {
        resources,
        is_array: false,
        ..array(1, 1_000)
    };
    grid.apply(submit(vec![job; 2]));
    let granted = grid.grant(plan_all(&grid.state).grants);
    let reasons = grid.state.explain(2, None, &[]).unwrap().reasons;
    let told: Vec<_> = reasons
        .iter()
        .map(|one| (one.reason(), one.detail.as_str()))
        .collect();
    assert_eq!(
        told,
        [(
            WaitReason::ResourcesGpu,
            "1 of 1 workers: gpus 2 asked, 1 free at most"
        )]
    );
    grid.end(1, 1, &[granted[0].1]);
    assert_eq!(tasks_in(&plan_all(&grid.state).grants), 1);
}

#[test]
fn no_start_is_promised_behind_a_task_that_outlasts_the_earlier_ones() {
    let mut grid = Grid::new(1, 1);
    grid.submit(3, 1, |_| 1);
    let short = grid.grant(plan_all(&grid.state).grants);
    grid.end(1, 1, &[short[0].1]);
    grid.grant(plan_all(&grid.state).grants);
    assert!(
        grid.state
            .explain(3, None, &[])
            .unwrap()
            .estimated_start_time
            .is_some()
    );
    grid.time_ms = 10_000;
    grid.submit(1, 1, |_| 1);
    assert!(
        grid.state
            .explain(3, None, &[])
            .unwrap()
            .estimated_start_time
            .is_none()
    );
}
