//! The pools that a simulation runs, from the options and the grid.

use std::time::Duration;

use cli_base::{connection::context::Context, failure::Failure, view::pool::price_of};
use pool_sim::{DEFAULT_MAX_CPUS, DEFAULT_POOLS, PoolTerms, Terms, Trace};
use proto::v1::{self, Capacity, GetPoolRequest, ListPoolsRequest};

use super::Args;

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
    let is_used = |queue: &str| {
        trace
            .jobs()
            .iter()
            .any(|job| job.queue == queue || (job.queue.is_empty() && queue == "default"))
    };
    if let Some(queue) = args.preemptible.iter().find(|queue| !is_used(queue)) {
        return Err(Failure::usage(
            "preemptible",
            format!("no job of the trace is in queue `{queue}`"),
        )
        .hint("name a value of the trace's `queue` column"));
    }
    let mut pools: Vec<PoolTerms> = if args.default_pools {
        DEFAULT_POOLS
            .iter()
            .map(|pool| pool.terms(args.max_cpus.unwrap_or(DEFAULT_MAX_CPUS)))
            .collect()
    } else if args.all_pools {
        named.iter().map(|pool| of_grid(pool, trace)).collect()
    } else {
        let unnamed = v1::Pool {
            name: "pool".to_owned(),
            ..v1::Pool::default()
        };
        vec![PoolTerms {
            shared_limit: None,
            ..of_grid(named.first().unwrap_or(&unnamed), trace)
        }]
    };
    pools
        .iter_mut()
        .try_for_each(|pool| apply_options(args, pool))?;
    Ok(Terms {
        pools,
        spot_loss: args.spot_loss.unwrap_or_default(),
        preemptible: args.preemptible.clone(),
        seed: 1,
    })
}

/// A pool's settings, with defaults for those that it lacks. Its first group of a known size stands for all.
fn of_grid(pool: &v1::Pool, trace: &Trace) -> PoolTerms {
    let machine = pool
        .groups
        .iter()
        .find_map(|group| group.machine)
        .unwrap_or_default();
    let widest = trace
        .jobs()
        .iter()
        .map(|job| job.cpu_milli)
        .fold(DEFAULT_CPU_MILLI, u64::max);
    let machine = Capacity {
        cpu_milli: if machine.cpu_milli > 0 {
            machine.cpu_milli
        } else {
            widest
        },
        memory_mib: if machine.memory_mib > 0 {
            machine.memory_mib
        } else {
            DEFAULT_MEMORY_MIB
        },
        ..machine
    };
    let new = PoolTerms::new(
        &pool.name,
        if pool.max > 0 {
            pool.max
        } else {
            DEFAULT_MAX_MACHINES
        },
        machine,
    );
    let span =
        |span: Option<prost_types::Duration>| Duration::try_from(span?).ok().map(milliseconds);
    let expected_price = pool
        .groups
        .iter()
        .find_map(|group| Some(group.expected_micros_an_hour? as f64 / 1e6));
    PoolTerms {
        min: pool.min,
        idle_ms: span(pool.idle.filter(|_| !pool.auto_idle)),
        boot_ms: span(pool.boot).unwrap_or(new.boot_ms),
        backlog_ms: span(pool.backlog),
        price: pool
            .groups
            .iter()
            .find_map(|group| price_of(pool, group))
            .or(expected_price),
        shared_limit: pool.shared_limit.clone(),
        ..new
    }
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
