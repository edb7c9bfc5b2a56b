//! `millgrid pool simulate`

mod forecast;
mod setup;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{duration, numbers, resources},
    terminal::progress,
    view::{counted, output::Format, worker::cpus},
};
use indicatif::ProgressFinish;
use pool_sim::{Outcome, Policy, Terms, Trace};

use self::forecast::Forecast;
use super::{Idle, chart, history_trace, trace_file};

/// Arguments of pool simulate.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid pool simulate --trace jobs.csv --max 20 --cpus 4 --mem 16G --boot 90s --price 0.2
  millgrid pool simulate --trace jobs.csv --pool cpu  # with that pool's settings
  millgrid pool simulate --history 30d --pool cpu --max 80 --chart cpu.svg
  millgrid pool simulate --trace log.swf --max 100 --cpus 8 --spot-loss 5%
  millgrid pool simulate --trace jobs.csv --default-pools              # the pools of `millgrid aws up`

A trace is CSV with the columns `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`, an export of Slurm's
`sacct -P`, or a log in the Standard Workload Format, and may be compressed with gzip.
It is played three times: with the pool, with AWS's target tracking on the backlog per instance, and as if all
machines were always there. The last has the bounds: nobody waits less, and the work alone costs as much.
Several pools are instead compared with each of them that could run all tasks alone.")]
#[command(group = clap::ArgGroup::new("several").conflicts_with_all(["pool", "min", "max", "cpus", "mem", "price"]))]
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
    /// Simulate all pools of this grid together
    #[arg(long, group = "several")]
    all_pools: bool,
    /// Simulate the default pools of a new grid on AWS, at on-demand prices in US dollars; needs no grid
    #[arg(long, group = "several")]
    default_pools: bool,
    /// With several pools: the limit on their total CPUs [default: their own]
    #[arg(long, value_name = "N", requires = "several", value_parser = clap::value_parser!(u32).range(1..))]
    max_cpus: Option<u32>,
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
    let named = setup::named_pools(&args, context).await?;
    let trace = Arc::new(read_trace(&args, context).await?);
    let terms = setup::terms(&args, &named, &trace)?;

    let is_single_pool = !args.all_pools && !args.default_pools;
    let pool = &terms.pools[0];
    let has_implied_size = args.max.is_none() || args.cpus.is_none();
    if is_single_pool && has_implied_size {
        let max = pool.max;
        let cpus = cpus(pool.machine.cpu_milli);
        context.note(&format!(
            "simulated up to {max} machines of {cpus} cpus; `--max` and `--cpus` change that"
        ));
    }

    let runs = if is_single_pool {
        policies(&terms)
    } else {
        sizes(&terms, &trace)
    };
    let mut outcomes = play(&trace, &runs, context).await?;

    // The last policy is the bound, which is charged for the work alone.
    if is_single_pool && let Some(bound) = outcomes.last_mut() {
        bound.machine_ms = trace.least_machine_ms(&pool.machine);
        bound.cost = pool.price.map(|price| price * bound.machine_hours());
    }

    show(context, &runs, &outcomes)?;
    let is_table = matches!(context.output.format(), Format::Table | Format::Wide);
    if outcomes[0].cost.is_none() && is_table {
        context.note(missing_price_note(is_single_pool));
    }

    if let Some(path) = &args.chart {
        write_chart(path, &runs, &outcomes, context)?;
    }
    Ok(())
}

async fn read_trace(args: &Args, context: &Context) -> Result<Trace, Failure> {
    if let Some(path) = &args.trace {
        return trace_file::read(path, context);
    }

    let Some(since) = args.history else {
        let hint = "pass `--trace jobs.csv`, or `--history 30d` for the jobs of this grid";
        return Err(Failure::usage("trace", "a trace is needed").hint(hint));
    };
    let grid = context.grid()?;
    history_trace::trace(&grid, since).await
}

fn missing_price_note(is_single_pool: bool) -> &'static str {
    if is_single_pool {
        "pass a machine's hourly `--price` to estimate the cost"
    } else {
        "to estimate the cost, give each pool a price with `millgrid pool set`"
    }
}

/// Draws the first two runs.
fn write_chart(
    path: &Path,
    runs: &[Run],
    outcomes: &[Outcome],
    context: &Context,
) -> Result<(), Failure> {
    let names: Vec<&str> = runs.iter().take(2).map(|run| &*run.name).collect();
    let svg = chart::draw(&outcomes[..names.len()], &names);
    fs::write(path, svg).map_err(|error| Failure::file("write", path, &error))?;

    context.note(&format!(
        "{} shows machines and waiting tasks",
        path.display()
    ));
    Ok(())
}

/// One row of the result.
#[derive(Clone)]
struct Run {
    name: String,
    terms: Terms,
    policy: Policy,
}

fn policies(terms: &Terms) -> Vec<Run> {
    let policies = [
        ("pool", Policy::Pool),
        ("target-tracking", Policy::Tracking),
        ("bound", Policy::Always),
    ];
    policies
        .map(|(name, policy)| Run {
            name: name.to_owned(),
            terms: terms.clone(),
            policy,
        })
        .into()
}

fn sizes(terms: &Terms, trace: &Trace) -> Vec<Run> {
    let singles = terms
        .single_pools(trace)
        .into_iter()
        .map(|terms| (format!("only-{}", terms.pools[0].name), terms));
    let all = std::iter::once(("pools".to_owned(), terms.clone())).chain(singles);
    all.map(|(name, terms)| Run {
        name,
        terms,
        policy: Policy::Pool,
    })
    .collect()
}

/// Plays all runs at once, with one progress bar.
async fn play(
    trace: &Arc<Trace>,
    runs: &[Run],
    context: &Context,
) -> Result<Vec<Outcome>, Failure> {
    let length = trace.tasks() * runs.len() as u64;
    let template = "{bar:30} {percent}% simulated  {elapsed}";
    let bar = progress::bar(!context.globals.quiet, length, template)
        .with_finish(ProgressFinish::AndClear);
    let playing = runs.iter().cloned().map(|Run { terms, policy, .. }| {
        let trace = Arc::clone(trace);
        let bar = bar.clone();
        let mut shown = 0;
        let observe = move |tasks| bar.inc(tasks - std::mem::replace(&mut shown, tasks));
        tokio::task::spawn_blocking(move || {
            pool_sim::play_observed(&trace, &terms, policy, observe)
        })
    });
    let mut outcomes = Vec::new();
    for played in playing.collect::<Vec<_>>() {
        let outcome = played
            .await
            .map_err(|error| Failure::local(format!("the simulation failed: {error}")))?;
        outcomes.push(outcome.map_err(|stuck| {
            Failure::infeasible(stuck.to_string())
                .hint("simulate larger machines with `--cpus` and `--mem`")
        })?);
    }
    Ok(outcomes)
}

fn show(context: &Context, runs: &[Run], outcomes: &[Outcome]) -> Result<(), Failure> {
    let rows: Vec<Forecast> = runs
        .iter()
        .zip(outcomes)
        .map(|(run, one)| Forecast::new(&run.name, one))
        .collect();
    context.output.rows(&rows)?;
    let too_large = outcomes.first().map_or(0, |outcome| outcome.too_large);
    if too_large > 0 {
        context.note(&format!(
            "{too_large} tasks need more than a machine has and were left out"
        ));
    }
    if let Some(pool) = outcomes.first().filter(|pool| pool.evictions > 0) {
        let evictions = counted(pool.evictions, "eviction");
        context.note(&format!(
            "with the pool, {:.1} cpu hours are lost to {evictions}",
            pool.evicted_cpu_hours()
        ));
    }
    Ok(())
}
