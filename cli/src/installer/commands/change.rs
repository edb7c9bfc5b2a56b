//! The steps that `up` and `upgrade` share: packing a release, planning, the summary, and applying.

use std::{collections::BTreeMap, path::Path};

use serde::Serialize;

use super::Invocation;
use crate::{
    connection::config::{self, contexts},
    failure::Failure,
    installer::{
        account::Account,
        certificates,
        connection::Connection,
        cost, embedded,
        groups::{Group, Groups},
        parameters::Parameters,
        programs::Programs,
        release,
        settings::{Settings, Software},
        state::{self, GridRecord, Phase, StateDirectory},
        terraform::{Facts, Plan, Terraform},
        wait,
    },
    view::counted,
};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What a plan means, for people and for `-o json`.
#[derive(Serialize)]
pub struct Summary {
    name: String,
    account: String,
    region: String,
    create: usize,
    change: usize,
    delete: usize,
    idle_costs: Vec<cost::CostItem>,
    idle_dollars_per_month: u32,
    #[serde(skip)]
    details: Vec<String>,
}

/// Fails if a newer `millgrid` has changed the grid: this one's modules would undo that.
pub fn refuse_older_program(record: &GridRecord) -> Result<(), Failure> {
    let numbers = |version: &str| version.split('.').map_while(|part| part.parse().ok()).collect::<Vec<u32>>();
    if numbers(VERSION) >= numbers(&record.version) {
        return Ok(());
    }
    Err(Failure::conflict(format!("millgrid {} last changed this grid, and this is {VERSION}", record.version))
        .hint("install that version or a newer one"))
}

/// Packs the programs into a release archive.
pub async fn pack(programs: Programs, invocation: &Invocation) -> Result<Software, Failure> {
    let Programs { directory, architecture } = &programs;
    let _step = invocation.console.step(&format!("Packing the {architecture} programs in {}", directory.display()));
    let root = invocation.state.terraform();
    let packed = tokio::task::spawn_blocking(move || release::pack(&programs, &root));
    packed.await.expect("packing doesn't panic").map(Software::Release)
}

/// Plans the grid with these settings. Fails if that would lose data, or if Terraform is in another account.
pub async fn plan(
    terraform: &Terraform,
    state: &StateDirectory,
    settings: &Settings,
    account: &Account,
) -> Result<Plan, Failure> {
    state::write(&state.terraform().join("ca.pem"), &state::read(&certificates::ca_file(state))?)?;
    terraform.init().await?;
    let plan = terraform.plan(&settings.variables(&state.name), &[]).await?;
    let theirs = &plan.facts()?.account;
    if *theirs != account.id {
        return Err(Failure::denied(format!("Terraform uses the AWS account {theirs}, not {}", account.id))
            .hint("set either AWS_PROFILE or AWS_ACCESS_KEY_ID, but not both"));
    }
    match plan.deleted_data() {
        Some(resource) => Err(Failure::conflict(format!("the plan would delete {resource}, and data with it")).hint(
            format!("nothing was changed; check your `*.auto.tfvars` files in `{}`", state.terraform().display()),
        )),
        None => Ok(plan),
    }
}

/// Records the new settings, applies the plan, and writes the context. Returns the connection to the grid.
pub async fn apply(
    terraform: &Terraform,
    plan: &Plan,
    record: &mut GridRecord,
    phase: Phase,
    account: &Account,
    invocation: &Invocation,
) -> Result<Connection, Failure> {
    let Invocation { state, console, .. } = invocation;
    (record.version, record.modules) = (VERSION.to_owned(), embedded::digest());
    state.enter(record, phase)?;
    release::prune(&record.settings.software, &state.terraform());
    Parameters::new(account, state).ensure().await?;
    let step = console.step(&format!("Applying {}", counted(plan.steps() as u64, "change")));
    wait::reporting_launches(&Groups::new(account, &state.name), &step, terraform.apply(plan, &step)).await?;
    let connection = Connection::new(state, record, &terraform.state().outputs()?)?;
    let client::CertificateFiles { ca, cert, key } = certificates::admin_files(state);
    let context = contexts::ContextFields { endpoints: vec![connection.endpoint.clone()], ca, cert, key };
    with_contexts(|file| contexts::write(file, &state.name, &context, false))?;
    Ok(connection)
}

/// Calls `action` with the user's configuration file.
pub fn with_contexts<T>(action: impl FnOnce(&Path) -> Result<T, Failure>) -> Result<T, Failure> {
    let file = config::user_file().ok_or_else(|| {
        Failure::usage("", "HOME is not set, so no context can be stored").hint("set HOME to a directory that you own")
    })?;
    action(&file)
}

impl Summary {
    /// `groups` has the grid's present groups.
    pub fn new(
        name: &str,
        settings: &Settings,
        account: &Account,
        plan: &Plan,
        groups: &BTreeMap<String, Group>,
        old_pools: &[String],
    ) -> Result<Self, Failure> {
        let facts = plan.facts()?;
        let ([create, change, delete], idle_costs) = (plan.counts(), cost::idle(facts));
        let mut details = details(settings, facts);
        for pool in old_pools.iter().filter(|pool| !facts.pools.contains_key(*pool)) {
            let machines = counted(groups.get(pool).map_or(0, |group| group.instances.len() as u64), "machine");
            details.push(format!("Pool `{pool}`: REMOVED, with its {machines} and the tasks on them"));
        }
        Ok(Self {
            name: name.to_owned(),
            account: account.id.clone(),
            region: account.region.clone(),
            create,
            change,
            delete,
            idle_dollars_per_month: cost::total(&idle_costs),
            idle_costs,
            details,
        })
    }

    /// The summary for people.
    pub fn lines(&self) -> Vec<String> {
        let Self { name, account, region, create, change, delete, .. } = self;
        let mut lines = vec![format!("The grid `{name}` in the AWS account {account}, {region}")];
        lines.extend(self.details.iter().map(|detail| format!("  {detail}")));
        lines.push(format!("  Resources: {create} to create, {change} to change, {delete} to delete"));
        lines.push("Monthly cost while idle, at us-east-1 prices (other regions cost up to a third more)".to_owned());
        for cost::CostItem { item, dollars_per_month } in &self.idle_costs {
            let price = dollars_per_month.map_or("extra".to_owned(), |dollars| format!("${dollars}"));
            lines.push(format!("  {price:>6}  {item}"));
        }
        let total = format!("${}", self.idle_dollars_per_month);
        lines.push(format!("  {total:>6}  in total, plus workers, storage and traffic as you use them"));
        lines
    }
}

fn details(settings: &Settings, facts: &Facts) -> Vec<String> {
    let mut details = vec![format!("Machines: {}", settings.software)];
    for (name, pool) in &facts.pools {
        let market = if pool.spot { "Spot" } else { "On-Demand" };
        let types = pool.instance_types.join(", ");
        let (min, max) = (pool.min_size, pool.max_size);
        let network = if pool.multi_node { ", which reach each other for multi-node jobs" } else { "" };
        details.push(format!("Pool `{name}`: {min} to {max} {market} instances of {types}{network}"));
    }
    details.push(match &settings.allow[..] {
        [] => "Access: through a Session Manager tunnel; no public address".to_owned(),
        networks => format!("Access: a public load balancer for {}, with mTLS", networks.join(", ")),
    });
    details.extend(facts.ebs_key.iter().map(|key| format!("Disks: encrypted with {key}, which the grid is granted")));
    details
}
