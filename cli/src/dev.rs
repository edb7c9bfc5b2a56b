//! `millgrid dev`: a whole grid on this machine, and the commands that control it.
//!
//! Each process of the grid is a process of its own, in a session of its own; this program starts them, writes down
//! who they are, and is not needed any more. Nothing restarts anything by itself.

mod bootstrap;
mod context;
mod control;
mod failure;
mod launch;
mod machines;
mod ports;
mod process;
mod record;
mod s3_server;
mod settings;
mod spot;
mod start;
mod state;
mod status;
mod stop;
mod tree;
mod users;

use std::{path::PathBuf, time::Duration};

use clap::{Args as ClapArgs, Subcommand};

use failure::Failure;
use state::State;

use crate::{context::DevGrid, grammar::role::Role};

/// A local grid: three coordinators, workers and an S3 endpoint.
#[derive(Debug, Clone, ClapArgs)]
#[command(args_conflicts_with_subcommands = true)]
#[command(before_help = "Examples:
  millgrid dev --detach --workers 2 --worker-cpus 1
  millgrid dev status
  millgrid dev env --user bob --role submitter      # a second user to try it with
  millgrid dev kill leader                          # the others go on
  millgrid dev restart c1
  millgrid dev pause worker-1   millgrid dev resume worker-1
  millgrid dev kill worker-1 --agent-only           # its tasks go on
  millgrid dev spot worker-2                        # the two-minute notice
  millgrid dev down                                 # the state is kept
  millgrid dev reset")]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    start: StartArgs,
}

/// How a grid is started.
#[derive(Debug, Clone, ClapArgs)]
struct StartArgs {
    #[command(flatten)]
    state: StateArgs,
    /// Remove the state at the end; without --state it is a temporary folder
    #[arg(long)]
    ephemeral: bool,
    /// How many workers stay [default: 2, or 0 with --pool]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=64))]
    workers: Option<u32>,
    /// Workers that come and go with the work, e.g. cpu=0..4; may be repeated
    #[arg(long, value_name = "NAME=MIN..MAX", value_parser = machines::parse)]
    pool: Vec<machines::Pool>,
    /// How long one of these takes to start, as machines do
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = crate::grammar::duration::or_zero, requires = "pool")]
    boot: Duration,
    /// Cpus of each worker; all workers together have the machine's by default
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    worker_cpus: Option<u32>,
    /// First of the ports: gRPC here, peers at +100, HTTP at +1000, S3 at +2000, health at +3000; all shift together when
    /// busy
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1024..=62000))]
    port_base: Option<u16>,
    /// Run each task in a sandbox, as workers that root starts do: a user of its own, a read-only root, a private /tmp,
    /// limits. Needs root
    #[arg(long)]
    sandbox: bool,
    /// Return once there is a leader and all workers have joined; `dev down` stops the grid
    #[arg(long)]
    detach: bool,
}

/// Which grid.
#[derive(Debug, Clone, Default, ClapArgs)]
struct StateArgs {
    /// The grid's folder [default: ~/.local/state/millgrid/dev]
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
}

/// A process of the grid.
#[derive(Debug, Clone, ClapArgs)]
struct ProcessArgs {
    /// c1, c2, c3, leader, worker-1, ..., s3
    name: String,
    #[command(flatten)]
    state: StateArgs,
}

