//! `millgrid aws check`

mod temporary;

use std::path::PathBuf;

use cli_base::{
    connection::{
        config::{self, contexts},
        globals::{Globals, given},
        tunnel::Target,
    },
    failure::Failure,
    terminal::signals::Signals,
};

use super::{change::with_contexts, invocation::Invocation};
use crate::{
    account::{self, Account},
    check::{Extras, PoolSelection, Report, Subject, Suite, ensure_writable, random_hex},
    connection::Connection,
    groups::Groups,
    settings::Size,
    state::{GridRecord, StateDirectory},
    syntax,
    terraform::StateFile,
};

/// The signals after which a run cleans up and writes its report. A closed terminal sends the last.
const STOP_SIGNALS: [i32; 3] = [libc::SIGINT, libc::SIGTERM, libc::SIGHUP];

/// Arguments of check.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid aws check --new                        # create a small grid, check it and delete it, for under $1
  millgrid aws check lab
  millgrid aws check lab --disruptive --report lab.json")]
pub struct Args {
    /// Name of the grid; one that this machine hasn't created is reached through its context [default with --new: a random name]
    #[arg(value_parser = syntax::name, required_unless_present = "new")]
    name: Option<String>,
    /// Create a small grid for the check, and always delete it afterwards
    #[arg(long)]
    new: bool,
    /// The file for the report, which is JSON without secrets and account IDs
    #[arg(long, value_name = "FILE", default_value = "millgrid-check.json")]
    report: PathBuf,
    /// AWS region [default: the grid's, or that of AWS_REGION or your profile]
    #[arg(long, value_parser = syntax::region)]
    region: Option<String>,
    /// Check this pool; repeat it for several [default: the smallest of each kind, up to 16 vCPUs]
    #[arg(long, value_name = "NAME", conflicts_with = "new")]
    pool: Vec<String>,
    #[command(flatten)]
    extras: Extras,
    /// With --new: the Linux programs for the machines, as for `up` [default: those of this version]
    #[arg(long, value_name = "PATH|URL", requires = "new")]
    programs: Vec<PathBuf>,
    /// Don't ask before machines are started
    #[arg(short, long)]
    pub yes: bool,
}

/// A grid's account, and the way to its coordinators.
struct Location {
    account: Account,
    connection: Connection,
    public_endpoint: Option<String>,
}

impl Args {
    /// The name that was given, or a new one at each call.
    pub fn grid_name(&self) -> String {
        let random = || format!("check-{}", random_hex(3));
        self.name.clone().unwrap_or_else(random)
    }
}

/// Checks a grid, and returns the exit code.
pub async fn run(args: &Args, globals: &Globals, invocation: &Invocation) -> Result<u8, Failure> {
    ensure_writable(&args.report)?;
    let report = if args.new {
        Box::pin(temporary::run(args, invocation)).await?
    } else {
        Box::pin(check_existing(args, globals, invocation)).await?
    };
    report.conclude(&args.report, invocation.output)
}

/// It takes no lock, since it changes nothing that Terraform manages.
async fn check_existing(
    args: &Args,
    globals: &Globals,
    invocation: &Invocation,
) -> Result<Report, Failure> {
    let Invocation { state, console, .. } = invocation;
    let name = state.name.as_str();
    let Location {
        account,
        connection,
        public_endpoint,
    } = match state.read()? {
        Some(record) => Box::pin(locate_own(args, state, &record)).await?,
        None => Box::pin(locate_by_context(args, globals, name)).await?,
    };

    let mut report = Report::new(name, &account, *console);
    let subject = Subject {
        public_endpoint,
        ..Subject::new(name, account, connection, *console, invocation.timeout)
    };
    let suite = Suite::new(&subject, &args.extras, &mut report);
    let Some(pools) = suite.connect().await else {
        return Ok(report);
    };

    let selection = PoolSelection::new(name, &pools, &args.pool)?;
    console.explain(&describe_run(&subject, &selection, args));
    console.confirm("Run the checks?").await?;

    let mut signals = Signals::new(&STOP_SIGNALS)?;
    let suite = Suite::new(&subject, &args.extras, &mut report);
    if !completes(suite.run(&selection), &mut signals).await {
        report.interrupt();
    }

    let suite = Suite::new(&subject, &args.extras, &mut report);
    if !completes(suite.clean_up(), &mut signals).await {
        report.interrupt();
    }
    Ok(report)
}

