//! Hints choose among a job's queued tasks, and change nothing else.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    internal::{
        CancelTasks, DrainWorker, GrantRun, GrantTasks, JobSubmission, OrdinalRange, RaiseRules,
        SetHold, command::Command as C,
    },
    v1::{AttemptKey, Cause, Ended, Input, JobSpec, report_item::Item},
};
use scheduler::{Cursor, Event, Hints, NEWEST_RULES, plan_near};

use super::{Grid, array, join, plan_all, report, submit};

/// A leader with one job, and the hints that its workers have.
struct Leader {
    grid: Grid,
    hints: Hints,
    told: BTreeMap<u64, BTreeSet<u32>>,
    sequences: BTreeMap<u64, u64>,
}

impl Leader {
    /// Each worker has one slot.
    fn new(workers: u64, job: JobSubmission) -> Self {
        let mut grid = Grid::new(workers, 1);
        for version in 2..=NEWEST_RULES {
            grid.apply(C::RaiseRules(RaiseRules {
                version,
                keeps_job_syntax: false,
            }));
        }
        grid.apply(submit(vec![job]));

        Self {
            grid,
            hints: Hints::default(),
            told: BTreeMap::new(),
            sequences: BTreeMap::new(),
        }
    }

    fn apply(&mut self, command: C) -> Vec<Event> {
        let events = self.grid.apply(command).events;
        self.hints.note(&self.grid.state, &events);
        self.hints.drop_outdated(&self.grid.state);

        for (session, changes) in self.hints.take_changes(&self.grid.state) {
            let told = self.told.entry(session).or_default();
            for key in changes.dropped {
                assert!(told.remove(&key.ordinal), "{key:?} was not hinted");
            }
            told.extend(changes.added.iter().map(|hint| hint.key.ordinal));
        }
        events
    }

    /// Applies a plan, and returns its sessions and tasks.
    fn plan(&mut self) -> Vec<(u64, u32)> {
        let state = &self.grid.state;
        let heard = state.sessions().map(|session| session.id).collect();
        let plan = plan_near(
            state,
            &heard,
            None,
            &self.hints,
            &Cursor::default(),
            usize::MAX,
        );

        let mut granted = Vec::new();
        for event in self.apply(C::GrantTasks(GrantTasks { runs: plan.grants })) {
            if let Event::Granted { session, key, .. } = event {
                assert_eq!(key.attempt, 1);
                self.told.entry(session).or_default().remove(&key.ordinal);
                granted.push((session, key.ordinal));
            }
        }
        granted
    }

    fn end(&mut self, session: u64, ordinal: u32, run_ms: u64) {
        let sequence = self.sequences.entry(session).or_default();
        *sequence += 1;

        let ended = Ended {
            cause: Cause::ExitCode.into(),
            start_time_ms: 1,
            run_ms,
            ..Ended::default()
        };
        let command = report(
            session,
            *sequence,
            &[first_attempt(ordinal)],
            &Item::Ended(ended),
        );
        self.apply(command);
    }

    /// Ends a task of a second, and returns the one that its worker gets next.
    fn next_after(&mut self, session: u64, ordinal: u32) -> u32 {
        self.end(session, ordinal, 1_000);

        let granted = self.plan();
        assert_eq!(granted.len(), 1);
        assert_eq!(granted[0].0, session);
        granted[0].1
    }

    fn hinted(&self, session: u64) -> Vec<u32> {
        self.told
            .get(&session)
            .into_iter()
            .flatten()
            .copied()
            .collect()
    }
}

fn staged(tasks: u64) -> JobSubmission {
    let spec = JobSpec {
        inputs: vec![Input::default()],
        ..JobSpec::default()
    };
    JobSubmission {
        spec: spec.encode_to_vec().into(),
        ..array(tasks, 1_000)
    }
}

fn first_attempt(ordinal: u32) -> AttemptKey {
    AttemptKey {
        job_id: 1,
        ordinal,
        attempt: 1,
    }
}

