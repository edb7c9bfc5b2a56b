//! `millgrid pool`

mod chart;
mod history_trace;
mod simulate;
mod trace_file;

use std::time::Duration;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{
        Malformed,
        duration::{self, proto_duration},
        numbers, pairs, resources,
    },
    view::{output::Format, pool::Pool},
};
use proto::v1::{
    Capacity, DeletePoolRequest, GetPoolRequest, ListPoolsRequest, MachinePrice, PoolSettings,
    SetPoolRequest, SharedLimit,
};

/// The verbs of pool.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid pool create cpu --max 50 --cpus 16 --mem 64G --idle 5m --boot 90s
  millgrid pool create cpu --max 50 --group lab-spot --group lab-on-demand --price m7i.4xlarge=0.81
  millgrid pool show cpu                # its machines and recent scaling decisions
  millgrid pool set cpu --max 80
  millgrid pool set cpu --shared-limit default=512      # at most 512 CPUs in all pools under `default`
  millgrid pool simulate --history 30d --pool cpu --max 80      # replay past jobs with another maximum
  millgrid pool set cpu --max 0         # stop machines as they become idle, before `pool delete cpu`")]
pub enum Verb {
    /// List all pools
    Ls,
    /// Show a pool and its recent scaling decisions
    Show {
        /// The pool's name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Create a pool; the coordinators' `fleet_command` starts and stops its machines
    Create(Change),
    /// Change a pool
    Set(Change),
    /// Replay jobs on a simulated pool to estimate waiting time and cost
    Simulate(Box<simulate::Args>),
    /// Delete a pool that has no machines left
    Delete {
        /// The pool's name
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Clone, clap::Args)]
#[command(
    after_help = "A pool's sandbox is set on its machines: start `millgrid-worker` with
`--sandbox required` or `--no-sandbox`, or set the pool's `sandbox` in Terraform."
)]
pub struct Change {
    /// The pool's name: letters, digits, `_`, `-` and `.`
    #[arg(value_name = "NAME")]
    name: String,
    /// Minimum number of machines [new pools: 0]
    #[arg(long, value_name = "N")]
    min: Option<u32>,
    /// Maximum number of machines
    #[arg(long, value_name = "N")]
    max: Option<u32>,
    /// Stop a machine after it is idle this long; `auto` stops it at once, but the last one after 1m [new pools: auto]
    #[arg(long, value_name = "TIME", value_parser = Idle::parse, allow_hyphen_values = true)]
    idle: Option<Idle>,
    /// How long a machine takes to start [new pools: 1m]
    #[arg(long, value_name = "TIME", value_parser = duration::or_zero, allow_hyphen_values = true)]
    boot: Option<Duration>,
    /// Queued work allowed per machine before another starts; more means longer waits and fuller machines [new pools: 8m]
    #[arg(long, value_name = "TIME", value_parser = duration::or_zero, allow_hyphen_values = true)]
    backlog: Option<Duration>,
    /// A label of the pool's workers, so that the pool grows for jobs that require it; `KEY=` removes one; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = pairs::label)]
    label: Vec<(String, String)>,
    /// How machines are started [new pools: direct]
    #[arg(long)]
    mode: Option<Mode>,
    /// An Auto Scaling group that supplies machines; several are tried in the order given, or by price
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Hourly price of an instance type, which overrides a fetched one; `TYPE=` removes it; may be repeated
    #[arg(long, value_name = "TYPE=PRICE", value_parser = price)]
    price: Vec<(String, Option<u64>)>,
    /// Fetch prices every hour, from AWS or your fleet command; prices decide which pool grows
    #[arg(long)]
    auto_prices: bool,
    /// Stop fetching prices, and forget the fetched ones
    #[arg(long, conflicts_with = "auto_prices")]
    no_auto_prices: bool,
    /// Count the pool's CPUs against a limit that several pools share; `=CPUS` sets it for all of them
    #[arg(long, value_name = "NAME[=CPUS]", value_parser = shared_limit)]
    shared_limit: Option<SharedLimit>,
    /// Take the pool out of its shared limit
    #[arg(long, conflicts_with = "shared_limit")]
    no_shared_limit: bool,
    /// CPUs per machine; with --group, the workers report this
    #[arg(long, value_name = "N", value_parser = resources::cpu_milli, allow_hyphen_values = true)]
    cpus: Option<u64>,
    /// Memory per machine, e.g. 64G
    #[arg(long, value_name = "SIZE", value_parser = resources::mib, allow_hyphen_values = true, requires = "cpus")]
    mem: Option<u64>,
    /// GPUs per machine
    #[arg(long, value_name = "N", value_parser = numbers::limit::<u32>, allow_hyphen_values = true, requires = "cpus")]
    gpus: Option<u32>,
    /// Scratch space per machine, e.g. 100G
    #[arg(long, value_name = "SIZE", value_parser = resources::gib, allow_hyphen_values = true, requires = "cpus")]
    scratch: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// The grid starts them directly
    Direct,
    /// The group's scaling policy starts them, from metrics that the grid sends to CloudWatch
    Metrics,
}

/// The idle time after which an empty machine is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Idle {
    Auto,
    For(Duration),
}

