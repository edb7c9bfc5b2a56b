//! The pools of a shared grid, and the jobs that need the whole limit which they share.

use proto::{
    internal::call_request::Request,
    v1::{Capacity, Constraint, JobSpec, MachinePrice, PoolSettings, SetPoolRequest, SharedLimit},
};

use super::{LARGE_POOL, POOL, task};
use crate::{
    client::prost_duration,
    features::make_gang,
    oracle::SHARED_CPUS,
    worker::INSTANCE_TYPE,
    world::{PRICE, Stopped, World},
};

pub(super) const SMALL_CPU_MILLI: u64 = 2_000;
pub(super) const LIMIT_CPU_MILLI: u64 = SHARED_CPUS as u64 * 1_000;
/// Longer than the wait of a machine that makes way, which would otherwise always be stopped for being idle.
const IDLE_MS: u64 = 8_000;

/// Creates the pools. `local` only gives the fixed workers a price.
pub(super) fn create(world: &mut World) -> Result<(), Stopped> {
    world.throttling_permille = 250;

    let pools = [
        ("local", 0, SMALL_CPU_MILLI, PRICE),
        (POOL, 3, SMALL_CPU_MILLI, PRICE),
        (LARGE_POOL, 1, LIMIT_CPU_MILLI, 4 * PRICE),
    ];
    for (name, max, cpu_milli, micros_an_hour) in pools {
        let time = Some(prost_duration(5_000));
        let settings = PoolSettings {
            max: Some(max),
            machine: Some(Capacity {
                cpu_milli,
                ..world.workers[0].capacity
            }),
            prices: vec![MachinePrice {
                instance_type: INSTANCE_TYPE.to_owned(),
                micros_an_hour,
            }],
            shared_limit: (max > 0).then(|| SharedLimit {
                name: "all".to_owned(),
                max_cpus: Some(SHARED_CPUS),
            }),
            boot: time,
            idle: Some(prost_duration(IDLE_MS)),
            backlog: time,
            ..PoolSettings::default()
        };

        world.call(Request::SetPool(SetPoolRequest {
            request_id: name.to_owned(),
            name: name.to_owned(),
            settings: Some(settings),
            create: true,
        }))?;
    }
    Ok(())
}

/// The number of small machines whose workers have joined.
pub(super) fn small_workers(world: &World) -> usize {
    let machines = world.oracle.state.machines(POOL);
    machines
        .iter()
        .filter(|machine| machine.session.is_some() && !machine.retired)
        .count()
}

pub(super) fn large_task(name: &str, seconds: u64) -> JobSpec {
    task(name, "default", LIMIT_CPU_MILLI, seconds)
}

pub(super) fn large_gang_in_zone() -> JobSpec {
    let mut spec = large_task("large in a zone", 2);
    make_gang(&mut spec, 1);
    spec.constraints.push(Constraint {
        label: "zone".to_owned(),
        values: vec!["b".to_owned()],
        ..Constraint::default()
    });
    spec
}
