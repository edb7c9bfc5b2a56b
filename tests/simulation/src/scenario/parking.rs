//! Staged tasks wait on their workers, through faults, and never while another worker is idle.

use proto::{
    internal::call_request::Request,
    v1::{CancelJobRequest, IndexRange, JobSpec, JobState, Resources},
};

use crate::{
    client::sweep,
    features::sleeper,
    world::{Stopped, World},
};

const SECOND_US: u64 = 1_000_000;
const MINUTE_US: u64 = 60 * SECOND_US;
/// The run time of a task that outlasts the scenario.
const ENDLESS_SECONDS: u64 = 1_000_000;
/// The tasks of the job that never ends: on each of two workers two run and one is parked, and four are queued.
const ENDLESS_TASKS: u32 = 10;

pub(super) fn play(world: &mut World) -> Result<(), Stopped> {
    sweep_through_faults(world)?;
    move_to_idle_worker(world)
}

fn sweep_through_faults(world: &mut World) -> Result<(), Stopped> {
    let job = world.submit(sweep(sleeper("sweep", 2), 60))?;
    world.until("every worker has a parked task", MINUTE_US, |world| {
        workers_with_parked_tasks(world) == world.workers.len()
    })?;

    let delay_us = world.random.skewed(4 * SECOND_US);
    world.pass(delay_us)?;
    world.lose_agent(0, world.now_us + SECOND_US);

    let delay_us = world.random.skewed(4 * SECOND_US);
    world.pass(delay_us)?;
    world.kill_leader();

    world.until("the sweep succeeds", 3 * MINUTE_US, |world| {
        let job = world.oracle.state.job(job);
        job.is_some_and(|job| job.state() == JobState::Succeeded)
    })
}

/// One worker is busy while tasks are parked on the other two, behind tasks that never end.
fn move_to_idle_worker(world: &mut World) -> Result<(), Stopped> {
    let whole_worker = Resources {
        cpu_milli: world.workers[0].capacity.cpu_milli,
        ..Resources::default()
    };
    let blocker = world.submit(JobSpec {
        resources: Some(whole_worker),
        ..sleeper("blocker", 40)
    })?;
    world.until("the blocker runs", MINUTE_US, |world| {
        world.oracle.starts(blocker, 0) > 0
    })?;

    let job = world.submit(sweep(
        sleeper("endless", ENDLESS_SECONDS),
        ENDLESS_TASKS.into(),
    ))?;
    world.until("two workers have parked tasks", MINUTE_US, |world| {
        workers_with_parked_tasks(world) == 2
    })?;

    // Otherwise the third worker would get the queued tasks.
    let queued = IndexRange {
        first: 6,
        last: 9,
        step: 1,
    };
    world.call(Request::CancelJob(CancelJobRequest {
        job_id: job,
        ranges: vec![queued],
        ..CancelJobRequest::default()
    }))?;

    world.until(
        "every slot runs a task of the job",
        2 * MINUTE_US,
        |world| {
            let starts = (0..ENDLESS_TASKS).map(|ordinal| world.oracle.starts(job, ordinal));
            starts.sum::<usize>() == 2 * world.workers.len()
        },
    )
}

fn workers_with_parked_tasks(world: &World) -> usize {
    let sessions = world.oracle.state.sessions();
    sessions
        .filter(|session| world.parked_on(session.id).is_some())
        .count()
}
