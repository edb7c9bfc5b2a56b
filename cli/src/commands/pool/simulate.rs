//! `millgrid pool simulate`

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use indicatif::ProgressFinish;
use pool_sim::{Outcome, Policy, Terms, Trace};
use proto::v1::{self, Capacity, GetPoolRequest};

use super::{Idle, chart, history_trace, trace_file};
use crate::{
    connection::context::Context,
    failure::Failure,
    grammar::{duration, numbers, resources},
    terminal::progress,
    view::{counted, forecast::Forecast, output::Format, worker::cpus},
};

/// The default memory of a machine, large enough for any task.
const DEFAULT_MEMORY_MIB: u64 = u32::MAX as u64;
const DEFAULT_MAX_MACHINES: u32 = 50;
const DEFAULT_CPU_MILLI: u64 = 4_000;
const DEFAULT_BOOT_TIME: Duration = Duration::from_secs(60);

/// Arguments of pool simulate.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid pool simulate --trace jobs.csv --max 20 --cpus 4 --mem 16G --boot 90s --price 0.2
  millgrid pool simulate --trace jobs.csv --pool cpu                   # with the current settings of pool `cpu`
  millgrid pool simulate --history 30d --pool cpu --max 80 --chart cpu.svg
  millgrid pool simulate --trace log.swf --max 100 --cpus 8 --spot-loss 5%

A trace is CSV with the columns `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`, an export of Slurm's
`sacct -P`, or a log in the Standard Workload Format, and may be compressed with gzip.
It is played three times: with the pool, with AWS's target tracking on the backlog per instance, and as if all
machines were always there. The last has the bounds: nobody waits less, and the work alone costs as much.")]
pub struct Args {
    /// The trace of jobs: a file, or `-` for stdin
    #[arg(long, value_name = "FILE", required_unless_present = "history")]
    trace: Option<PathBuf>,
    /// Use the grid's finished jobs from this period instead, e.g. 30d (the newest 10,000)
    #[arg(long, value_name = "TIME", value_parser = duration::parse, conflicts_with = "trace")]
    history: Option<Duration>,
    /// Take default settings from this pool
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
    /// Minimum number of machines [default: 0]
    #[arg(long, value_name = "N")]
    min: Option<u32>,
    /// Maximum number of machines [default: 50]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    max: Option<u32>,
    /// Stop a machine after it is idle this long; `auto` stops it at once, but the last one after 1m [default: auto]
    #[arg(long, value_name = "TIME", value_parser = Idle::parse)]
    idle: Option<Idle>,
    /// How long a machine takes to start [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = duration::or_zero)]
    boot: Option<Duration>,
    /// Queued work allowed per machine before another starts [default: 8m]
    #[arg(long, value_name = "TIME", value_parser = duration::or_zero)]
    backlog: Option<Duration>,
    /// CPUs per machine [default: 4, or as many as the largest task needs]
    #[arg(long, value_name = "N", value_parser = resources::cpu_milli)]
    cpus: Option<u64>,
    /// Memory per machine, e.g. 16G [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = resources::mib)]
    mem: Option<u64>,
    /// Hourly price of a machine
    #[arg(long, value_name = "PRICE", value_parser = numbers::amount)]
    price: Option<f64>,
    /// Share of machines lost to Spot interruptions per hour, e.g. 5%
    #[arg(long, value_name = "PERCENT", value_parser = numbers::percent)]
    spot_loss: Option<f64>,
    /// Let all other queues evict this queue's tasks, and report the lost work; may be repeated
    #[arg(long, value_name = "QUEUE")]
    preemptible: Vec<String>,
    /// Write a chart of machines and waiting tasks to this file
    #[arg(long, value_name = "FILE.svg")]
    chart: Option<PathBuf>,
}

/// Simulates a trace, and shows the result.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    let pool = match &args.pool {
        // The options describe the pool, so the grid is not asked.
        Some(_) if args.max.is_some() && args.cpus.is_some() => None,
        Some(name) => Some(context.grid()?.workers().pool(GetPoolRequest { name: name.clone() }).await?),
        None => None,
    };
    let trace = match (&args.trace, args.history) {
        (Some(path), _) => trace_file::read(path, context)?,
        (None, Some(since)) => history_trace::trace(&context.grid()?, since).await?,
        (None, None) => {
            return Err(Failure::usage("trace", "a trace is needed")
                .hint("pass `--trace jobs.csv`, or `--history 30d` for the jobs of this grid"));
        }
    };
    let (terms, price) = (terms(&args, pool.as_ref(), &trace)?, args.price.or_else(|| price(pool.as_ref()?)));
    if args.max.is_none() || args.cpus.is_none() {
        let (max, cpus) = (terms.max, cpus(terms.machine.cpu_milli));
        context.note(&format!("simulated up to {max} machines of {cpus} cpus; `--max` and `--cpus` change that"));
    }
    let trace = Arc::new(trace);
    let mut outcomes = play(&trace, &terms, context).await?;
    if let Some(bound) = outcomes.last_mut() {
        bound.machine_ms = trace.least_machine_ms(&terms.machine);
    }
    show(context, &outcomes, price)?;
    if let Some(path) = &args.chart {
        let svg = chart::draw(&outcomes[..2], &["pool", "target tracking"]);
        fs::write(path, svg).map_err(|error| Failure::file("write", path, &error))?;
        context.note(&format!("{} shows machines and waiting tasks", path.display()));
    }
    Ok(())
}

