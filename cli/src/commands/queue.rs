//! `millgrid queue`

mod settings;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{duration::proto_duration, numbers},
    view::{
        output,
        queue::{Deleted, FairShare, Queue},
    },
};
use proto::v1::{
    CreateQueueRequest, DeleteQueueRequest, GetFairShareRequest, GetQueueRequest, QueueSettings,
    QuotaSettings, SetFairShareRequest, SetQueueRequest, SetQuotaRequest,
};

use self::settings::{Quota, Settings};

/// The verbs of queue.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid queue ls
  millgrid queue create gpu --weight 3 --max-running 100 --guarantee-cpus 16
  millgrid queue set gpu --max-running none
  millgrid queue set night --preemptible --min-run 5m
  millgrid queue set urgent --tier 1          # may evict tasks of `night`
  millgrid queue quota gpu --max-cpus 64      # for every owner; for one: `queue quota gpu ann --max-cpus 128`
  millgrid queue pause gpu   millgrid queue resume gpu   millgrid queue drain gpu
  millgrid queue fair-share --half-life 10m")]
pub enum Verb {
    /// List all queues
    Ls,
    /// Show queues
    Show(Names),
    /// Create a queue
    Create(Change),
    /// Change a queue; this applies at once to the jobs in it
    Set(Change),
    /// Set per-owner limits in a queue
    Quota {
        /// The queue's name
        #[arg(value_name = "QUEUE")]
        queue: String,
        /// A name as `whoami` shows it; omit it to set the default quota for all owners
        #[arg(value_name = "OWNER")]
        owner: Option<String>,
        #[command(flatten)]
        quota: Quota,
        /// Delete the quota
        #[arg(long)]
        delete: bool,
    },
    /// Stop starting tasks from queues, but keep accepting jobs
    Pause(Names),
    /// Undo a pause or a drain
    Resume(Names),
    /// Reject new jobs, but keep running the queued ones
    Drain(Names),
    /// Delete queues that have no jobs left
    Delete(Names),
    /// Show or set how long past usage counts against a queue's fair share
    FairShare {
        /// Half-life of past usage; `none` counts only current usage
        #[arg(long, value_parser = numbers::time_limit, value_name = "TIME", allow_hyphen_values = true)]
        half_life: Option<std::time::Duration>,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub struct Names {
    /// Queue names
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

#[derive(Debug, Clone, clap::Args)]
pub struct Change {
    /// The queue's name: letters, digits, `_`, `-` and `.`
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    settings: Settings,
}

/// Lists, shows and changes queues.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    match verb {
        Verb::Ls => {
            let rows: Vec<Queue> = grid.queues().all().await?.iter().map(Queue::from).collect();
            context.output.rows(&rows)?;
        }
        Verb::Show(Names { names }) => {
            let mut rows = Vec::new();
            for name in names {
                rows.push(Queue::from(
                    &grid.queues().get(GetQueueRequest { name }).await?,
                ));
            }
            context.output.named(&rows)?;
            for queue in rows.iter().filter(|_| context.output.asked().is_none()) {
                for line in queue.preemption_lines() {
                    output::line(&line)?;
                }
                let owners = queue.owners();
                if !owners.is_empty() {
                    context.output.rows(&owners)?;
                }
            }
        }
        Verb::Quota {
            queue,
            owner,
            quota,
            delete,
        } => {
            let settings = quota.message();
            let owner = owner.unwrap_or_default();
            if delete != (settings == QuotaSettings::default()) {
                return Err(Failure::usage("", "pass at least one limit, or `--delete`")
                    .hint("e.g. `--max-cpus 64`; `millgrid queue show` lists the current quotas"));
            }
            let of = if owner.is_empty() {
                "each owner".to_owned()
            } else {
                owner.clone()
            };
            let verb = if delete { "deleted" } else { "set" };
            let note = format!("the quota of {of} in queue {queue} was {verb}");
            let settings = Some(settings).filter(|_| !delete);
            let request = SetQuotaRequest {
                request_id: String::new(),
                queue,
                owner,
                settings,
                removed: delete,
            };
            context
                .output
                .changed(&[Queue::from(&grid.queues().set_quota(request).await?)])?;
            context.done(&note);
        }
        Verb::Create(Change { name, settings }) => {
            let settings = Some(settings.message());
            let request = CreateQueueRequest {
                request_id: String::new(),
                name: name.clone(),
                settings,
            };
            context
                .output
                .changed(&[Queue::from(&grid.queues().create(request).await?)])?;
            context.done(&format!("queue {name} was created"));
        }
        Verb::Set(Change { name, settings }) => {
            let settings = settings.message();
            if settings == QueueSettings::default() {
                return Err(
                    Failure::usage("", format!("no change was given for queue `{name}`"))
                        .hint("pass an option, e.g. `--weight 3`; see `millgrid queue set --help`"),
                );
            }
            set_all(vec![name], settings, "was changed", &grid, context).await?;
        }
        Verb::Pause(Names { names }) => {
            let paused = QueueSettings {
                paused: Some(true),
                ..QueueSettings::default()
            };
            set_all(
                names,
                paused,
                "is paused: none of its tasks will start",
                &grid,
                context,
            )
            .await?;
        }
        Verb::Resume(Names { names }) => {
            let open = QueueSettings {
                paused: Some(false),
                draining: Some(false),
                ..QueueSettings::default()
            };
            set_all(names, open, "is open", &grid, context).await?;
        }
        Verb::Drain(Names { names }) => {
            let draining = QueueSettings {
                draining: Some(true),
                ..QueueSettings::default()
            };
            set_all(
                names,
                draining,
                "is draining: it accepts no new jobs",
                &grid,
                context,
            )
            .await?;
        }
        Verb::Delete(Names { names }) => {
            for name in &names {
                let request = DeleteQueueRequest {
                    request_id: String::new(),
                    name: name.clone(),
                };
                grid.queues().delete(request).await?;
                context.done(&format!("queue {name} was deleted"));
            }
            let rows: Vec<Deleted> = names.into_iter().map(|name| Deleted { name }).collect();
            context.output.changed(&rows)?;
        }
        Verb::FairShare { half_life } => {
            let answer = match half_life.map(proto_duration) {
                None => grid.queues().fair_share(GetFairShareRequest {}).await?,
                half_life => {
                    grid.queues()
                        .set_fair_share(SetFairShareRequest {
                            request_id: String::new(),
                            half_life,
                        })
                        .await?
                }
            };
            let view = FairShare::from(&answer);
            context
                .output
                .one(&view, &view.half_life.to_string(), || view.screen())?;
        }
    }
    Ok(())
}

async fn set_all(
    names: Vec<String>,
    settings: QueueSettings,
    note: &str,
    grid: &client::Grid,
    context: &Context,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for name in &names {
        let request = SetQueueRequest {
            request_id: String::new(),
            name: name.clone(),
            settings: Some(settings),
        };
        rows.push(Queue::from(&grid.queues().set(request).await?));
    }
    names
        .iter()
        .for_each(|name| context.done(&format!("queue {name} {note}")));
    context.output.changed(&rows)
}
