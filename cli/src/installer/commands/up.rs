//! `millgrid aws up`

use std::{collections::BTreeMap, path::PathBuf};

use serde::Serialize;

use super::{
    Invocation,
    change::{self, Summary, VERSION, with_contexts},
};
use crate::{
    connection::{config::contexts, tunnel::Plugin},
    failure::Failure,
    installer::{
        account::{self, Account},
        certificates, embedded,
        groups::{Group, Groups},
        parameters::Parameters,
        programs::Programs,
        quotas::{self, QuotaDemand},
        rollout::Rollout,
        settings::{self, Allow, Architecture, MAX_NETWORKS, Pool, Settings, Software},
        state::{GridRecord, Phase},
        terraform::{Facts, Terraform},
        wait,
    },
    view::counted,
};

/// A network with a shorter prefix than this is as good as the whole internet.
const SHORTEST_USUAL_PREFIX: u8 = 8;

/// Arguments of up.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid aws up lab --region eu-central-1
  millgrid aws up lab --plan                      # only check the account and show the cost
  millgrid aws up lab --allow 203.0.113.0/24      # connect directly from your office
  millgrid aws up lab --pool cpu=m7i.xlarge,m6i.xlarge:0..50:spot --pool gpu=g5.xlarge:0..2")]
pub struct Args {
    /// Name of the grid and of its context: 2 to 16 lower-case letters, digits and `-`
    #[arg(value_parser = settings::name)]
    pub name: String,
    /// AWS region [default: that of AWS_REGION or your profile]
    #[arg(long, value_parser = settings::region)]
    region: Option<String>,
    /// Let this IPv4 network connect through a public load balancer; repeat it for up to 50; `none` removes the balancer
    #[arg(long, value_name = "CIDR", value_parser = settings::allow)]
    allow: Vec<Allow>,
    /// A pool of workers, with the options `spot`, `gangs` (for multi-node jobs), `placement_group`, `efa` and `zone=ZONE`;
    /// repeat it to list all pools [default: up to 10 Spot instances with 4 vCPUs]
    #[arg(long, value_name = "NAME=TYPE:MIN..MAX[:OPTION]", value_parser = settings::pool)]
    pool: Vec<(String, Pool)>,
    /// Directory of the Linux programs for the machines [default: the directory of this program]
    #[arg(long, value_name = "DIR", conflicts_with = "image")]
    programs: Option<PathBuf>,
    /// Boot from this image, built with Packer, instead of installing the programs on Amazon Linux
    #[arg(long, value_name = "AMI", value_parser = settings::image)]
    image: Option<String>,
    /// Run the checks and show the plan, but change nothing
    #[arg(long)]
    plan: bool,
    /// Answer all questions with yes
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Serialize)]
struct UpReport<'a> {
    name: &'a str,
    endpoint: &'a str,
    bucket: Option<&'a str>,
    state_directory: String,
}