/// Plays the trace under all policies at once, with one progress bar.
async fn play(trace: &Arc<Trace>, terms: &Terms, context: &Context) -> Result<Vec<Outcome>, Failure> {
    let policies = [Policy::Pool, Policy::Tracking, Policy::Always];
    let (length, template) = (trace.tasks() * policies.len() as u64, "{bar:30} {percent}% simulated  {elapsed}");
    let bar = progress::bar(!context.globals.quiet, length, template).with_finish(ProgressFinish::AndClear);
    let playing = policies.map(|policy| {
        let (trace, terms, bar, mut shown) = (Arc::clone(trace), terms.clone(), bar.clone(), 0);
        let observe = move |tasks| bar.inc(tasks - std::mem::replace(&mut shown, tasks));
        tokio::task::spawn_blocking(move || pool_sim::play_observed(&trace, &terms, policy, observe))
    });
    let mut outcomes = Vec::new();
    for played in playing {
        let outcome = played.await.map_err(|error| Failure::local(format!("the simulation failed: {error}")))?;
        outcomes.push(outcome.map_err(|stuck| {
            Failure::infeasible(stuck.to_string()).hint("simulate larger machines with `--cpus` and `--mem`")
        })?);
    }
    Ok(outcomes)
}

fn show(context: &Context, outcomes: &[Outcome], price: Option<f64>) -> Result<(), Failure> {
    let names = ["pool", "target-tracking", "bound"];
    let rows: Vec<Forecast> = names.iter().zip(outcomes).map(|(name, one)| Forecast::new(name, one, price)).collect();
    context.output.rows(&rows)?;
    let too_large = outcomes.first().map_or(0, |outcome| outcome.too_large);
    if too_large > 0 {
        context.note(&format!("{too_large} tasks need more than a machine has and were left out"));
    }
    if let Some(pool) = outcomes.first().filter(|pool| pool.evictions > 0) {
        let evictions = counted(pool.evictions, "eviction");
        context.note(&format!("with the pool, {:.1} cpu hours are lost to {evictions}", pool.evicted_cpu_hours()));
    }
    if price.is_none() && matches!(context.output.format(), Format::Table | Format::Wide) {
        context.note("pass a machine's hourly `--price` to estimate the cost");
    }
    Ok(())
}

fn terms(args: &Args, pool: Option<&v1::Pool>, trace: &Trace) -> Result<Terms, Failure> {
    let of_pool = pool.and_then(|pool| pool.groups.iter().find_map(|group| group.machine)).unwrap_or_default();
    let widest = trace.jobs().iter().map(|job| job.cpu_milli).fold(DEFAULT_CPU_MILLI, u64::max);
    let cpu_milli = args.cpus.or(Some(of_pool.cpu_milli).filter(|cpus| *cpus > 0)).unwrap_or(widest);
    let memory_mib = args.mem.or(Some(of_pool.memory_mib).filter(|memory| *memory > 0)).unwrap_or(DEFAULT_MEMORY_MIB);
    let max = args.max.or(pool.map(|pool| pool.max).filter(|max| *max > 0)).unwrap_or(DEFAULT_MAX_MACHINES);
    let min = args.min.or(pool.map(|pool| pool.min)).unwrap_or_default();
    if min > max {
        return Err(Failure::usage("min", format!("the minimum of {min} machines exceeds the maximum of {max}"))
            .hint("lower `--min`, or raise `--max`"));
    }
    let is_used =
        |queue: &str| trace.jobs().iter().any(|job| job.queue == queue || (job.queue.is_empty() && queue == "default"));
    if let Some(queue) = args.preemptible.iter().find(|queue| !is_used(queue)) {
        return Err(Failure::usage("preemptible", format!("no job of the trace is in queue `{queue}`"))
            .hint("name a value of the trace's `queue` column"));
    }
    let span = |of: fn(&v1::Pool) -> Option<prost_types::Duration>| Duration::try_from(of(pool?)?).ok();
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Ok(Terms {
        min,
        max,
        idle_ms: args.idle.map_or(span(|pool| pool.idle.filter(|_| !pool.auto_idle)), Idle::time).map(ms),
        boot_ms: ms(args.boot.or(span(|pool| pool.boot)).unwrap_or(DEFAULT_BOOT_TIME)),
        backlog_ms: args.backlog.or(span(|pool| pool.backlog)).map(ms),
        machine: Capacity { cpu_milli, memory_mib, ..Capacity::default() },
        spot_loss: args.spot_loss.unwrap_or_default(),
        preemptible: args.preemptible.clone(),
        seed: 1,
    })
}

/// The hourly price of the first group whose instance type has one.
fn price(pool: &v1::Pool) -> Option<f64> {
    let of_type = |name: &str| pool.prices.iter().find(|price| price.instance_type == name);
    let price = pool.groups.iter().find_map(|group| of_type(&group.instance_type))?;
    Some(price.micros_an_hour as f64 / 1e6)
}
