//! `millgrid pool`

mod chart;
mod history_trace;
mod simulate;
mod trace_file;

use std::time::Duration;

use proto::v1::{
    Capacity, DeletePoolRequest, GetPoolRequest, ListPoolsRequest, MachinePrice, PoolSettings, SetPoolRequest,
};

use crate::{
    connection::context::Context,
    failure::Failure,
    grammar::{
        Malformed,
        duration::{self, proto_duration},
        numbers, pairs, resources,
    },
    view::pool::Pool,
};

/// The verbs of pool.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid pool create cpu --max 50 --cpus 16 --mem 64G --idle 5m --boot 90s
  millgrid pool create cpu --max 50 --group lab-spot --group lab-on-demand --price m7i.4xlarge=0.81
  millgrid pool show cpu                # its machines and recent scaling decisions
  millgrid pool set cpu --max 80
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
#[command(after_help = "A pool's sandbox is set on its machines: start `millgrid-worker` with
`--sandbox required` or `--no-sandbox`, or set the pool's `sandbox` in Terraform.")]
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
    /// Hourly price of an instance type, for `ls --cost`; may be repeated
    #[arg(long, value_name = "TYPE=PRICE", value_parser = numbers::price)]
    price: Vec<(String, u64)>,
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
        if text == "auto" { Ok(Self::Auto) } else { duration::or_zero(text).map(Self::For) }
    }

    fn time(self) -> Option<Duration> {
        match self {
            Self::Auto => None,
            Self::For(time) => Some(time),
        }
    }
}

impl Change {
    fn settings(&self) -> PoolSettings {
        let machine = self.cpus.map(|cpu_milli| Capacity {
            cpu_milli,
            memory_mib: self.mem.unwrap_or_default(),
            gpus: self.gpus.unwrap_or_default(),
            scratch_gib: self.scratch.unwrap_or_default(),
        });
        let (idle, boot) = (self.idle.and_then(Idle::time).map(proto_duration), self.boot.map(proto_duration));
        let price = |(instance_type, micros_an_hour): &(String, u64)| MachinePrice {
            instance_type: instance_type.clone(),
            micros_an_hour: *micros_an_hour,
        };
        let (groups, prices) = (self.group.clone(), self.price.iter().map(price).collect());
        PoolSettings {
            min: self.min,
            max: self.max,
            idle,
            auto_idle: self.idle == Some(Idle::Auto),
            boot,
            machine,
            groups,
            prices,
            backlog: self.backlog.map(proto_duration),
            labels: self.label.iter().cloned().collect(),
            metrics: self.mode.map(|mode| mode == Mode::Metrics),
        }
    }
}

/// Lists, shows and changes pools.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let (change, create) = match verb {
        // A simulation may run without a grid.
        Verb::Simulate(args) => return simulate::run(*args, context).await,
        Verb::Ls => {
            let answer = context.grid()?.workers().pools(ListPoolsRequest {}).await?;
            return context.output.rows(&answer.pools.iter().map(Pool::from).collect::<Vec<_>>());
        }
        Verb::Show { name } => {
            let pool = Pool::from(&context.grid()?.workers().pool(GetPoolRequest { name }).await?);
            return context.output.row(&pool, || pool.screen());
        }
        Verb::Delete { name } => {
            let pool = context.grid()?.workers().pool(GetPoolRequest { name: name.clone() }).await;
            let request = DeletePoolRequest { request_id: String::new(), name: name.clone() };
            context.grid()?.workers().delete_pool(request).await?;
            context.note(&format!("pool {name} was deleted"));
            if pool.is_ok_and(|pool| pool.declared) {
                context.note(
                    "it returns with its declared settings unless you remove its declaration, e.g. from Terraform",
                );
            }
            return Ok(());
        }
        Verb::Create(change) => (change, true),
        Verb::Set(change) => (change, false),
    };
    let settings = change.settings();
    if settings == PoolSettings::default() {
        return Err(Failure::usage("", format!("no change was given for pool `{}`", change.name))
            .hint("pass an option, e.g. `--max 10`; see `millgrid pool set --help`"));
    }
    let verb = if create { "created" } else { "changed" };
    let note = format!("pool {} was {verb}", change.name);
    let request = SetPoolRequest { request_id: String::new(), name: change.name, settings: Some(settings), create };
    let pool = Pool::from(&context.grid()?.workers().set_pool(request).await?);
    context.done(&note);
    context.output.changed(&[pool])
}
