//! `millgrid aws`

mod change;
mod down;
mod export;
mod status;
mod up;
mod upgrade;

use std::{io, time::Duration};

use rustix::fs::Mode;

use crate::{
    connection::{
        globals::Globals,
        tunnel::{self, Target, Tunnels},
    },
    failure::Failure,
    installer::{
        account::Account,
        console::Console,
        groups::Groups,
        settings,
        state::{Phase, StateDirectory},
        terraform::StateFile,
        wait,
    },
    terminal::signals::Signals,
    view::output::{self, Formatter},
};

/// The verbs of aws.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid aws up lab --region eu-central-1       # create a grid, and use it from now on
  millgrid aws status lab
  millgrid aws upgrade lab                        # roll out the release that you have installed
  millgrid aws down lab")]
pub enum Verb {
    /// Create a grid in your AWS account, finish creating it, or change it
    ///
    /// Checks your account first, shows what it will create and what that costs, and asks. Needs Terraform or OpenTofu on
    /// the PATH and, without --allow, the Session Manager plugin. When you run it again, omitted options keep their values.
    Up(up::Args),
    /// Show a grid's coordinators and machines, and why launches fail
    ///
    /// Exits with 1 unless three coordinators vote or the grid was stopped with `down --keep-data`.
    Status {
        /// Name of the grid
        #[arg(value_parser = settings::name)]
        name: String,
    },
    /// Roll out a release: replace the coordinators one at a time, then the workers
    ///
    /// The grid keeps accepting jobs, and workers finish their tasks before they are replaced.
    Upgrade(upgrade::Args),
    /// Write a grid's Terraform root module and state to a directory, without any private key
    Export(export::Args),
    /// Delete a grid and its data
    Down(down::Args),
    /// Open the tunnel of an `ssm://` endpoint, print its local URL, and keep it open until standard input ends
    #[command(hide = true)]
    Tunnel {
        /// The endpoint
        endpoint: String,
        /// Be the background process that all commands share
        #[arg(long, hide = true)]
        serve: bool,
    },
}

/// The surroundings of a verb.
struct Invocation {
    state: StateDirectory,
    console: Console,
    output: Formatter,
    /// The limit of each wait for machines.
    timeout: Duration,
}

/// Runs a verb. None reads the user's contexts: the grid's name says which grid is meant.
pub async fn run(verb: Verb, globals: &Globals) -> Result<u8, Failure> {
    // Terraform inherits this, so that its state and plans are private too.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let invocation = |name: &str, yes: bool| {
        Ok::<_, Failure>(Invocation {
            state: StateDirectory::of(name)?,
            console: Console { quiet: globals.quiet, yes },
            output: Formatter::new(globals.output),
            timeout: globals.timeout.unwrap_or(wait::DEFAULT_TIMEOUT),
        })
    };
    let done = match verb {
        Verb::Up(args) => {
            let invocation = invocation(&args.name, args.yes)?;
            exclusively(&invocation, Box::pin(up::run(&args, &invocation))).await
        }
        Verb::Upgrade(args) => {
            let invocation = invocation(&args.name, args.yes)?;
            exclusively(&invocation, Box::pin(upgrade::run(&args, &invocation))).await
        }
        Verb::Down(args) => {
            let invocation = invocation(&args.name, args.yes)?;
            exclusively(&invocation, Box::pin(down::run(&args, &invocation))).await
        }
        Verb::Export(args) => {
            let invocation = invocation(&args.name, false)?;
            exclusively(&invocation, async { export::run(&args, &invocation) }).await
        }
        Verb::Status { name } => return Box::pin(status::run(&invocation(&name, false)?)).await,
        Verb::Tunnel { endpoint, serve: true } => Box::pin(tunnel::server::serve(&endpoint.parse()?)).await,
        Verb::Tunnel { endpoint, serve: false } => hold_tunnel(&endpoint.parse()?),
    };
    done.map(|()| 0)
}

/// Runs a verb with the grid's lock, and leaves the grid in order if it fails or is interrupted.
async fn exclusively(invocation: &Invocation, verb: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let Invocation { state, console, .. } = invocation;
    let _lock = state.lock()?;
    let mut signals = Signals::new(&[libc::SIGINT, libc::SIGTERM])?;
    let interrupted = || Failure::Interrupted { hint: "run the same command again to continue".to_owned() };
    // Dropping the verb asks its Terraform to stop.
    let result = tokio::select! {
        result = verb => result,
        _ = signals.any() => Err(interrupted()),
    };
    let settle = async {
        if matches!(result, Err(Failure::Interrupted { .. })) {
            StateFile::of(&state.terraform()).wait_until_unlocked(*console).await;
        }
        if result.is_err()
            && let Err(failure) = start_stopped_coordinators(state).await
        {
            console.warn(&format!("a coordinator may be stopped until you continue the upgrade: {failure}"));
        }
    };
    tokio::select! {
        () = settle => state.discard_if_unused(),
        _ = signals.any() => return Err(interrupted()),
    }
    result
}

/// An upgrade stops a coordinator before it starts the next instance, and must not end in between.
async fn start_stopped_coordinators(state: &StateDirectory) -> Result<(), Failure> {
    match state.read() {
        Ok(Some(record)) if record.phase == Phase::Upgrading => {
            Groups::new(&Account::of(&record).await?, &state.name).start_stopped().await
        }
        _ => Ok(()),
    }
}

/// Serves clients in other languages, which run this verb as a child process.
fn hold_tunnel(target: &Target) -> Result<(), Failure> {
    output::lines(Tunnels::default().resolve(&[target.to_string()])?)?;
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop).map_err(Failure::from)
}
