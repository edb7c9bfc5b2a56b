//! Machines of pools: workers that the coordinators have started and stopped, as the work asks for them.

use std::{env, fs, time::Duration};

use cli_base::{connection::authority::Role, grammar::duration::proto_duration};
use proto::v1::{Capacity, PoolSettings, SetPoolRequest};

use super::{
    control,
    error::DevError,
    launch,
    record::{Kind, Member, Record},
    settings::{self, WorkerShare},
    start,
    state::State,
    tree, users,
};

/// A machine that is idle this long is stopped. The time is short because a user is watching.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A pool that is wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    name: String,
    min: u32,
    pub max: u32,
}

/// What is done to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Verb {
    Start,
    Stop,
    Prices,
}

/// `cpu=0..4`
pub fn parse(text: &str) -> Result<Pool, String> {
    let read = || {
        let (name, counts) = text.split_once('=')?;
        let (min, max) = counts.split_once("..")?;
        let min = min.parse().ok()?;
        let max = max.parse().ok()?;
        (!name.is_empty() && min <= max && (1..=64).contains(&max)).then(|| Pool {
            name: name.to_owned(),
            min,
            max,
        })
    };
    read().ok_or_else(|| "not a pool; write e.g. `cpu=0..4`, with 64 workers at most".to_owned())
}

/// Makes the pool, or gives the one of an earlier start these bounds. Each machine pretends to have `gpus`.
pub async fn make(state: &State, record: &Record, pool: &Pool, gpus: u32) -> Result<(), DevError> {
    let share = WorkerShare::of(state, record)?;
    let machine = Capacity {
        cpu_milli: u64::from(record.worker_cpus) * 1_000,
        memory_mib: share.memory_mib,
        gpus,
        scratch_gib: share.free_disk_mib / 1_024,
    };
    let settings = PoolSettings {
        min: Some(pool.min),
        max: Some(pool.max),
        idle: Some(proto_duration(IDLE_TIMEOUT)),
        // These machines cost nothing.
        backlog: Some(proto_duration(Duration::ZERO)),
        boot: Some(proto_duration(Duration::from_millis(record.boot_ms))),
        machine: Some(machine),
        ..PoolSettings::default()
    };
    let failed = |error: client::Error| DevError::Other(format!("pool `{}`: {error}", pool.name));
    let grid = users::grid(state).map_err(failed)?;
    let mut request = SetPoolRequest {
        name: pool.name.clone(),
        settings: Some(settings),
        create: true,
        ..Default::default()
    };
    match grid.workers().set_pool(request.clone()).await {
        Err(error) if error.code() == tonic::Code::AlreadyExists => {
            request.create = false;
            grid.workers()
                .set_pool(request)
                .await
                .map(drop)
                .map_err(failed)
        }
        made => made.map(drop).map_err(failed),
    }
}

/// Starts a machine, or stops it for good. Repeating either is harmless.
pub async fn obey(state: &State, verb: Verb, pool: &str, name: &str) -> Result<(), DevError> {
    // An earlier call may have ended with its coordinator, after it had started the process and before it had recorded it.
    let record = match tree::agent(&state.config(name)) {
        Some(agent) => {
            state.change_record(|record| _ = record.processes.insert(name.to_owned(), agent))?
        }
        None => state.started()?,
    };
    match verb {
        Verb::Prices => Err(DevError::Other(
            "local machines have no price list: use `--price dev=AMOUNT`".to_owned(),
        )),
        Verb::Start if record.alive(name).is_some() => Ok(()),
        Verb::Start => start_one(state, pool, name),
        Verb::Stop if !record.machines.contains(name) => Ok(()),
        Verb::Stop => {
            control::lose(state, name).await?;
            for file in [
                state.config(name),
                state.ca().join(format!("{name}.pem")),
                state.ca().join(format!("{name}.key")),
            ] {
                let _ = fs::remove_file(file);
            }
            let forget = |record: &mut Record| {
                record.machines.remove(name);
                record.processes.remove(name);
            };
            state.change_record(forget).map(drop)
        }
    }
}

fn start_one(state: &State, pool: &str, name: &str) -> Result<(), DevError> {
    start::issue(&state.ca(), Role::Worker, name, name)?;
    let record = state.change_record(|record| _ = record.machines.insert(name.to_owned()))?;
    let share = WorkerShare::of(state, &record)?;
    let number = |variable: &str| {
        env::var(format!("MILLGRID_MACHINE_{variable}"))
            .ok()?
            .parse::<f64>()
            .ok()
    };
    let mut worker = settings::worker(state, &record, &share, name, 0)?;
    worker["pool"] = pool.into();
    worker["labels"]["machine"] = name.into();
    if let Some(zone) = env::var("MILLGRID_ZONE")
        .ok()
        .filter(|zone| !zone.is_empty())
    {
        worker["labels"]["zone"] = zone.into();
    }
    worker["cpus"] = number("CPUS").unwrap_or(record.worker_cpus.into()).into();
    worker["gpus"] = (number("GPUS").unwrap_or(0.0) as u32).into();
    if let Some(memory_mib) = number("MEMORY_MIB").filter(|size| *size > 0.0) {
        worker["memory"] = format!("{memory_mib}M").into();
    }
    settings::write_one(state, name, &worker)?;
    launch::start(
        state,
        &record,
        &Member {
            name: name.to_owned(),
            kind: Kind::Worker,
        },
    )
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_has_a_name_and_two_numbers() {
        assert_eq!(
            parse("cpu=0..4"),
            Ok(Pool {
                name: "cpu".to_owned(),
                min: 0,
                max: 4
            })
        );
        for wrong in [
            "cpu",
            "cpu=4",
            "cpu=4..1",
            "=0..4",
            "cpu=0..0",
            "cpu=0..65",
            "cpu=-1..4",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
