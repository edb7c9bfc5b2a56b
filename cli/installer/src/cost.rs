//! The monthly cost of an idle grid, as it is planned or as far as it exists.

use cli_base::{failure::Failure, view::counted};
use serde::Serialize;

use super::{
    addons::{Addon, AddonFacts},
    facts::{CoordinatorFacts, Facts},
    prices::Prices,
    state::{GridRecord, Phase, StateDirectory},
    terraform::StateFile,
};

const HOURS_PER_MONTH: f64 = 730.0;
// The list prices of us-east-1 in early 2026 stand in for those that AWS hasn't reported. US dollars per hour:
const INSTANCE_PRICES: [(&str, f64); 2] = [("t3.medium", 0.0416), ("t4g.medium", 0.0336)];
const NAT_GATEWAY: f64 = 0.045;
const LOAD_BALANCER: f64 = 0.0225;
const PUBLIC_ADDRESS: f64 = 0.005;
const ACCELERATOR: f64 = 0.025;
const KINESIS_SHARD: f64 = 0.015;
const DATABASE_PRICES: [(&str, f64); 2] = [("db.t4g.micro", 0.016), ("db.t3.micro", 0.018)];
// US dollars per month:
const DISK_GIB: f64 = 0.08;
const KMS_KEY: f64 = 1.0;
const MONITORING: f64 = 6.0;
const DATABASE_DISK: f64 = 20.0 * 0.115;
/// The part of a coordinator's disks that goes with its instance.
const ROOT_DISK_GIB: u32 = 16;

/// One line of the estimate.
#[derive(Debug, Serialize)]
pub struct CostItem {
    /// What is paid for.
    pub item: String,
    /// Whole US dollars; `None` if the price is unknown.
    pub dollars_per_month: Option<u32>,
    /// The optional service that it belongs to.
    pub addon: Option<Addon>,
}

impl CostItem {
    /// The price for people.
    pub fn price(&self) -> String {
        self.dollars_per_month
            .map_or("extra".to_owned(), |dollars| format!("${dollars}"))
    }
}

/// The resources that AWS bills for while no job runs.
struct Resources<'a> {
    coordinator_type: &'a str,
    coordinators: u32,
    disk_gib: u32,
    nat_gateways: u32,
    load_balancers: u32,
    /// Elastic IP addresses, and those of a public load balancer.
    addresses: u32,
    keys: u32,
    is_monitored: bool,
}

/// Everything that a planned grid pays for while no job runs.
pub fn planned(facts: &Facts, prices: &Prices) -> Vec<CostItem> {
    let resources = Resources {
        coordinator_type: &facts.coordinators.instance_type,
        coordinators: facts.coordinators.count,
        disk_gib: facts.coordinators.count * facts.coordinators.disk_gib,
        nat_gateways: facts.nat_gateways,
        load_balancers: facts.load_balancers,
        addresses: facts.public_addresses + balancer_addresses(facts.load_balancers, facts),
        keys: 1,
        is_monitored: true,
    };
    resources
        .items(prices)
        .chain(addons(&facts.addons))
        .chain(standing_workers(facts))
        .collect()
}

/// The same for the resources in Terraform's state, of which a failed or stopped grid has only some.
pub fn current(state: &StateDirectory, record: &GridRecord) -> Result<Vec<CostItem>, Failure> {
    let file = StateFile::of(&state.terraform());
    let count = file.counts()?;
    let facts = record.facts.clone().or(file.outputs()?.facts);
    let usual = CoordinatorFacts {
        instance_type: INSTANCE_PRICES[0].0.to_owned(),
        count: 3,
        vcpus: 2,
        disk_gib: 66,
    };
    let shape = facts.as_ref().map_or(&usual, |facts| &facts.coordinators);
    let coordinators = count("aws_autoscaling_group.slot");
    // Machines create their volumes, which outlast them.
    let volumes = if matches!(record.phase, Phase::Creating | Phase::Growing) {
        coordinators
    } else {
        shape.count
    };
    let resources = Resources {
        coordinator_type: &shape.instance_type,
        coordinators,
        disk_gib: coordinators * ROOT_DISK_GIB
            + volumes * shape.disk_gib.saturating_sub(ROOT_DISK_GIB),
        nat_gateways: count("aws_nat_gateway"),
        load_balancers: count("aws_lb"),
        addresses: count("aws_eip")
            + facts
                .as_ref()
                .map_or(0, |facts| balancer_addresses(count("aws_lb"), facts)),
        keys: count("aws_kms_key.this"),
        is_monitored: count("aws_cloudwatch_metric_alarm") > 0,
    };
    let workers = facts
        .iter()
        .filter(|_| coordinators > 0)
        .flat_map(standing_workers);
    let existing = facts
        .as_ref()
        .map(|facts| facts.addons.existing(&count))
        .unwrap_or_default();
    Ok(resources
        .items(&record.prices)
        .chain(addons(&existing))
        .chain(workers)
        .collect())
}

