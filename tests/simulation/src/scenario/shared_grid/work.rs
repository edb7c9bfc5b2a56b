//! The random jobs of a shared grid.

use proto::v1::{Checkpoint, Constraint, JobSpec};

use super::{ENDLESS_SECONDS, LIMITED, POOL, array, drivers::DRIVER, task};
pub(super) use crate::scenario::in_pool;
use crate::{
    client::{prost_duration, sweep},
    features::{REQUEUE_EXIT, make_gang},
    oracle::{
        MAX_COST_LABEL,
        outbox::{EVENTS_LABEL, WEBHOOK_LABEL},
    },
    random::Random,
    world::UNIT_NANOS,
};

/// The size of a job's environment. Some dozens of jobs fill the coordinators' memory.
const BALLAST_BYTES: usize = 12 << 10;

/// A job that takes much memory, and may have a cost limit and a webhook.
pub(super) fn job(number: u64, random: &mut Random) -> JobSpec {
    let mut spec = plain_job(number, random);
    spec.env
        .insert("BALLAST".to_owned(), format!("{number:BALLAST_BYTES$}"));

    if random.chance(200) {
        spec.max_cost_nanos = random.between(1, 4 * UNIT_NANOS);
        spec.labels
            .insert(MAX_COST_LABEL.to_owned(), spec.max_cost_nanos.to_string());
    }
    if random.chance(300) {
        reported(spec)
    } else {
        spec
    }
}

/// Gives a job a webhook, and events about its tasks.
pub(super) fn reported(mut spec: JobSpec) -> JobSpec {
    spec.webhook = "file:hook".to_owned();
    spec.labels
        .insert(WEBHOOK_LABEL.to_owned(), "yes".to_owned());
    spec.labels
        .insert(EVENTS_LABEL.to_owned(), "tasks".to_owned());
    spec
}

pub(super) fn plain_job(number: u64, random: &mut Random) -> JobSpec {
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
    if queue != LIMITED && random.chance(80) {
        spec.resources
            .iter_mut()
            .for_each(|resources| resources.cpu_milli = 4_000);
        return spec;
    }

    if random.chance(300) {
        make_gang(&mut spec, random.between(2, 3) as u32);
        if random.chance(300) {
            spec.requeue_exit = REQUEUE_EXIT;
            spec.command.push("requeue".to_owned());
        }
    } else if random.chance(300) {
        spec.array = array(random.between(2, 4));
    } else if random.chance(300) {
        spec = staged(spec, random);
    }
    if random.chance(300) {
        let constraint = if random.chance(500) {
            outside_pool(POOL)
        } else {
            in_pool(POOL)
        };
        spec.constraints.push(constraint);
    }
    spec
}

/// Turns a job into an array of short tasks with an input and an output, and perhaps a checkpoint.
fn staged(spec: JobSpec, random: &mut Random) -> JobSpec {
    let checkpoint = random.chance(300).then(|| Checkpoint {
        path: "state".to_owned(),
        interval: None,
    });
    let seconds = random.between(1, 4);

    JobSpec {
        command: vec!["sleep".to_owned(), seconds.to_string()],
        time_limit: spec
            .time_limit
            .map(|_| prost_duration((seconds + 1) * 1_000)),
        resources: spec.resources,
        checkpoint,
        ..sweep(spec, random.between(4, 12))
    }
}

pub(super) fn outside_pool(pool: &str) -> Constraint {
    Constraint {
        negated: true,
        ..in_pool(pool)
    }
}