/// Creates or changes a grid.
pub async fn run(args: &Args, invocation: &Invocation) -> Result<(), Failure> {
    let Invocation { state, console, output, timeout } = invocation;
    let old = state.read()?;
    let was_live = old.as_ref().is_some_and(|old| old.phase.is_live());

    // First the checks that need no AWS call.
    match &old {
        Some(old) => check_existing(args, old)?,
        None => check_context_is_free(&args.name)?,
    }
    let (allow, pools) = (networks(args, old.as_ref(), invocation).await?, pools(args)?);
    let region = match (&old, &args.region) {
        (Some(old), _) => old.settings.region.clone(),
        (None, Some(region)) => region.clone(),
        (None, None) => account::configured_region().await?,
    };
    let terraform = Terraform::find(state.terraform(), *console).await?;
    if allow.is_empty() {
        Plugin::find().await.map_err(|failure| {
            let hint = format!("{}; or pass `--allow YOUR_IP` to connect without a tunnel", failure.hint_text());
            failure.hint(hint)
        })?;
    }
    let programs = needs_programs(args, old.as_ref()).then(|| Programs::find(args.programs.as_deref())).transpose()?;

    let account = match &old {
        Some(old) => Account::of(old).await?,
        None => Account::identify(&region).await?,
    };
    console.say(&format!("Using the AWS account {} in {region} as {}", account.id, account.caller));
    let groups = Groups::new(&account, &args.name);
    if old.is_none() {
        check_name_is_free(&account, &groups, invocation).await?;
        certificates::create_ca(state)?;
    }
    if !args.plan {
        terraform.recover().await?;
    } else if terraform.needs_recovery() {
        return Err(Failure::conflict("an interrupted change has to be finished before there can be a plan")
            .hint("run the command without `--plan`; it asks before it makes new changes"));
    }

    let old_settings = old.as_ref().map(|old| &old.settings);
    let (architecture, software) = match (programs, &args.image, old_settings) {
        (Some(programs), ..) => (programs.architecture, change::pack(programs, invocation).await?),
        (None, Some(id), _) => (image_architecture(&terraform, &region, id).await?, Software::Image(id.clone())),
        (None, None, old) => old.map(|old| (old.architecture, old.software.clone())).expect("a new grid has programs"),
    };
    if was_live && old_settings.is_some_and(|old| old.software != software) {
        return Err(Failure::conflict(format!("the grid doesn't run {software}"))
            .hint(format!("pass `--programs` or `--image` to `millgrid aws upgrade {}` instead", args.name)));
    }
    let kept_pools = old_settings.filter(|old| old.architecture == architecture).map(|old| old.pools.clone());
    let pools = pools.or(kept_pools).unwrap_or_else(|| settings::default_pools(architecture));
    let settings = Settings { region, allow, pools, architecture, software };

    let plan = change::plan(&terraform, state, &settings, &account).await?;
    let old_pools: Vec<String> = terraform.state().outputs()?.pool_groups.into_keys().collect();
    let present = groups.describe(&old_pools).await?;
    // A running grid must stay changeable even when others have used up the quota.
    let is_strict = !was_live || old_settings.is_some_and(|old| old.pools != settings.pools);
    check_quotas(&terraform, &account, plan.facts()?, &present, is_strict, invocation).await?;
    let summary = Summary::new(&args.name, &settings, &account, &plan, &present, &old_pools)?;
    if args.plan {
        return output.one(&summary, &args.name, || summary.lines());
    }
    if plan.steps() > 0 {
        console.explain(&summary.lines());
        console.confirm(if old.is_none() { "Create this grid?" } else { "Apply these changes?" }).await?;
    }

    let (during, after) = match old.as_ref().map(|old| old.phase) {
        Some(Phase::Upgrading) => (Phase::Upgrading, Phase::Upgrading),
        _ => (if was_live { Phase::Changing } else { Phase::Creating }, Phase::Running),
    };
    let mut record = match old {
        Some(old) => GridRecord { settings, ..old },
        None => new_record(settings, &account),
    };
    let connection = change::apply(&terraform, &plan, &mut record, during, &account, invocation).await?;
    let outputs = terraform.state().outputs()?;
    let rollout = Rollout::new(&connection, &groups, &outputs, *timeout).await?;
    if !was_live {
        rollout.restart_coordinators().await?;
    } else if rollout.count() > 0 {
        let machines = counted(rollout.count(), "machine");
        console.warn(&format!("to replace {machines} with older settings, run `millgrid aws upgrade {}`", args.name));
    }
    let step = console.step("Waiting for the coordinators");
    wait::reporting_launches(&groups, &step, wait::until_ready(&connection, &groups, &outputs, &step, *timeout))
        .await?;
    drop(step);
    with_contexts(|file| contexts::set_current(file, &args.name))?;
    state.enter(&mut record, after)?;

    let ready = UpReport {
        name: &args.name,
        endpoint: &connection.endpoint,
        bucket: outputs.bucket.as_deref(),
        state_directory: state.path.display().to_string(),
    };
    output.one(&ready, &args.name, || ready.lines())
}

impl UpReport<'_> {
    fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("The grid `{}` is ready, and is your current context.", self.name)];
        lines.extend(self.bucket.map(|bucket| format!("Jobs can read and write s3://{bucket}/jobs/.")));
        lines.push(format!("Back up {}: it holds the CA's key and Terraform's state.", self.state_directory));
        let overrides = ["MILLGRID_ENDPOINT", "MILLGRID_CONTEXT", "MILLGRID_CA", "MILLGRID_CERT", "MILLGRID_KEY"];
        let set: Vec<&str> = overrides.into_iter().filter(|name| std::env::var_os(name).is_some()).collect();
        if !set.is_empty() {
            lines.push(format!("Your environment overrides the context; first run: unset {}", set.join(" ")));
        }
        lines.push("Next: millgrid run -- echo hello".to_owned());
        lines
    }
}

fn check_existing(args: &Args, old: &GridRecord) -> Result<(), Failure> {
    let name = &args.name;
    change::refuse_older_program(old)?;
    if args.region.as_ref().is_some_and(|region| *region != old.settings.region) {
        return Err(Failure::usage("region", format!("`{name}` is in {}, and can't move", old.settings.region))
            .hint("choose another name for a grid in another region"));
    }
    if matches!(old.phase, Phase::Deleting | Phase::DeletingData) {
        return Err(Failure::conflict(format!("`{name}` is partly deleted"))
            .hint(format!("finish that with `millgrid aws down {name}` first")));
    }
    if old.phase.is_live() && old.modules != embedded::digest() {
        return Err(Failure::conflict(format!("`{name}` was set up by another release of millgrid ({})", old.version))
            .hint(format!("run `millgrid aws upgrade {name}` first")));
    }
    Ok(())
}

fn check_context_is_free(name: &str) -> Result<(), Failure> {
    if with_contexts(contexts::names)?.iter().any(|known| known == name) {
        return Err(Failure::conflict(format!("you already have a context `{name}`")).hint(format!(
            "choose another name for the grid, or remove the context with `millgrid context rm {name}`"
        )));
    }
    Ok(())
}

