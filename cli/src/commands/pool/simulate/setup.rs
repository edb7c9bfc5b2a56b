//! The pools that a simulation runs, from the options and the grid.

use std::time::Duration;

use cli_base::{
    connection::context::Context,
    default_pools::{DEFAULT_MAX_CPUS, DEFAULT_POOLS, DefaultPool},
    failure::Failure,
    view::pool::price_of,
};
use pool_sim::{PoolTerms, Terms, Trace};
use proto::v1::{self, Capacity, GetPoolRequest, ListPoolsRequest};

use super::Args;

/// The part of a simulated machine's nominal memory that its worker offers.
const USABLE_MEMORY_PERCENT: u64 = 93;

/// The default memory of a machine, large enough for any task.
const DEFAULT_MEMORY_MIB: u64 = u32::MAX as u64;
const DEFAULT_MAX_MACHINES: u32 = 50;
const DEFAULT_CPU_MILLI: u64 = 4_000;

/// The grid's pools that the options name.
pub async fn named_pools(args: &Args, context: &Context) -> Result<Vec<v1::Pool>, Failure> {
    match &args.pool {
        // The options describe the pool, so the grid is not asked.
        Some(_) if args.max.is_some() && args.cpus.is_some() => Ok(Vec::new()),
        Some(name) => Ok(vec![
            context
                .grid()?
                .workers()
                .pool(GetPoolRequest { name: name.clone() })
                .await?,
        ]),
        None if args.all_pools => {
            let mut pools = context
                .grid()?
                .workers()
                .pools(ListPoolsRequest {})
                .await?
                .pools;
            pools.retain(|pool| {
                pool.max > 0 && pool.groups.iter().any(|group| group.machine.is_some())
            });
            if pools.is_empty() {
                return Err(Failure::usage(
                    "all-pools",
                    "the grid has no pool with a known machine size that may grow",
                )
                .hint("see `millgrid pool ls`, or pass `--default-pools`"));
            }
            Ok(pools)
        }
        None => Ok(Vec::new()),
    }
}

pub fn terms(args: &Args, named: &[v1::Pool], trace: &Trace) -> Result<Terms, Failure> {
    for queue in &args.preemptible {
        if !has_job_in(trace, queue) {
            let message = format!("no job of the trace is in queue `{queue}`");
            let hint = "name a value of the trace's `queue` column";
            return Err(Failure::usage("preemptible", message).hint(hint));
        }
    }

    let mut pools = base_pools(args, named, trace);
    for pool in &mut pools {
        apply_options(args, pool)?;
    }

    Ok(Terms {
        pools,
        spot_loss: args.spot_loss.unwrap_or_default(),
        preemptible: args.preemptible.clone(),
        seed: 1,
    })
}

/// Whether the trace uses a queue. A job that names none is in `default`.
fn has_job_in(trace: &Trace, queue: &str) -> bool {
    let mut jobs = trace.jobs().iter();
    jobs.any(|job| job.queue == queue || (job.queue.is_empty() && queue == "default"))
}

/// The pools to simulate, before the options change their settings.
fn base_pools(args: &Args, named: &[v1::Pool], trace: &Trace) -> Vec<PoolTerms> {
    if args.default_pools {
        let max_cpus = args.max_cpus.unwrap_or(DEFAULT_MAX_CPUS);
        return DEFAULT_POOLS
            .iter()
            .map(|pool| of_default(pool, max_cpus))
            .collect();
    }
    if args.all_pools {
        return named.iter().map(|pool| of_grid(pool, trace)).collect();
    }

    let unnamed = v1::Pool {
        name: "pool".to_owned(),
        ..v1::Pool::default()
    };
    let mut single = of_grid(named.first().unwrap_or(&unnamed), trace);
    single.shared_limit = None;
    vec![single]
}

/// The settings of a default pool, which may use all of `max_cpus`.
fn of_default(pool: &DefaultPool, max_cpus: u32) -> PoolTerms {
    let machine = Capacity {
        cpu_milli: u64::from(pool.cpus) * 1_000,
        memory_mib: u64::from(pool.memory_gib) * 1_024 * USABLE_MEMORY_PERCENT / 100,
        gpus: pool.gpus,
        scratch_gib: 0,
    };
    let max = (max_cpus / pool.cpus).min(proto::limits::MACHINES);
    let mut terms = PoolTerms {
        price: Some(pool.dollars_per_hour),
        ..PoolTerms::new(pool.name, max, machine)
    };
    terms.share_limit(max_cpus);
    terms
}

/// A pool's settings, with defaults for those that it lacks. Its first group of a known size stands for all.
fn of_grid(pool: &v1::Pool, trace: &Trace) -> PoolTerms {
    let max = match pool.max {
        0 => DEFAULT_MAX_MACHINES,
        max => max,
    };
    let defaults = PoolTerms::new(&pool.name, max, machine_of(pool, trace));
    let fixed_idle = pool.idle.filter(|_| !pool.auto_idle);

    PoolTerms {
        min: pool.min,
        idle_ms: span_ms(fixed_idle),
        boot_ms: span_ms(pool.boot).unwrap_or(defaults.boot_ms),
        backlog_ms: span_ms(pool.backlog),
        price: hourly_price(pool),
        shared_limit: pool.shared_limit.clone(),
        ..defaults
    }
}

/// The size of a pool's machines. Where it is unknown, it is large enough for every task of the trace.
fn machine_of(pool: &v1::Pool, trace: &Trace) -> Capacity {
    let known = pool.groups.iter().find_map(|group| group.machine);
    let mut machine = known.unwrap_or_default();

    if machine.cpu_milli == 0 {
        let requests = trace.jobs().iter().map(|job| job.cpu_milli);
        machine.cpu_milli = requests.fold(DEFAULT_CPU_MILLI, u64::max);
    }
    if machine.memory_mib == 0 {
        machine.memory_mib = DEFAULT_MEMORY_MIB;
    }
    machine
}

/// The price of the first group that has one, or else the first expected price.
fn hourly_price(pool: &v1::Pool) -> Option<f64> {
    let groups = &pool.groups;
    if let Some(price) = groups.iter().find_map(|group| price_of(pool, group)) {
        return Some(price);
    }

    let micros = groups
        .iter()
        .find_map(|group| group.expected_micros_an_hour)?;
    Some(micros as f64 / 1e6)
}

fn span_ms(span: Option<prost_types::Duration>) -> Option<u64> {
    Duration::try_from(span?).ok().map(milliseconds)
}

fn apply_options(args: &Args, pool: &mut PoolTerms) -> Result<(), Failure> {
    let min = args.min.unwrap_or(pool.min);
    let max = args.max.unwrap_or(pool.max);
    if min > max {
        return Err(Failure::usage(
            "min",
            format!("the minimum of {min} machines exceeds the maximum of {max}"),
        )
        .hint("lower `--min`, or raise `--max`"));
    }
    (pool.min, pool.max) = (min, max);
    pool.idle_ms = args
        .idle
        .map_or(pool.idle_ms, |idle| idle.time().map(milliseconds));
    pool.boot_ms = args.boot.map_or(pool.boot_ms, milliseconds);
    pool.backlog_ms = args.backlog.map(milliseconds).or(pool.backlog_ms);
    pool.machine.cpu_milli = args.cpus.unwrap_or(pool.machine.cpu_milli);
    pool.machine.memory_mib = args.mem.unwrap_or(pool.machine.memory_mib);
    pool.price = args.price.or(pool.price);
    if let Some(max_cpus) = args.max_cpus {
        pool.share_limit(max_cpus);
    }
    Ok(())
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