impl Resources<'_> {
    fn items(&self, prices: &Prices) -> impl Iterator<Item = CostItem> + use<> {
        let monthly = |hourly: f64| Some(hourly * HOURS_PER_MONTH);
        let several = |count: u32, noun: &str, price| (count, counted(count.into(), noun), price);
        let listed = INSTANCE_PRICES
            .iter()
            .find(|(name, _)| *name == self.coordinator_type)
            .map(|(_, price)| *price);
        let coordinators = format!(
            "{} ({})",
            counted(self.coordinators.into(), "coordinator"),
            self.coordinator_type
        );
        let lines = [
            (
                self.coordinators,
                coordinators,
                prices.coordinator.or(listed).and_then(monthly),
            ),
            (
                self.disk_gib,
                format!("{} GiB of disks", self.disk_gib),
                prices.disk_gib.or(Some(DISK_GIB)),
            ),
            several(
                self.nat_gateways,
                "NAT gateway",
                monthly(prices.nat_gateway.unwrap_or(NAT_GATEWAY)),
            ),
            several(
                self.load_balancers,
                "load balancer",
                monthly(prices.load_balancer.unwrap_or(LOAD_BALANCER)),
            ),
            several(self.addresses, "public IP", monthly(PUBLIC_ADDRESS)),
            several(self.keys, "KMS key", Some(KMS_KEY)),
            (
                self.is_monitored.into(),
                "monitoring and DNS".to_owned(),
                Some(MONITORING),
            ),
        ];
        lines
            .into_iter()
            .filter(|(count, ..)| *count > 0)
            .map(|(count, item, price)| CostItem {
                item,
                dollars_per_month: price.map(|price| (f64::from(count) * price).round() as u32),
                addon: None,
            })
    }
}

/// One line for each optional service, always at the prices of us-east-1.
fn addons(facts: &AddonFacts) -> impl Iterator<Item = CostItem> {
    facts.with.iter().map(move |addon| {
        let (detail, dollars) = match addon {
            Addon::Events => (
                "plus $0.08 per 1,000 jobs",
                Some(
                    f64::from(facts.event_stream) * KINESIS_SHARD * HOURS_PER_MONTH
                        + f64::from(facts.event_topic) * KMS_KEY,
                ),
            ),
            Addon::Traces => ("$5 per million jobs", Some(0.0)),
            Addon::Accounting => ("PostgreSQL on RDS with 20 GiB", database(facts)),
            Addon::Accelerator => (
                "plus $0.01 to $0.11 per GB",
                Some((ACCELERATOR + 2.0 * PUBLIC_ADDRESS) * HOURS_PER_MONTH),
            ),
            Addon::StepFunctions => ("under a cent for a job of an hour", Some(0.0)),
        };
        CostItem {
            item: format!("{addon} ({detail}; us-east-1 prices)"),
            dollars_per_month: dollars.map(|dollars| dollars.round() as u32),
            addon: Some(*addon),
        }
    })
}

fn database(facts: &AddonFacts) -> Option<f64> {
    let database = facts.database.as_ref()?;
    let (_, hourly) = DATABASE_PRICES
        .iter()
        .find(|(class, _)| *class == database.instance_class)?;
    Some((hourly * HOURS_PER_MONTH + DATABASE_DISK) * if database.multi_az { 2.0 } else { 1.0 })
}

/// A second load balancer is public, and has an address in each zone.
fn balancer_addresses(load_balancers: u32, facts: &Facts) -> u32 {
    load_balancers.saturating_sub(1) * facts.zones.len() as u32
}

fn standing_workers(facts: &Facts) -> impl Iterator<Item = CostItem> {
    facts
        .pools
        .iter()
        .filter(|(_, pool)| pool.min_size > 0)
        .map(|(name, pool)| CostItem {
            item: format!(
                "{} that the pool `{name}` always keeps",
                counted(pool.min_size.into(), "machine")
            ),
            dollars_per_month: None,
            addon: None,
        })
}

/// The total for people, such as `about $240 a month`.
pub fn describe(items: &[CostItem]) -> String {
    let is_complete = items.iter().all(|item| item.dollars_per_month.is_some());
    format!(
        "{} ${} a month",
        if is_complete { "about" } else { "more than" },
        total(items)
    )
}

/// The sum of the known prices.
pub fn total(items: &[CostItem]) -> u32 {
    items.iter().filter_map(|item| item.dollars_per_month).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_plan_and_marks_what_it_cannot_price() {
        let mut facts = Facts::example();
        let idle = |facts: &Facts| planned(facts, &Prices::default());
        assert_eq!(total(&idle(&facts)), 91 + 16 + 110 + 16 + 7);
        assert_eq!(total(&idle(&facts.as_small())), 30 + 5 + 4 + 7);
        facts.load_balancers = 2;
        facts.coordinators.instance_type = "m7i.large".to_owned();
        facts.pools.get_mut("cpu").unwrap().min_size = 2;
        let items = idle(&facts);
        assert_eq!(
            describe(&items),
            format!("more than ${} a month", 16 + 99 + 33 + 22 + 7)
        );
        assert_eq!(
            items
                .iter()
                .filter(|item| item.dollars_per_month.is_none())
                .count(),
            2
        );
    }
}