/// Runs `work` until it ends or a signal comes, and returns whether it has ended.
async fn completes(work: impl Future<Output = ()>, signals: &mut Signals) -> bool {
    tokio::select! {
        () = Box::pin(work) => true,
        _ = signals.any() => false,
    }
}

/// Finds a grid that `aws up` has created on this machine.
async fn locate_own(
    args: &Args,
    state: &StateDirectory,
    record: &GridRecord,
) -> Result<Location, Failure> {
    let name = &state.name;
    let region = &record.settings.region;
    if args.region.as_ref().is_some_and(|given| given != region) {
        let message = format!("this machine's `{name}` is in {region}");
        return Err(Failure::usage("region", message).hint("leave `--region` out"));
    }
    if let Some(command) = record.phase.next_command(name) {
        let message = format!("`{name}` is {}", record.phase.describe());
        return Err(Failure::conflict(message).hint(format!("run `{command}` first")));
    }

    let account = Account::of(record).await?;
    let outputs = StateFile::of(&state.terraform()).outputs()?;
    let connection = match Connection::any(state, record, &outputs).await {
        Ok(connection) => connection,
        // The first check reports this, with the coordinators' consoles.
        Err(_) => Connection::new(state, record, &outputs)?,
    };
    Ok(Location {
        account,
        connection,
        public_endpoint: outputs.public_endpoint,
    })
}

/// Finds a grid that was made elsewhere or with plain Terraform: through the chosen context, or else the one of its name.
async fn locate_by_context(
    args: &Args,
    globals: &Globals,
    name: &str,
) -> Result<Location, Failure> {
    let mut globals = globals.clone();
    let is_chosen = given(&globals.context).is_some() || given(&globals.endpoint).is_some();
    let known = with_contexts(contexts::names).unwrap_or_default();
    if !is_chosen && known.iter().any(|context| context == name) {
        globals.context = Some(name.to_owned());
    }

    let config = config::load(&globals)?;
    let unknown = || {
        let message = format!("there is no grid `{name}` on this machine, and no context for it");
        Failure::not_found(message).hint(
            "select it with `--context`, or with `--endpoint`, `--ca`, `--cert` and `--key`; `--new` creates a grid for \
             the check",
        )
    };
    if config.endpoints.is_empty() || config.dev {
        return Err(unknown());
    }
    let files = config.credentials()?.files.ok_or_else(unknown)?;

    let tunnel = config.endpoints[0].parse::<Target>().ok();
    let region = match args.region.clone().or(tunnel.map(|tunnel| tunnel.region)) {
        Some(region) => region,
        None => account::configured_region().await?,
    };
    let account = Account::identify(&region).await?;
    let size = size_of_grid(&account, name).await?;

    let connection = Connection::at(config.endpoints.join(","), size, files);
    let public_endpoint = config
        .endpoints
        .iter()
        .find(|url| url.contains("-public-") && url.contains(".elb."));
    Ok(Location {
        account,
        connection,
        public_endpoint: public_endpoint.cloned(),
    })
}

async fn size_of_grid(account: &Account, name: &str) -> Result<Size, Failure> {
    match Groups::new(account, name).describe([]).await?.len() {
        0 => Err(Failure::not_found(format!(
            "the AWS account {} has no Auto Scaling group {name}-c1 in {}",
            account.id, account.region
        ))
        .hint("check the grid's name in Terraform, `--region` and AWS_PROFILE")),
        1 => Ok(Size::Small),
        _ => Ok(Size::Standard),
    }
}

/// What the checks will cost and do.
fn describe_run(subject: &Subject, selection: &PoolSelection, args: &Args) -> Vec<String> {
    let Subject { name, account, .. } = subject;
    let mut lines = vec![format!(
        "This checks the grid `{name}` in the AWS account {}, {}.",
        account.id, account.region
    )];

    if !selection.chosen.is_empty() {
        lines.push(
            "You pay for one machine of each of these pools, for about a quarter of an hour:"
                .to_owned(),
        );
        for pool in &selection.chosen {
            lines.push(format!("  {}", pool.describe()));
        }
        lines.push(
            "If no other job uses the first pool on EC2, you also pay for two more of its machines, for a few minutes."
                .to_owned(),
        );
    }

    if args.extras.disruptive {
        let effect = match subject.connection.coordinators {
            [_] => "The grid is down for some minutes, and its running tasks start again.",
            _ => "The other two keep the grid working.",
        };
        lines.push(format!(
            "The leading coordinator is TERMINATED and replaced. {effect}"
        ));
    }
    lines
}