#[test]
fn hinted_tasks_stay_queued_and_go_to_their_workers() {
    let mut leader = Leader::new(2, staged(20));
    assert_eq!(leader.plan(), [(1, 0), (2, 1)]);
    assert_eq!(leader.hinted(1), [2, 4]);
    assert_eq!(leader.hinted(2), [3, 5]);

    let tasks = leader.grid.state.job(1).unwrap().tasks.unwrap();
    assert_eq!(tasks.queued, 18);
    assert_eq!(leader.plan(), []);

    assert_eq!(leader.next_after(2, 1), 3);
    assert_eq!(leader.hinted(2), [5, 6]);

    leader.end(2, 3, 1_000);
    leader.end(1, 0, 1_000);
    assert_eq!(leader.plan(), [(1, 2), (2, 5)]);
}

#[test]
fn a_job_without_files_to_fetch_has_no_hints() {
    let mut leader = Leader::new(1, array(20, 1_000));
    leader.plan();
    assert!(leader.hinted(1).is_empty());
}

#[test]
fn an_idle_worker_takes_the_last_hinted_task() {
    let mut leader = Leader::new(1, staged(3));
    leader.plan();
    assert_eq!(leader.hinted(1), [1, 2]);

    leader.apply(join("late", "", 1));
    assert_eq!(leader.plan(), [(2, 2)]);
    assert_eq!(leader.hinted(1), [1]);
}

#[test]
fn a_straggler_holds_its_hinted_tasks_back_for_only_a_few_rounds() {
    let mut leader = Leader::new(2, staged(100));
    leader.plan();

    let mut order = vec![1];
    for _ in 0..11 {
        let last = order[order.len() - 1];
        order.push(leader.next_after(2, last));
    }
    assert_eq!(order, [1, 3, 5, 6, 7, 8, 9, 10, 11, 12, 2, 4]);
}

#[test]
fn a_job_that_runs_one_task_at_a_time_stays_in_order() {
    let one_by_one = JobSubmission {
        max_running: 1,
        ..staged(9)
    };
    let mut leader = Leader::new(2, one_by_one);
    assert_eq!(leader.plan(), [(1, 0)]);
    assert_eq!(leader.next_after(1, 0), 1);

    // Another job takes the slot of the worker that has the hints.
    leader.end(1, 1, 1_000);
    leader.apply(submit(vec![array(1, 1_000)]));
    leader.grid.grant(vec![GrantRun {
        session: 1,
        job_id: 2,
        tasks: Some(OrdinalRange::run(0, 1)),
        ..GrantRun::default()
    }]);
    assert_eq!(leader.plan(), [(2, 2)]);
}

#[test]
fn hints_are_dropped_when_their_tasks_cannot_come_next() {
    let hold = C::SetHold(SetHold {
        job_id: 1,
        hold: true,
        ..SetHold::default()
    });
    let drain = C::DrainWorker(DrainWorker {
        worker: "w0".to_owned(),
        ..DrainWorker::default()
    });
    let cancel = C::CancelTasks(CancelTasks {
        job_id: 1,
        only_unstarted: true,
        ..CancelTasks::default()
    });

    for (case, command) in [("a hold", hold), ("a drain", drain), ("a cancel", cancel)] {
        let mut leader = Leader::new(1, staged(9));
        leader.plan();

        let events = leader.apply(command);
        let kills = |event: &Event| matches!(event, Event::KillAsked { .. });
        assert!(!events.iter().any(kills), "{case}");
        assert!(leader.hinted(1).is_empty(), "{case}");
    }
}

#[test]
fn short_staged_tasks_get_more_hints_and_no_grants_ahead() {
    let mut leader = Leader::new(1, staged(100));
    for ordinal in 0..30 {
        assert_eq!(leader.plan(), [(1, ordinal)]);
        assert!(plan_all(&leader.grid.state).grants.is_empty());
        leader.end(1, ordinal, 5);
    }

    leader.plan();
    assert_eq!(leader.hinted(1), Vec::from_iter(31..39));
}

#[test]
fn a_cancel_of_unstarted_tasks_stops_those_that_an_older_leader_has_parked() {
    let mut leader = Leader::new(1, staged(9));
    leader.grid.grant(vec![GrantRun {
        session: 1,
        job_id: 1,
        tasks: Some(OrdinalRange::run(0, 2)),
        ahead: true,
        alternative: 0,
    }]);

    let events = leader.apply(C::CancelTasks(CancelTasks {
        job_id: 1,
        only_unstarted: true,
        ..CancelTasks::default()
    }));
    let killed = events.iter().filter_map(|event| match event {
        Event::KillAsked { key, .. } => Some(key.ordinal),
        _ => None,
    });
    assert_eq!(Vec::from_iter(killed), [1]);
}
