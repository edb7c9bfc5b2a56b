//! `millgrid worker`

use cli_base::{connection::context::Context, failure::Failure, view::worker::Worker};
use proto::v1::{CordonWorkerRequest, DrainWorkerRequest, GetWorkerRequest, UncordonWorkerRequest};

/// The verbs of worker.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid worker ls
  millgrid worker show worker-1 -o json
  millgrid worker cordon worker-1 --reason 'odd disk'     # until it is uncordoned
  millgrid worker uncordon worker-1                       # also ends a quarantine
  millgrid worker drain worker-1 --reason 'kernel update' # until it rejoins")]
pub enum Verb {
    /// List all workers
    Ls,
    /// Show workers
    Show(Names),
    /// Stop assigning tasks to workers until they rejoin; running tasks continue
    Drain {
        #[command(flatten)]
        names: Names,
        /// The reason, shown with the worker
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Stop assigning tasks to workers until they are uncordoned
    Cordon {
        #[command(flatten)]
        names: Names,
        /// The reason, shown with the worker
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// End a cordon or a quarantine
    Uncordon(Names),
}

#[derive(Debug, Clone, clap::Args)]
pub struct Names {
    /// Worker names
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Lists and shows workers, and says which get tasks.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let mut rows = Vec::new();
    match verb {
        Verb::Ls => {
            return context.output.rows(
                &grid
                    .workers()
                    .all()
                    .await?
                    .iter()
                    .map(Worker::from)
                    .collect::<Vec<_>>(),
            );
        }
        Verb::Show(Names { names }) => {
            for name in names {
                rows.push(Worker::from(
                    &grid.workers().get(GetWorkerRequest { name }).await?,
                ));
            }
            context.output.named(&rows)?;
            let mut sandboxes = rows
                .iter()
                .filter(|_| context.output.asked().is_none())
                .filter_map(Worker::sandbox);
            return sandboxes.try_for_each(|said| cli_base::view::output::line(&said));
        }
        Verb::Drain {
            names: Names { names },
            reason,
        } => {
            for name in names {
                let reason = reason.clone().unwrap_or_default();
                let request = DrainWorkerRequest {
                    request_id: String::new(),
                    name: name.clone(),
                    reason,
                };
                rows.push(Worker::from(&grid.workers().drain(request).await?));
                context.done(&format!("worker {name} gets no new tasks"));
            }
        }
        Verb::Cordon {
            names: Names { names },
            reason,
        } => {
            for name in names {
                let reason = reason.clone().unwrap_or_default();
                let request = CordonWorkerRequest {
                    request_id: String::new(),
                    name: name.clone(),
                    reason,
                };
                rows.push(Worker::from(&grid.workers().cordon(request).await?));
                context.done(&format!(
                    "worker {name} gets no new tasks until it is uncordoned"
                ));
            }
        }
        Verb::Uncordon(Names { names }) => {
            for name in names {
                let request = UncordonWorkerRequest {
                    request_id: String::new(),
                    name: name.clone(),
                };
                rows.push(Worker::from(&grid.workers().uncordon(request).await?));
                context.done(&format!("worker {name} gets tasks again"));
            }
        }
    }
    context.output.changed(&rows)
}
