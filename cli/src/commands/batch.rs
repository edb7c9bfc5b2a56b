//! `millgrid batch`: the gateway for programs that use the AWS Batch API.

mod exec;

use std::{ffi::OsString, time::Duration};

use batch_gateway::{Address, DefinitionRef, Gateway};
use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    loopback,
    terminal::signals::Signals,
    view::output,
};
use proto::v1::ShareDefinitionRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::{net::TcpListener, time::timeout};

/// The first version of the rules that has job definitions.
const RULES: u32 = 9;
/// Enough file descriptors for all of the gateway's connections.
const OPEN_FILES: u64 = 8_192;

/// The verbs of batch.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid batch exec -- python flow.py run --with batch    # run an engine against the grid
  millgrid batch serve                                      # for an engine that keeps running
  millgrid batch share nightly-etl                          # let everyone use your job definition")]
pub enum Verb {
    /// Run a command whose AWS Batch calls go to the grid, and exit with its exit code
    Exec {
        /// The program and its arguments
        #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
        command: Vec<OsString>,
    },
    /// Serve the AWS Batch API on 127.0.0.1, and print the variables that select it
    Serve {
        /// The port; 0 for any [default: the port of the last run, or a free one]
        #[arg(long, value_name = "N")]
        port: Option<u16>,
    },
    /// Let all users see and use a job definition, including its variables (operators only)
    Share {
        /// The definition; without a revision, its newest active one
        #[arg(value_name = "NAME[:REVISION]")]
        definition: DefinitionRef,
        /// The definition's owner [default: you]
        #[arg(long, value_name = "NAME")]
        owner: Option<String>,
        /// Make it private again; without a revision, all revisions
        #[arg(long)]
        undo: bool,
    },
}

/// Runs the verb, and returns the exit code.
pub async fn run(verb: Verb, context: &Context) -> Result<u8, Failure> {
    match verb {
        Verb::Exec { command } => return exec::run(&command, context).await,
        Verb::Serve { port } => serve(port, context).await?,
        Verb::Share {
            definition,
            owner,
            undo,
        } => share(definition, owner.unwrap_or_default(), !undo, context).await?,
    }
    Ok(0)
}

/// Serves until a signal or `--timeout` ends it.
async fn serve(port: Option<u16>, context: &Context) -> Result<(), Failure> {
    let (address, listener) = Address::bind_saved(&context.config.context, port)?;
    start_gateway(&address, listener, context).await?;
    let mut signals = Signals::new(&[libc::SIGINT, libc::SIGTERM])?;
    if output::is_json(context.globals.output) {
        output::json_line(&address.variables())?;
    } else {
        output::lines(
            address
                .variables()
                .iter()
                .map(|(name, url)| format!("export {name}={url}")),
        )?;
    }
    context
        .note("anyone on this machine who has this URL can run jobs as you; press Ctrl-C to stop");
    let _ = timeout(
        context.globals.timeout.unwrap_or(Duration::MAX),
        signals.any(),
    )
    .await;
    Ok(())
}

/// Serves in the background. A grid that is missing at the start is an error; later, calls wait for it.
async fn start_gateway(
    address: &Address,
    listener: TcpListener,
    context: &Context,
) -> Result<(), Failure> {
    let grid = connect(context).await?;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.map(|current| current.max(OPEN_FILES).min(maximum.unwrap_or(u64::MAX)));
    // Under a lower limit, further connections wait.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    tokio::spawn(loopback::serve(listener, Gateway::new(grid, address)));
    Ok(())
}

async fn share(
    definition: DefinitionRef,
    owner: String,
    shared: bool,
    context: &Context,
) -> Result<(), Failure> {
    let DefinitionRef { name, revision } = definition;
    let request = ShareDefinitionRequest {
        request_id: String::new(),
        name,
        revision,
        owner,
        shared,
    };
    let stored = connect(context).await?.definitions().share(request).await?;
    let id = if shared || revision > 0 {
        format!("{}:{}", stored.name, stored.revision)
    } else {
        stored.name.clone()
    };
    let state = if shared {
        "shared with all users"
    } else {
        "private"
    };
    let object = json!({ "owner": stored.owner, "name": stored.name, "revision": stored.revision, "shared": shared });
    context.output.one(&object, &id, || {
        vec![format!(
            "job definition {id} of {} is {state}",
            stored.owner
        )]
    })
}

async fn connect(context: &Context) -> Result<client::Grid, Failure> {
    let grid = context.grid()?;
    context::require_rules(&grid, RULES, "`millgrid batch`").await?;
    Ok(grid)
}
