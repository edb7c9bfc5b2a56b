//! A task whose files are prefetched is still queued. Each part judges by the processes that really start.

use proto::{
    internal::call_request::Request,
    v1::{CancelJobRequest, Dependency, DependencyCondition, JobSpec, Resources},
};
use worker_core::Key;

use super::{ENDLESS_SECONDS, MINUTE_US, SECOND_US, has_succeeded};
use crate::{
    client::{prost_duration, sweep},
    features::sleeper,
    world::{Stopped, World},
};

pub(super) fn play(world: &mut World) -> Result<(), Stopped> {
    urgent_dependent(world)?;
    first_failure(world)?;
    queue_time_limit(world)?;
    idle_worker(world)?;
    sweep_through_faults(world)
}

/// An urgent job gets the slot of the task that it waits for, although an array waits for that slot too.
fn urgent_dependent(world: &mut World) -> Result<(), Stopped> {
    let first = world.submit(whole_workers(world, sleeper("first", 10), 1))?;
    let array = world.submit(whole_workers(world, sleeper("array", ENDLESS_SECONDS), 20))?;

    let after_first = Dependency {
        job_id: first,
        condition: DependencyCondition::Success.into(),
        exit_codes: Vec::new(),
    };
    let urgent = world.submit(JobSpec {
        priority: 1,
        after: vec![after_first],
        ..whole_workers(world, sleeper("urgent", 1), 1)
    })?;

    world.until("the urgent job succeeds", MINUTE_US, |world| {
        has_succeeded(world, urgent)
    })?;
    cancel(world, array)
}

/// With a limit of one failure, no task starts in the slot of one that has failed.
fn first_failure(world: &mut World) -> Result<(), Stopped> {
    let mut broken = sleeper("broken", 5);
    broken.command.push("broken".to_owned());

    let job = world.submit(JobSpec {
        max_failures: 1,
        ..whole_workers(world, broken, 20)
    })?;
    expect_only_first_round(world, job)
}

/// No task starts after its job's queue time.
fn queue_time_limit(world: &mut World) -> Result<(), Stopped> {
    let job = world.submit(JobSpec {
        queue_time_limit: Some(prost_duration(5_000)),
        ..whole_workers(world, sleeper("impatient", 10), 20)
    })?;
    expect_only_first_round(world, job)
}

/// A worker that becomes idle gets the tasks that are hinted to stragglers, as their first attempts.
fn idle_worker(world: &mut World) -> Result<(), Stopped> {
    let workers = world.workers.len() as u32;
    world.submit(whole_workers(world, sleeper("blocker", 20), 1))?;
    let endless = sleeper("straggler", ENDLESS_SECONDS);
    let job = world.submit(whole_workers(world, endless, workers.into()))?;

    let last = Key {
        job,
        ordinal: workers - 1,
        attempt: 1,
    };
    world.until("the last task is prefetched", MINUTE_US, |world| {
        let mut workers = world.workers.iter();
        workers.any(|worker| worker.prefetches.contains(&last))
    })?;
    world.until("its first attempt runs", MINUTE_US, |world| {
        let mut workers = world.workers.iter();
        workers.any(|worker| worker.processes.contains_key(&last))
    })?;
    cancel(world, job)
}

fn sweep_through_faults(world: &mut World) -> Result<(), Stopped> {
    let job = world.submit(sweep(sleeper("sweep", 2), 60))?;
    world.until("every worker has a prefetch", MINUTE_US, |world| {
        let mut workers = world.workers.iter();
        workers.all(|worker| !worker.prefetches.is_empty())
    })?;

    let delay_us = world.random.skewed(4 * SECOND_US);
    world.pass(delay_us)?;
    world.lose_agent(0, world.now_us + SECOND_US);

    let delay_us = world.random.skewed(4 * SECOND_US);
    world.pass(delay_us)?;
    world.kill_leader();

    world.until("the sweep succeeds", 3 * MINUTE_US, |world| {
        has_succeeded(world, job)
    })?;
    world.until("no prefetch is left", MINUTE_US, |world| {
        let mut workers = world.workers.iter();
        workers.all(|worker| worker.prefetches.is_empty())
    })
}

/// A staged array whose tasks each take a whole worker.
fn whole_workers(world: &World, spec: JobSpec, tasks: u64) -> JobSpec {
    let whole_worker = Resources {
        cpu_milli: world.workers[0].capacity.cpu_milli,
        ..Resources::default()
    };
    JobSpec {
        resources: Some(whole_worker),
        ..sweep(spec, tasks)
    }
}

/// Waits for a job's end, by which only one task for each worker may have started.
fn expect_only_first_round(world: &mut World, job: u64) -> Result<(), Stopped> {
    await_end(world, job)?;

    let tasks = world.oracle.state.job(job).map_or(0, |job| job.task_count);
    let starts: usize = (0..tasks as u32)
        .map(|ordinal| world.oracle.starts(job, ordinal))
        .sum();
    world.expect(
        starts == world.workers.len(),
        format!("{starts} tasks of job {job} have started"),
    )
}

pub(super) fn cancel(world: &mut World, job_id: u64) -> Result<(), Stopped> {
    world.call(Request::CancelJob(CancelJobRequest {
        job_id,
        ..CancelJobRequest::default()
    }))?;
    await_end(world, job_id)
}

fn await_end(world: &mut World, job: u64) -> Result<(), Stopped> {
    world.until("a job ends", MINUTE_US, |world| {
        world.oracle.state.job_has_ended(job)
    })
}