impl Idle {
    fn parse(text: &str) -> Result<Self, Malformed> {
        if text == "auto" {
            Ok(Self::Auto)
        } else {
            duration::or_zero(text).map(Self::For)
        }
    }

    fn time(self) -> Option<Duration> {
        match self {
            Self::Auto => None,
            Self::For(time) => Some(time),
        }
    }
}

fn price(text: &str) -> Result<(String, Option<u64>), Malformed> {
    match text.split_once('=') {
        Some((instance_type, "")) if !instance_type.is_empty() => {
            Ok((instance_type.to_owned(), None))
        }
        _ => numbers::price(text).map(|(instance_type, micros)| (instance_type, Some(micros))),
    }
}

fn shared_limit(text: &str) -> Result<SharedLimit, Malformed> {
    let wrong =
        || Malformed::new("expected the limit's name and its whole CPUs, e.g. `default=512`");
    let (name, max_cpus) = match text.split_once('=') {
        Some((name, cpus)) => (name, Some(numbers::whole(cpus).ok_or_else(wrong)?)),
        None => (text, None),
    };
    // A bare number is a size without its name.
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(wrong());
    }
    Ok(SharedLimit {
        name: name.to_owned(),
        max_cpus,
    })
}

impl Change {
    fn settings(&self) -> PoolSettings {
        let machine = self.cpus.map(|cpu_milli| Capacity {
            cpu_milli,
            memory_mib: self.mem.unwrap_or_default(),
            gpus: self.gpus.unwrap_or_default(),
            scratch_gib: self.scratch.unwrap_or_default(),
        });

        let mut prices = Vec::new();
        let mut removed_prices = Vec::new();
        for (instance_type, micros) in self.price.iter().cloned() {
            match micros {
                Some(micros_an_hour) => prices.push(MachinePrice {
                    instance_type,
                    micros_an_hour,
                }),
                None => removed_prices.push(instance_type),
            }
        }

        let changes_auto_prices = self.auto_prices || self.no_auto_prices;
        // A limit without a name takes the pool out of its shared limit.
        let no_limit = self.no_shared_limit.then(SharedLimit::default);

        PoolSettings {
            min: self.min,
            max: self.max,
            idle: self.idle.and_then(Idle::time).map(proto_duration),
            auto_idle: self.idle == Some(Idle::Auto),
            boot: self.boot.map(proto_duration),
            machine,
            groups: self.group.clone(),
            prices,
            removed_prices,
            auto_prices: changes_auto_prices.then_some(self.auto_prices),
            shared_limit: self.shared_limit.clone().or(no_limit),
            backlog: self.backlog.map(proto_duration),
            labels: self.label.iter().cloned().collect(),
            metrics: self.mode.map(|mode| mode == Mode::Metrics),
        }
    }
}

/// Lists, shows and changes pools.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let create = matches!(verb, Verb::Create(_));
    match verb {
        Verb::Ls => list(context).await,
        Verb::Show { name } => show(name, context).await,
        Verb::Create(change) | Verb::Set(change) => set(change, create, context).await,
        Verb::Delete { name } => delete(name, context).await,
        // A simulation may run without a grid.
        Verb::Simulate(args) => simulate::run(*args, context).await,
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    let answer = context.grid()?.workers().pools(ListPoolsRequest {}).await?;
    let pools: Vec<Pool> = answer.pools.iter().map(Pool::from).collect();
    context.output.rows(&pools)?;

    if matches!(context.output.format(), Format::Table | Format::Wide) {
        for footnote in Pool::footnotes(&pools) {
            context.note(&footnote);
        }
    }
    Ok(())
}

async fn show(name: String, context: &Context) -> Result<(), Failure> {
    let request = GetPoolRequest { name };
    let pool = Pool::from(&context.grid()?.workers().pool(request).await?);
    context.output.row(&pool, || pool.screen())
}

async fn set(change: Change, create: bool, context: &Context) -> Result<(), Failure> {
    let settings = change.settings();
    let name = change.name;
    if settings == PoolSettings::default() {
        let message = format!("no change was given for pool `{name}`");
        let hint = "pass an option, e.g. `--max 10`; see `millgrid pool set --help`";
        return Err(Failure::usage("", message).hint(hint));
    }

    let request = SetPoolRequest {
        request_id: String::new(),
        name: name.clone(),
        settings: Some(settings),
        create,
    };
    let pool = Pool::from(&context.grid()?.workers().set_pool(request).await?);

    let done = if create { "created" } else { "changed" };
    context.done(&format!("pool {name} was {done}"));
    context.output.changed(&[pool])
}

async fn delete(name: String, context: &Context) -> Result<(), Failure> {
    let request = GetPoolRequest { name: name.clone() };
    let pool = context.grid()?.workers().pool(request).await;
    let is_declared = pool.is_ok_and(|pool| pool.declared);

    let request = DeletePoolRequest {
        request_id: String::new(),
        name: name.clone(),
    };
    context.grid()?.workers().delete_pool(request).await?;

    context.note(&format!("pool {name} was deleted"));
    if is_declared {
        context.note(
            "it returns with its declared settings unless you remove its declaration, e.g. from Terraform",
        );
    }
    Ok(())
}