/// A second `up` with a new CA and an empty state would break a grid that was made elsewhere.
async fn check_name_is_free(account: &Account, groups: &Groups, invocation: &Invocation) -> Result<(), Failure> {
    let state = &invocation.state;
    let parameter = Parameters::new(account, state).existing().await?.pop_first();
    let group = groups.describe([]).await?.pop_first().map(|(name, _)| format!("{}-{name}", state.name));
    let Some(found) = group.or(parameter) else { return Ok(()) };
    let message = format!("a grid `{}` already exists in this account and region: `{found}` belongs to it", state.name);
    Err(Failure::conflict(message).hint(format!(
        "choose another name; to manage that grid from here, copy its state directory to `{}`",
        state.path.display()
    )))
}

/// The networks that may connect, after a question if they are most of the internet.
async fn networks(args: &Args, old: Option<&GridRecord>, invocation: &Invocation) -> Result<Vec<String>, Failure> {
    let known = old.map(|old| old.settings.allow.clone()).unwrap_or_default();
    match args.allow[..] {
        [] => return Ok(known),
        [Allow::None] => return Ok(Vec::new()),
        _ => {}
    }
    let mut networks = Vec::new();
    for allow in &args.allow {
        let Allow::Network(network) = allow else {
            return Err(Failure::usage("allow", "`none` can't be combined with networks"));
        };
        networks.push(*network);
    }
    networks.sort_unstable();
    networks.dedup();
    if networks.len() > MAX_NETWORKS {
        return Err(Failure::usage("allow", format!("at most {MAX_NETWORKS} networks can be allowed")));
    }
    let console = invocation.console;
    for network in networks.iter().filter(|network| !known.contains(&network.to_string())) {
        if network.prefix_len() < SHORTEST_USUAL_PREFIX {
            let warning = format!("warning: {network} lets strangers on the internet reach the grid's client port");
            console.explain(&[
                warning,
                "They need a certificate to use the grid, but they can send it traffic.".to_owned(),
            ]);
            if !args.plan {
                console.confirm(&format!("Allow {network}?")).await?;
            }
        } else if network.addr().is_private() || network.addr().is_loopback() {
            console.warn(&format!("{network} is a private network, but the load balancer sees your public address"));
        }
    }
    Ok(networks.iter().map(ToString::to_string).collect())
}

/// The pools on the command line, if there are any.
fn pools(args: &Args) -> Result<Option<BTreeMap<String, Pool>>, Failure> {
    let mut pools = BTreeMap::new();
    for (name, pool) in &args.pool {
        if pools.insert(name.clone(), pool.clone()).is_some() {
            return Err(Failure::usage("pool", format!("`{name}` is given twice"))
                .hint("list several instance types with commas, as in `cpu=m7i.xlarge,m6i.xlarge:0..10`"));
        }
    }
    Ok((!pools.is_empty()).then_some(pools))
}

/// A stored release is kept unless it was packed with other scripts than this program's.
fn needs_programs(args: &Args, old: Option<&GridRecord>) -> bool {
    let is_stale =
        |old: &GridRecord| matches!(old.settings.software, Software::Release(_)) && old.modules != embedded::digest();
    args.programs.is_some() || (args.image.is_none() && old.is_none_or(is_stale))
}

async fn image_architecture(terraform: &Terraform, region: &str, id: &str) -> Result<Architecture, Failure> {
    terraform.init().await?;
    Ok(if terraform.image_architecture(region, id).await? == "arm64" {
        Architecture::Arm64
    } else {
        Architecture::Amd64
    })
}

async fn check_quotas(
    terraform: &Terraform,
    account: &Account,
    facts: &Facts,
    groups: &BTreeMap<String, Group>,
    is_strict: bool,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let console = invocation.console;
    console.say("Checking quotas");
    quotas::check(account, &QuotaDemand::vcpus(facts, groups), is_strict, console).await?;
    if terraform.state().addresses()?.iter().any(|address| address.contains(".module.network")) {
        return Ok(());
    }
    let [vpcs, addresses] = terraform.count_networks(&account.region).await?;
    if vpcs.is_none() || addresses.is_none() {
        console.warn("can't list the region's VPCs or Elastic IP addresses, so their quotas may be used up");
    }
    let needs =
        [QuotaDemand::vpc(vpcs.unwrap_or(0)), QuotaDemand::addresses(facts.nat_gateways, addresses.unwrap_or(0))];
    quotas::check(account, &needs, is_strict, console).await
}

fn new_record(settings: Settings, account: &Account) -> GridRecord {
    GridRecord {
        account: account.id.clone(),
        profile: account::profile(),
        admin: certificates::admin_name(),
        version: VERSION.to_owned(),
        modules: embedded::digest(),
        phase: Phase::Creating,
        settings,
    }
}
