//! Tasks that submit jobs. A *driver* submits one job and waits for it. A *spender* keeps submitting jobs to escape a budget.

use std::collections::BTreeMap;

use proto::{
    internal::{CallRequest, TaskCall, call_request::Request},
    v1::{JobSpec, RequeueJobRequest, SubmitJobRequest},
};
use worker_core::Key;

use super::{ENDLESS_SECONDS, PAID, SECOND_US, array, task};
use crate::{client::prost_duration, oracle::PARENT_LABEL, world::World};

pub(super) const DRIVER: &str = "driver";
pub(super) const SPENDER: &str = "spender";
/// A driver works for this long before it submits, so that others reserve its worker meanwhile.
const PRELUDE_US: u64 = 10 * SECOND_US;
/// The most jobs that one spender submits.
const MAX_CHILDREN: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Drivers {
    /// By job: the number of a spender's submits.
    submits: BTreeMap<u64, u32>,
}

/// A running process that submits jobs.
struct Submitter {
    worker: usize,
    key: Key,
    is_spender: bool,
}

impl Drivers {
    /// Lets each running driver or spender act, and now and then requeues one that has submitted a job.
    pub(super) fn step(&mut self, world: &mut World) {
        for submitter in submitters(world) {
            let has_children = if submitter.is_spender {
                self.spend(world, &submitter)
            } else {
                drive(world, &submitter)
            };

            if has_children && submitter.key.attempt < 3 && world.random.chance(60) {
                world.count("driver requeued");
                let requeue = RequeueJobRequest {
                    job_id: submitter.key.job,
                    ..RequeueJobRequest::default()
                };
                world.send(None, Request::RequeueJob(requeue));
            }
        }
    }

    /// Submits a job about every third second. Returns whether the spender has submitted any.
    fn spend(&mut self, world: &mut World, spender: &Submitter) -> bool {
        let submits = self.submits.entry(spender.key.job).or_default();
        if *submits >= MAX_CHILDREN || !world.random.chance(350) {
            return *submits > 0;
        }
        *submits += 1;

        let name = format!("child {submits} of {}", spender.key.job);
        let spec = match world.random.below(10) {
            0 => JobSpec {
                at_most_once: true,
                ..task(&name, PAID, 250, 30)
            },
            1 => task(&format!("{SPENDER} {name}"), PAID, 1, 8),
            2..5 => JobSpec {
                array: array(3),
                ..task(&name, PAID, 500, 4)
            },
            _ => task(&name, PAID, 250, 30),
        };
        submit(world, spender, spec);
        true
    }
}

/// Submits the child that all attempts of a driver share, or exits once that has ended. Returns whether it waits.
fn drive(world: &mut World, driver: &Submitter) -> bool {
    let name = format!("child of {}", driver.key.job);

    let Some(&child) = world.oracle.children.get(&name) else {
        // With a limit beyond its driver's, the job is never backfilled.
        let spec = JobSpec {
            time_limit: Some(prost_duration(7_200_000)),
            ..task(&name, "default", 1_000, 2)
        };
        submit(world, driver, spec);
        return false;
    };

    let has_ended = world.oracle.state.job_has_ended(child);
    if has_ended {
        world.figures.nested += 1;
        world.process_ends(driver.worker, driver.key, false);
    }
    !has_ended
}

/// A spender that costs next to nothing itself.
pub(super) fn spender(number: u64, queue: &str) -> JobSpec {
    task(
        &format!("{SPENDER} {number} in {queue}"),
        queue,
        1,
        ENDLESS_SECONDS,
    )
}

fn submitters(world: &World) -> Vec<Submitter> {
    let mut submitters = Vec::new();

    for (worker, machine) in world.workers.iter().enumerate() {
        for (key, process) in &machine.processes {
            let name = process.task.job.spec.as_ref().map_or("", |spec| &spec.name);
            let is_spender = name.starts_with(SPENDER);
            let is_due_driver =
                name.starts_with(DRIVER) && world.now_us > process.started_us + PRELUDE_US;

            if is_spender || is_due_driver {
                submitters.push(Submitter {
                    worker,
                    key: *key,
                    is_spender,
                });
            }
        }
    }
    submitters
}

fn submit(world: &mut World, parent: &Submitter, mut spec: JobSpec) {
    spec.labels
        .insert(PARENT_LABEL.to_owned(), parent.key.to_string());

    let request = Some(Request::SubmitJob(SubmitJobRequest {
        request_id: spec.name.clone(),
        spec: Some(spec.into()),
    }));
    let call = TaskCall {
        attempt: Some(parent.key.into()),
        request: Some(Box::new(CallRequest { request })),
    };
    world.send(Some(parent.worker), Request::TaskCall(call.into()));
}
