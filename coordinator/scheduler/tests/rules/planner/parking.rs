//! The grants and recalls of parked tasks.

use std::collections::VecDeque;

use proto::{
    internal::{
        CancelTasks, DrainWorker, JobSubmission, OpenSession, RaiseRules, RetryTasks, SetBudget,
        SetHold, SpecChange, Tick, command::Command as C,
    },
    v1::{
        AttemptKey, Capacity, Cause, Ended, Input, JobSpec, Resources, Returned, Started,
        report_item::Item,
    },
};
use scheduler::{Event, Instruction, Recall};

use super::{Grid, array, plan_all, report, submit};

/// A worker with two slots, and scratch space for three tasks that ask for 1 GiB.
fn current_worker(name: &str) -> C {
    C::OpenSession(OpenSession {
        worker: name.into(),
        labels: [(proto::inputs::LABEL.to_owned(), "on".to_owned())].into(),
        capacity: Some(Capacity {
            cpu_milli: 2_000,
            scratch_gib: 3,
            ..Capacity::default()
        }),
        ..OpenSession::default()
    })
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

/// A grid with one worker, on which the first plan for a job is applied.
fn grid_with(rules: u32, worker: C, job: JobSubmission) -> Grid {
    let mut grid = Grid::new(0, 0);
    for version in 2..=rules {
        grid.apply(C::RaiseRules(RaiseRules {
            version,
            keeps_job_syntax: false,
        }));
    }

    grid.apply(worker);
    grid.apply(submit(vec![job]));
    grid.grant(plan_all(&grid.state).grants);
    grid
}

fn first_attempt(ordinal: u32) -> AttemptKey {
    AttemptKey {
        job_id: 1,
        ordinal,
        attempt: 1,
    }
}

fn leased(grid: &Grid) -> u64 {
    grid.state.job(1).unwrap().tasks.unwrap().leased
}

fn recalled(grid: &Grid) -> Vec<u32> {
    let recalls = plan_all(&grid.state).recalls;
    recalls.iter().map(|recall| recall.key.ordinal).collect()
}

#[test]
fn one_task_is_parked_for_each_slot_from_the_first_plan_on() {
    let grid = grid_with(10, current_worker("w"), staged(10));
    assert_eq!(leased(&grid), 4);

    let next = plan_all(&grid.state);
    assert!(
        next.grants.is_empty() && next.recalls.is_empty(),
        "{next:?}"
    );

    let queue = grid.state.queue("default").unwrap();
    assert_eq!((queue.running, queue.queued), (2, 8));
}

#[test]
fn nothing_is_parked_beyond_what_rules_worker_and_job_allow() {
    let with_scratch = JobSubmission {
        resources: Some(Resources {
            cpu_milli: 1_000,
            scratch_gib: 1,
            ..Resources::default()
        }),
        ..staged(10)
    };
    let limited = JobSubmission {
        max_running: 3,
        ..staged(10)
    };
    let at_most_once = JobSubmission {
        at_most_once: true,
        ..staged(10)
    };

    let cases = [
        ("old rules", 9, current_worker("w"), staged(10), 2),
        ("an old worker", 10, super::join("w", "", 2), staged(10), 2),
        ("no staging", 10, current_worker("w"), array(10, 1_000), 2),
        ("scratch space", 10, current_worker("w"), with_scratch, 3),
        ("a limit", 10, current_worker("w"), limited, 3),
        ("at most once", 10, current_worker("w"), at_most_once, 2),
    ];
    for (case, rules, worker, job, expected) in cases {
        let grid = grid_with(rules, worker, job);
        assert_eq!(leased(&grid), expected, "{case}");
        assert!(recalled(&grid).is_empty(), "{case}");
    }
}

#[test]
fn parked_tasks_are_recalled_when_they_are_no_longer_next() {
    let hold = C::SetHold(SetHold {
        job_id: 1,
        hold: true,
        ..SetHold::default()
    });
    let drain = C::DrainWorker(DrainWorker {
        worker: "w".to_owned(),
        ..DrainWorker::default()
    });
    let with_priority = |priority| {
        submit(vec![JobSubmission {
            priority,
            ..array(1, 1_000)
        }])
    };

    let spent_budget = C::SetBudget(SetBudget {
        name: "all".to_owned(),
        limit_nanos: Some(0),
        ..SetBudget::default()
    });

    let cases = [
        ("a spent budget", spent_budget, vec![3, 2]),
        ("a hold", hold, vec![3, 2]),
        ("a drain", drain, vec![3, 2]),
        ("a higher priority", with_priority(1), vec![3, 2]),
        ("a later job", with_priority(0), vec![]),
    ];
    for (case, command, expected) in cases {
        let mut grid = grid_with(10, current_worker("w"), staged(10));
        grid.apply(command);
        assert_eq!(recalled(&grid), expected, "{case}");
    }
}

#[test]
fn nothing_is_parked_or_started_in_room_that_is_reserved() {
    let mut grid = grid_with(10, current_worker("w"), staged(10));
    grid.apply(submit(vec![JobSubmission {
        priority: 1,
        ..array(1, 2_000)
    }]));
    assert_eq!(recalled(&grid), [3, 2]);

    let returned = Item::Returned(Returned {});
    grid.apply(report(
        1,
        1,
        &[first_attempt(2), first_attempt(3)],
        &returned,
    ));
    grid.end(1, 3, &[first_attempt(0)]);

    let plan = plan_all(&grid.state);
    assert!(plan.grants.is_empty(), "{plan:?}");
}

#[test]
fn a_parked_task_of_an_earlier_revision_is_recalled() {
    let mut grid = grid_with(10, current_worker("w"), staged(10));
    let failed = Ended {
        cause: Cause::ExitCode.into(),
        exit_code: 1,
        ..Ended::default()
    };
    grid.apply(report(1, 1, &[first_attempt(0)], &Item::Ended(failed)));
    assert!(recalled(&grid).is_empty());

    let new_spec = JobSpec {
        command: vec!["fixed".to_owned()],
        inputs: vec![Input::default()],
        ..JobSpec::default()
    };
    grid.apply(C::RetryTasks(RetryTasks {
        job_id: 1,
        failed_only: true,
        change: Some(SpecChange {
            spec: new_spec.encode_to_vec().into(),
            ..SpecChange::default()
        }),
        ..RetryTasks::default()
    }));
    assert_eq!(recalled(&grid), [3]);
}

#[test]
fn a_sweep_of_similar_tasks_ends_without_a_recall() {
    for tasks in 5..=20 {
        let mut grid = grid_with(10, current_worker("w"), array(1, 1_000));
        grid.end(1, 1, &[first_attempt(0)]);
        grid.apply(current_worker("other"));
        grid.apply(submit(vec![staged(tasks)]));

        // The attempts that hold a slot, in the order of their ends.
        let mut running = VecDeque::new();
        let mut sequence = [1, 0];
        loop {
            let plan = plan_all(&grid.state);
            assert!(plan.recalls.is_empty(), "{tasks} tasks: {plan:?}");
            grid.grant(plan.grants);

            for session in [1, 2] {
                for instruction in grid.state.instructions_of(session) {
                    if let Instruction::Grant {
                        key, ahead: false, ..
                    } = instruction
                        && !running.contains(&(session, key))
                    {
                        running.push_back((session, key));
                    }
                }
            }

            // Every third task overtakes the one before it.
            if running.len() > 1 && grid.time_ms.is_multiple_of(30_000) {
                running.swap(0, 1);
            }
            let Some((session, key)) = running.pop_front() else {
                break;
            };
            grid.time_ms += 10_000;
            sequence[session as usize - 1] += 1;
            grid.end(session, sequence[session as usize - 1], &[key]);
        }
        assert_eq!(grid.state.job(2).unwrap().tasks.unwrap().succeeded, tasks);
    }
}

#[test]
fn a_worker_that_joins_gets_the_parked_task() {
    let mut grid = grid_with(10, current_worker("w"), staged(3));
    grid.apply(current_worker("late"));

    let early = plan_all(&grid.state);
    assert!(early.recalls.is_empty());
    assert_eq!(early.wake_ms, Some(1_000));
    grid.time_ms = 1_000;
    grid.apply(C::Tick(Tick::default()));

    let [Recall { session: 1, key }] = plan_all(&grid.state).recalls[..] else {
        panic!("one task of the first worker is recalled");
    };
    grid.apply(report(1, 1, &[key], &Item::Returned(Returned {})));

    let granted = grid.grant(plan_all(&grid.state).grants);
    let places = Vec::from_iter(granted.iter().map(|(session, key)| (*session, key.ordinal)));
    assert_eq!(places, [(2, 2)]);
}

#[test]
fn a_task_that_starts_beside_an_upload_gets_a_successor() {
    let mut grid = grid_with(10, current_worker("w"), staged(10));
    let keys = [0, 1, 2].map(first_attempt);
    grid.apply(report(1, 1, &keys, &Item::Started(Started::default())));

    assert_eq!(grid.grant(plan_all(&grid.state).grants).len(), 1);
    assert!(plan_all(&grid.state).grants.is_empty());
}

#[test]
fn a_cancel_of_unstarted_tasks_stops_the_parked_ones() {
    let mut grid = grid_with(10, current_worker("w"), staged(10));
    let applied = grid.apply(C::CancelTasks(CancelTasks {
        job_id: 1,
        only_unstarted: true,
        ..CancelTasks::default()
    }));

    let killed = applied.events.iter().filter_map(|event| match event {
        Event::KillAsked { key, .. } => Some(key.ordinal),
        _ => None,
    });
    assert_eq!(Vec::from_iter(killed), [2, 3]);
}