#[derive(Debug, Clone, Subcommand)]
enum Command {
    /// Show the processes
    Status(StateArgs),
    /// Stop everything, tasks too
    Down(StateArgs),
    /// Print what a shell needs: eval "$(millgrid dev env)"
    Env {
        #[command(flatten)]
        state: StateArgs,
        /// As another user than you, who may do no more than their role allows; made at the first call
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// What that user may do, in all queues
        #[arg(long, value_enum, requires = "user", default_value = "submitter")]
        role: Role,
    },
    /// Stop everything and delete the state
    Reset(StateArgs),
    /// Kill a process without warning (SIGKILL); a worker with its keeper and tasks
    Kill {
        #[command(flatten)]
        process: ProcessArgs,
        /// The worker's agent alone: keeper and tasks go on
        #[arg(long)]
        agent_only: bool,
    },
    /// Kill a coordinator or a worker and delete its disk; `dev restart` then starts it anew, with an empty one
    Lose(ProcessArgs),
    /// Stop what is alive of a process, and start it again on the same ports and disk
    Restart(ProcessArgs),
    /// Stop a process from running (SIGSTOP); a worker with its keeper and tasks
    Pause(ProcessArgs),
    /// Undo a pause (SIGCONT)
    Resume(ProcessArgs),
    /// Give a worker the notice that its machine is taken back, as EC2 does with a spot instance
    ///
    /// The worker gets no further tasks and returns those it hasn't started. What runs goes on, gets SIGTERM 30 s and
    /// a margin before the end, then SIGKILL, and runs again on another worker at no cost to its retries. At the end
    /// of the notice the worker is gone, with its keeper; `dev restart NAME` brings another.
    Spot {
        /// worker-1, ...
        name: String,
        /// How long the machine still lives; a short notice cuts the grace
        #[arg(long, value_name = "TIME", default_value = "120s", value_parser = spot::parse_notice)]
        notice: Duration,
        #[command(flatten)]
        state: StateArgs,
    },
    /// Start or stop a machine of a pool: what coordinators call
    #[command(hide = true)]
    Machine {
        #[command(flatten)]
        state: StateArgs,
        /// start or stop
        verb: machines::Verb,
        /// Of which pool
        pool: String,
        /// The worker's name
        name: String,
    },
    /// Serve a folder as S3
    #[command(hide = true)]
    S3Server(s3_server::ServerArgs),
}

/// The grid of the default state directory.
pub const DEFAULT_GRID: DevGrid = DevGrid { is_stopped: default_is_stopped, s3_access };

/// Whether the default local grid was stopped, and not started again.
fn default_is_stopped() -> bool {
    let record = State::existing(None).and_then(|state| state.started());
    record.is_ok_and(|record| record.stopped && !record.is_alive())
}

/// The S3 access of the context `dev`, if its grid was ever started.
fn s3_access() -> Option<millgrid_aws::Access> {
    let state = State::existing(None).ok()?;
    let record = state.started().ok()?;
    let dev_s3::Credentials { access_key, secret_key } = state.s3_credentials().ok()?;
    Some(millgrid_aws::Access {
        endpoint: Some(record.s3_url()),
        region: Some(settings::REGION.to_owned()),
        credentials: Some((access_key, secret_key)),
        ..millgrid_aws::Access::default()
    })
}

/// Runs the command; the result is the process's exit code. What failed has been reported on stderr.
pub async fn run(args: Args, json: bool) -> u8 {
    let Err(failure) = dispatch(args, json).await else { return 0 };
    failure.report(json);
    failure.exit_code()
}

async fn dispatch(args: Args, json: bool) -> Result<(), Failure> {
    let Some(command) = args.command else { return start::run(args.start).await };
    match command {
        Command::Status(state) => status::print(&State::existing(state.state)?, json),
        Command::Down(state) => stop::down(&State::existing(state.state)?).await,
        Command::Reset(state) => stop::reset(&State::existing(state.state)?).await,
        Command::Env { state, user, role } => {
            let state = State::existing(state.state)?;
            let owner = match user {
                Some(name) => users::find(&state, &name, role).await?,
                None => users::owner(&state),
            };
            status::print_env(&state, &owner)
        }
        Command::Kill { process, agent_only } => {
            control::kill(&State::existing(process.state.state)?, &process.name, agent_only).await
        }
        Command::Lose(process) => control::lose(&State::existing(process.state.state)?, &process.name).await,
        Command::Restart(process) => control::restart(&State::existing(process.state.state)?, &process.name).await,
        Command::Pause(process) => control::pause(&State::existing(process.state.state)?, &process.name).await,
        Command::Resume(process) => control::resume(&State::existing(process.state.state)?, &process.name).await,
        Command::Spot { name, notice, state } => spot::give(&State::existing(state.state)?, &name, notice),
        Command::Machine { state, verb, pool, name } => {
            machines::obey(&State::existing(state.state)?, verb, &pool, &name).await
        }
        Command::S3Server(server) => s3_server::run(server).await,
    }
}
