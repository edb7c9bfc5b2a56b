//! The jobs of a shared grid, and the drivers among them, which submit a job and wait for it.

use proto::{
    internal::{CallRequest, TaskCall, call_request::Request},
    v1::{Constraint, JobSpec, SubmitJobRequest},
};
use scheduler::JobFilter;
use worker_core::Key;

use super::{ENDLESS_SECONDS, LIMITED, POOL, array, task};
use crate::{
    client::prost_duration,
    features::{REQUEUE_EXIT, make_gang},
    oracle::is_over,
    random::Random,
    world::World,
};

const DRIVER: &str = "driver";
/// A driver works for this long before it submits, so that others reserve its worker meanwhile.
const PRELUDE_US: u64 = 10_000_000;

pub(super) fn job(number: u64, random: &mut Random) -> JobSpec {
    if random.chance(120) {
        let time_limit = random.chance(700).then(|| prost_duration(3_600_000));
        return JobSpec {
            time_limit,
            ..task(
                &format!("{DRIVER} {number}"),
                "default",
                100,
                ENDLESS_SECONDS,
            )
        };
    }
    let queue = ["low", "default", "default", LIMITED, "assured", "high"][random.below(6) as usize];
    let cpu_milli = [500, 1_000, 2_000, 2_000][random.below(4) as usize];
    let seconds = random.between(1, 30);
    let mut spec = task(&format!("job {number}"), queue, cpu_milli, seconds);
    spec.time_limit = [None, None, Some(seconds + 1), Some(300)][random.below(4) as usize]
        .map(|limit| prost_duration(limit * 1_000));
    if random.chance(300) {
        make_gang(&mut spec, random.between(2, 3) as u32);
        if random.chance(300) {
            spec.requeue_exit = REQUEUE_EXIT;
            spec.command.push("requeue".to_owned());
        }
    } else if random.chance(300) {
        spec.array = array(random.between(2, 4));
    }
    if random.chance(300) {
        let label = "pool".to_owned();
        let values = vec![POOL.to_owned()];
        spec.constraints.push(Constraint {
            label,
            values,
            negated: random.chance(500),
            ..Constraint::default()
        });
    }
    spec
}

/// Lets each running driver submit its job, or exit once that has ended.
pub(super) fn drive(world: &mut World) {
    let mut drivers: Vec<(usize, Key)> = Vec::new();
    for (at, worker) in world.workers.iter().enumerate() {
        for (key, process) in worker
            .processes
            .iter()
            .filter(|(_, one)| world.now_us > one.started_us + PRELUDE_US)
        {
            drivers.extend(
                process
                    .task
                    .job
                    .spec
                    .as_ref()
                    .filter(|spec| spec.name.starts_with(DRIVER))
                    .map(|_| (at, *key)),
            );
        }
    }
    for (worker, key) in drivers {
        let name = format!("child of {key}");
        let jobs = world
            .oracle
            .state
            .jobs(
                &JobFilter {
                    ended: true,
                    ..JobFilter::default()
                },
                None,
                1_000,
            )
            .jobs;
        match jobs.iter().find(|job| job.name == name) {
            Some(child) if is_over(child.state()) => {
                world.figures.nested += 1;
                world.process_ends(worker, key, false);
            }
            Some(_) => {}
            None => {
                // With a limit beyond its driver's, the job is never backfilled.
                let spec = JobSpec {
                    time_limit: Some(prost_duration(7_200_000)),
                    ..task(&name, "default", 1_000, 2)
                };
                let request = Some(Request::SubmitJob(SubmitJobRequest {
                    spec: Some(spec.into()),
                    request_id: name,
                }));
                let call = TaskCall {
                    attempt: Some(key.into()),
                    request: Some(Box::new(CallRequest { request })),
                };
                world.send(Some(worker), Request::TaskCall(call.into()));
            }
        }
    }
}
