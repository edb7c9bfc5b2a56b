//! A broken worker costs a job a few attempts, and a job's own failures idle no worker. Each part judges by the processes
//! that really start.

use proto::v1::{JobSpec, RetryPolicy};

use super::{ENDLESS_SECONDS, MINUTE_US, SECOND_US, array, staged::cancel, task};
use crate::world::{AT_ONCE_US, Defect, DefectScope, Stopped, World};

pub(super) const WORKERS: usize = 200;
/// The tasks that one worker runs at once.
const SLOTS: u64 = 2;
const ALL_SLOTS: u64 = SLOTS * WORKERS as u64;
/// The attempts beyond its slots that a broken worker may cost a job in an hour.
const SPARE_ATTEMPTS: u64 = 15;
const LATE_US: u64 = 4 * SECOND_US;

pub(super) fn play(world: &mut World, seconds: u64) -> Result<(), Stopped> {
    // These parts count busy slots themselves.
    world.is_audited = true;

    long_tasks(world, seconds)?;
    sweep(world, 300)?;
    sweep(world, 900)?;
    broken_job(world)
}

/// H1: one worker fails tasks at once and another late, while no task ends elsewhere. A repaired worker is used again.
fn long_tasks(world: &mut World, seconds: u64) -> Result<(), Stopped> {
    let on = |worker| DefectScope::Worker {
        worker,
        job_step: 1,
    };
    world.defects = vec![Defect::new(on(0), AT_ONCE_US), Defect::new(on(1), LATE_US)];
    let job = world.submit(JobSpec {
        retry: Some(RetryPolicy {
            retries: 2,
            ..RetryPolicy::default()
        }),
        ..endless("long tasks", 2 * ALL_SLOTS)
    })?;

    for second in 1..=seconds {
        world.pass(SECOND_US)?;
        if second == seconds / 2 {
            world.kill_leader();
        }

        let allowed = SLOTS + SPARE_ATTEMPTS * second.div_ceil(3_600);
        let attempts = Vec::from_iter(world.defects.iter().map(|defect| defect.attempts));
        let failed = failed_tasks(world, job);
        if failed > 0 || attempts.iter().any(|count| *count > allowed) {
            let detail = format!(
                "in {second} s, the broken workers took {attempts:?} attempts and failed {failed} tasks"
            );
            world.oracle.violated("H1", detail);
            return Err(Stopped);
        }
    }

    world.defects.clear();
    world.until(
        "the repaired workers are busy",
        11 * MINUTE_US,
        are_all_slots_busy,
    )?;
    cancel(world, job)
}

/// A sweep in which a share of the tasks fails at once fills all slots.
fn sweep(world: &mut World, permille: u64) -> Result<(), Stopped> {
    world.defects = vec![Defect::new(DefectScope::Tasks { permille }, AT_ONCE_US)];
    let job = world.submit(endless(&format!("sweep {permille}"), 20 * ALL_SLOTS))?;

    world.until("the sweep fills all slots", MINUTE_US, are_all_slots_busy)?;
    cancel(world, job)
}

/// A job that fails everywhere ends without waiting for a single pause.
fn broken_job(world: &mut World) -> Result<(), Stopped> {
    let tasks = 3 * ALL_SLOTS;
    world.defects = vec![Defect::new(
        DefectScope::Tasks { permille: 1_000 },
        AT_ONCE_US,
    )];
    let job = world.submit(endless("broken job", tasks))?;

    let pause_us = scheduler::limits::FIRST_PAUSE_MS * 1_000;
    world.until("the broken job ends", pause_us, |world| {
        failed_tasks(world, job) == tasks
    })
}

fn endless(name: &str, tasks: u64) -> JobSpec {
    JobSpec {
        array: array(tasks),
        ..task(name, "default", 1_000, ENDLESS_SECONDS)
    }
}

/// Whether every slot runs a process that won't fail.
fn are_all_slots_busy(world: &World) -> bool {
    let processes = world
        .workers
        .iter()
        .flat_map(|worker| worker.processes.values());
    processes.filter(|process| process.exit_code == 0).count() as u64 == ALL_SLOTS
}

fn failed_tasks(world: &World, job: u64) -> u64 {
    let counts = world.oracle.state.job(job).and_then(|job| job.tasks);
    counts.map_or(0, |counts| counts.failed)
}
