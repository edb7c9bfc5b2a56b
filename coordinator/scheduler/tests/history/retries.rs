//! What a retry finds after moves to the history, and what the outboxes keep through retries and removals.

use proto::{
    internal::{
        Dependency, JobSubmission, RemoveJob, Request, RetryTasks, SetHistory, SetOutbox,
        SettleSegments, SubmitJobs, command::Command as C, dependency::On,
    },
    v1::{DependencyCondition, Destination, JobState},
};

use crate::{
    Grid,
    commands::{array, submit},
    memory::plain,
};

fn retry(job_id: u64) -> C {
    C::RetryTasks(RetryTasks {
        job_id,
        ..RetryTasks::default()
    })
}

fn submit_as(owner: &str, jobs: Vec<JobSubmission>) -> C {
    let request = Request {
        owner: owner.to_owned(),
        ..Request::default()
    };

    C::SubmitJobs(SubmitJobs {
        request: Some(request),
        jobs,
        ..SubmitJobs::default()
    })
}

fn after(job_id: u64, condition: DependencyCondition) -> JobSubmission {
    let dependency = Dependency {
        on: Some(On::JobId(job_id)),
        condition: condition.into(),
        ..Dependency::default()
    };

    JobSubmission {
        after: vec![dependency],
        ..plain()
    }
}

/// Opens the outbox of events, and confirms the ends below this position.
fn events_sent(sent: u64) -> C {
    C::SetOutbox(SetOutbox {
        open: true,
        sent,
        ..SetOutbox::default()
    })
}

#[test]
fn another_owners_reservation_moves_no_failed_job() {
    let mut grid = Grid::limited(1 << 20);
    grid.apply(submit_as("ann", vec![plain(); 200]));
    grid.run_all(1, 0);

    grid.apply(submit_as("bob", vec![array(25_000, 1)]));
    let memory = grid.state.memory();
    assert!(memory.used_bytes + memory.reserved_bytes > memory.limit_bytes / 3 * 2);

    grid.move_due_jobs();
    assert_eq!(grid.state.moved_jobs(), 0);
    assert!(grid.state.retry_obstacle(1).is_none());
}

#[test]
fn a_shortage_of_memory_falls_on_the_owner_who_holds_the_most() {
    let mut grid = Grid::limited(1 << 20);
    grid.apply(submit_as("ann", vec![plain(); 20]));
    grid.run_all(0, 0);

    while grid.state.moved_jobs() == 0 {
        grid.apply(submit_as("bob", vec![plain(); 200]));
        grid.run_all(0, 0);
        grid.move_due_jobs();
    }

    assert!(grid.state.gone(21).is_some());
    assert!((1..=20).all(|id| grid.state.gone(id).is_none()));
}

#[test]
fn a_retry_names_the_dependents_that_are_out_of_date() {
    let mut grid = Grid::limited(1 << 30);
    grid.apply(submit(vec![plain()]));
    grid.apply(submit(vec![after(1, DependencyCondition::Success)]));
    grid.apply(submit(vec![after(2, DependencyCondition::Success)]));
    grid.apply(submit(vec![after(1, DependencyCondition::Failure)]));
    grid.run_all(0, 0);

    grid.apply(retry(1));
    let dependents = grid.state.dependents(1).unwrap();
    assert_eq!(dependents.direct, [2]);
    assert_eq!(dependents.out_of_date, [2, 3]);
}

#[test]
fn a_retry_names_the_dependents_that_have_moved_to_the_history() {
    let mut grid = Grid::limited(1 << 30);
    grid.apply(submit(vec![plain()]));
    grid.apply(submit(vec![after(1, DependencyCondition::Success)]));
    grid.run_all(1, 0);
    // An owner's newest job never moves.
    grid.apply(submit(vec![plain()]));

    // The retry between the cut and its settlement keeps the first job in the state.
    grid.apply(C::SetHistory(SetHistory {
        keep_jobs: Some(0),
        ..SetHistory::default()
    }));
    grid.cut();
    grid.apply(retry(1));
    grid.apply(C::SettleSegments(SettleSegments { through: 1 }));
    grid.check();

    let dependents = grid.state.dependents(1).unwrap();
    assert_eq!(dependents.archived_unsuccessful, [2]);
    let obstacle = grid.state.retry_obstacle(2).unwrap();
    assert_eq!(obstacle.reason.as_str(), "JOB_MOVED");
}

#[test]
fn ends_that_wait_outlast_a_retry_and_a_removal() {
    let mut grid = Grid::limited(1 << 30);
    grid.apply(events_sent(0));
    grid.apply(submit(vec![JobSubmission {
        labels: [("events".into(), "tasks".into())].into(),
        ..plain()
    }]));

    grid.run_all(3, 0);
    grid.apply(retry(1));
    grid.run_all(0, 0);
    grid.apply(C::RemoveJob(RemoveJob {
        job_id: 1,
        ..RemoveJob::default()
    }));
    grid.check();

    // Each run has ended the task, and then the job.
    let outbox = grid.state.outbox(Destination::Events);
    let copied = |position| {
        let copy = outbox.copy_for(1, position).unwrap();
        grid.state.copied(copy).unwrap()
    };
    let attempts = [0, 2].map(|position| copied(position).task(1, 0, false).unwrap().attempt);
    let states = [1, 3].map(|position| copied(position).job(1).unwrap().state());
    assert_eq!(attempts, [1, 2]);
    assert_eq!(states, [JobState::Failed, JobState::Succeeded]);

    grid.apply(events_sent(2));
    let outbox = grid.state.outbox(Destination::Events);
    let is_copied = [0, 1, 2, 3].map(|position| outbox.copy_for(1, position).is_some());
    assert_eq!(is_copied, [false, false, true, true]);
    grid.check();
}
