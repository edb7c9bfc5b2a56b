//! `millgrid budget`

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::money,
    view::budget::{self, Budget},
};
use proto::v1::{
    BudgetPeriod, DeleteBudgetRequest, ListBudgetsRequest, ListOwnersRequest, SetBudgetRequest,
};
use submission::costs;

/// The prefixes of the names that logins give. Only a certificate that was issued by hand has a name without one.
const LOGIN_PREFIXES: [&str; 3] = ["token:", "oidc:", "aws:"];

/// The verbs of budget.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid budget set lab --limit 500         # the whole grid, per month
  millgrid budget set gpus --limit 100 --per week --queue gpu
  millgrid budget set ann --limit 20 --per day --owner token:ann
  millgrid budget ls
  millgrid budget rm gpus")]
pub enum Verb {
    /// List budgets, with their spending, their next reset and their allowance for jobs that tasks submit
    Ls,
    /// Create or change a budget; once it is spent, no new task starts
    Set(Set),
    /// Delete a budget
    Rm {
        /// The budget's name
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Arguments of set.
#[derive(Debug, Clone, clap::Args)]
pub struct Set {
    /// The budget's name: letters, digits, `_`, `-` and `.`
    #[arg(value_name = "NAME")]
    name: String,
    /// The most to spend in one period, in the currency of the pools' prices; jobs that running tasks submit may cost a tenth more; with 0, no task starts
    #[arg(long, value_name = "AMOUNT", value_parser = money::nanos, allow_hyphen_values = true, required_unless_present = "per")]
    limit: Option<u64>,
    /// The calendar period, in UTC; a week starts on Monday [default: month]
    #[arg(long, value_name = "day|week|month", value_parser = money::period)]
    per: Option<BudgetPeriod>,
    /// Limit only this owner's jobs; a name as `whoami` shows it
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new(), conflicts_with = "queue")]
    owner: Option<String>,
    /// Limit only the jobs in this queue
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    queue: Option<String>,
}

/// Lists, sets and deletes budgets.
pub async fn run(verb: Verb, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    context::require_rules(&grid, 9, "`millgrid budget`").await?;
    match verb {
        Verb::Ls => {
            let budgets = grid.budgets().list(ListBudgetsRequest {}).await?.budgets;
            context
                .output
                .rows(&budgets.iter().map(Budget::from).collect::<Vec<_>>())?;
        }
        Verb::Set(args) => set(args, &grid, context).await?,
        Verb::Rm { name } => {
            grid.budgets()
                .delete(DeleteBudgetRequest {
                    request_id: String::new(),
                    name: name.clone(),
                })
                .await?;
            context.done(&format!("budget {name} was deleted"));
        }
    }
    Ok(())
}

async fn set(args: Set, grid: &client::Grid, context: &Context) -> Result<(), Failure> {
    let request = SetBudgetRequest {
        request_id: String::new(),
        name: args.name,
        owner: args.owner.clone().unwrap_or_default(),
        queue: args.queue.unwrap_or_default(),
        period: args.per.unwrap_or_default().into(),
        limit_nanos: args.limit,
    };
    let set = grid.budgets().set(request).await?;
    context.done(&budget::describe(&set));
    if set.limit_nanos > 0 {
        costs::warn_without_prices("the budget", grid, context).await;
    }
    if let Some(owner) = &args.owner {
        warn_of_unknown_owner(owner, grid, context).await;
    }
    context.output.changed(&[Budget::from(&set)])
}

/// Warns of a name that no login can give, unless it has jobs.
async fn warn_of_unknown_owner(owner: &str, grid: &client::Grid, context: &Context) {
    if LOGIN_PREFIXES
        .iter()
        .any(|prefix| owner.starts_with(prefix))
    {
        return;
    }
    // The budget is set, whether or not these calls succeed.
    let Ok(listed) = grid.queues().owners(ListOwnersRequest {}).await else {
        return;
    };
    let Ok(caller) = grid.identities().caller(Default::default()).await else {
        return;
    };
    let known: Vec<String> = listed
        .owners
        .into_iter()
        .map(|owner| owner.name)
        .chain([caller.name])
        .collect();
    if known.iter().any(|name| name == owner) {
        return;
    }
    let advice = match known.iter().find(|name| name.rsplit([':', '/']).next() == Some(owner)) {
        Some(name) => format!("did you mean `{name}`?"),
        None => "use the name that `millgrid whoami` shows, such as `token:NAME` or `oidc:ALIAS/SUBJECT`".to_owned(),
    };
    context.note(&format!(
        "warning: `{owner}` owns no job, so the budget may apply to nobody; {advice}"
    ));
}
