//! `millgrid worker`

use cli_base::{
    connection::{context::Context, worker_names},
    failure::Failure,
    view::{
        output,
        worker::{TOKEN_ADVICE, Worker},
    },
};
use proto::v1::{
    CordonWorkerRequest, DrainWorkerRequest, GetWorkerRequest, UncordonWorkerRequest, WorkerState,
};

/// The verbs of worker.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid worker ls
  millgrid worker show worker-1 -o json
  millgrid worker cordon worker-1 --reason 'odd disk'     # until it is uncordoned
  millgrid worker uncordon worker-1                       # also ends a quarantine
  millgrid worker drain worker-1 --reason 'kernel update' # until it has been off for a minute")]
pub enum Verb {
    /// List all workers; lost ones too, except with `-o id`
    Ls,
    /// Show workers
    Show(Names),
    /// Stop assigning tasks to workers until their sessions end; running tasks continue
    Drain {
        #[command(flatten)]
        names: Names,
        /// The reason, shown with the worker
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Stop assigning tasks to workers until they are uncordoned, even across reboots
    Cordon {
        #[command(flatten)]
        names: Names,
        /// The reason, shown with the worker
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// End a cordon, a quarantine, and pauses for jobs
    Uncordon(Names),
}

#[derive(Debug, Clone, clap::Args)]
pub struct Names {
    /// Worker names, or host names that have one worker each
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Lists and shows workers, and says which get tasks.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;

    let changed = match verb {
        Verb::Ls => return list(&grid, context).await,
        Verb::Show(names) => return show(&names, &grid, context).await,
        Verb::Drain { names, reason } => {
            drain(&names, &reason.unwrap_or_default(), &grid, context).await?
        }
        Verb::Cordon { names, reason } => {
            cordon(&names, &reason.unwrap_or_default(), &grid, context).await?
        }
        Verb::Uncordon(names) => uncordon(&names, &grid, context).await?,
    };
    context.output.changed(&changed)
}

impl Names {
    async fn resolve(&self, grid: &client::Grid) -> Result<Vec<String>, Failure> {
        worker_names::resolve(grid, &self.names).await
    }
}

async fn list(grid: &client::Grid, context: &Context) -> Result<(), Failure> {
    // A bare name doesn't show that its worker is lost, and scripts pass it on to other commands.
    let workers = match context.output.asked() {
        Some(output::Format::Id) => grid.workers().all().await?,
        _ => grid.workers().all_with_lost().await?,
    };

    let rows: Vec<Worker> = workers.iter().map(Worker::from).collect();
    context.output.rows(&rows)
}

async fn show(names: &Names, grid: &client::Grid, context: &Context) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for name in names.resolve(grid).await? {
        let worker = grid.workers().get(GetWorkerRequest { name }).await?;
        rows.push(Worker::from(&worker));
    }

    context.output.named(&rows)?;
    if context.output.asked().is_some() {
        return Ok(());
    }

    let mut sandboxes = rows.iter().filter_map(Worker::sandbox);
    sandboxes.try_for_each(|sandbox| output::line(&sandbox))
}

async fn drain(
    names: &Names,
    reason: &str,
    grid: &client::Grid,
    context: &Context,
) -> Result<Vec<Worker>, Failure> {
    let mut rows = Vec::new();
    for name in names.resolve(grid).await? {
        let request = DrainWorkerRequest {
            request_id: String::new(),
            name: name.clone(),
            reason: reason.to_owned(),
        };

        rows.push(Worker::from(&grid.workers().drain(request).await?));
        context.done(&format!("worker {name} gets no new tasks"));
        warn_of_token(name, grid, context).await;
    }
    Ok(rows)
}

async fn cordon(
    names: &Names,
    reason: &str,
    grid: &client::Grid,
    context: &Context,
) -> Result<Vec<Worker>, Failure> {
    let mut rows = Vec::new();
    for name in names.resolve(grid).await? {
        let request = CordonWorkerRequest {
            request_id: String::new(),
            name: name.clone(),
            reason: reason.to_owned(),
        };

        rows.push(Worker::from(&grid.workers().cordon(request).await?));
        context.done(&format!(
            "worker {name} gets no new tasks until it is uncordoned"
        ));
        warn_of_token(name, grid, context).await;
    }
    Ok(rows)
}

/// Warns before a worker is turned off if it may be unable to rejoin.
async fn warn_of_token(name: String, grid: &client::Grid, context: &Context) {
    if let Ok(worker) = grid.workers().get(GetWorkerRequest { name }).await
        && let Some(remark) = Worker::from(&worker).token_remark()
    {
        context.note(&format!(
            "warning: worker {}: {remark}; {TOKEN_ADVICE}",
            worker.name
        ));
    }
}

async fn uncordon(
    names: &Names,
    grid: &client::Grid,
    context: &Context,
) -> Result<Vec<Worker>, Failure> {
    let mut rows = Vec::new();
    for name in names.resolve(grid).await? {
        let request = UncordonWorkerRequest {
            request_id: String::new(),
            name: name.clone(),
        };

        let worker = grid.workers().uncordon(request).await?;
        rows.push(Worker::from(&worker));
        context.done(&match worker.state() {
            WorkerState::Lost => format!("worker {name} gets tasks again when it is back"),
            _ => format!("worker {name} gets tasks again"),
        });
    }
    Ok(rows)
}
