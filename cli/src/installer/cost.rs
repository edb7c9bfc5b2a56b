//! The cost of an idle grid, at the list prices of us-east-1 in early 2026.

use serde::Serialize;

use super::terraform::Facts;
use crate::view::counted;

const HOURS_PER_MONTH: f64 = 730.0;
// US dollars per hour.
const INSTANCE_PRICES: [(&str, f64); 2] = [("t3.medium", 0.0416), ("t4g.medium", 0.0336)];
const NAT_GATEWAY: f64 = 0.045;
const LOAD_BALANCER: f64 = 0.0225;
const PUBLIC_ADDRESS: f64 = 0.005;
// US dollars per month.
const DISK_GIB: f64 = 0.08;
const MONITORING: f64 = 7.0;

/// One line of the estimate.
#[derive(Debug, Serialize)]
pub struct CostItem {
    /// What is paid for.
    pub item: String,
    /// Whole US dollars; `None` if the price is unknown.
    pub dollars_per_month: Option<u32>,
}

/// Everything that costs money while no job runs.
pub fn idle(facts: &Facts) -> Vec<CostItem> {
    let item = |item: String, dollars: Option<f64>| CostItem {
        item,
        dollars_per_month: dollars.map(|sum| sum.round() as u32),
    };
    let hourly = |count: u32, price: f64| f64::from(count) * price * HOURS_PER_MONTH;
    let coordinators = &facts.coordinators;
    let price = INSTANCE_PRICES.iter().find(|(name, _)| *name == coordinators.instance_type);
    let disk_gib = coordinators.count * coordinators.disk_gib;
    let mut items = vec![
        item(
            format!("{} ({})", counted(coordinators.count.into(), "coordinator"), coordinators.instance_type),
            price.map(|(_, price)| hourly(coordinators.count, *price)),
        ),
        item(format!("{disk_gib} GiB of disks"), Some(f64::from(disk_gib) * DISK_GIB)),
        item(
            format!("a VPC with {}", counted(facts.nat_gateways.into(), "NAT gateway")),
            Some(hourly(facts.nat_gateways, NAT_GATEWAY + PUBLIC_ADDRESS)),
        ),
        item("an internal load balancer".to_owned(), Some(hourly(1, LOAD_BALANCER))),
    ];
    if facts.load_balancers > 1 {
        let addresses = hourly(facts.zones.len() as u32, PUBLIC_ADDRESS);
        items.push(item("a public load balancer".to_owned(), Some(hourly(1, LOAD_BALANCER) + addresses)));
    }
    items.push(item("a bucket, a KMS key, a DNS zone, metrics and alarms".to_owned(), Some(MONITORING)));
    let standing = facts.pools.iter().filter(|(_, pool)| pool.min_size > 0);
    items.extend(standing.map(|(name, pool)| {
        item(format!("{} that the pool `{name}` always keeps", counted(pool.min_size.into(), "machine")), None)
    }));
    items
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
        assert_eq!(total(&idle(&facts)), 91 + 16 + 110 + 16 + 7);
        facts.load_balancers = 2;
        facts.coordinators.instance_type = "m7i.large".to_owned();
        facts.pools.get_mut("cpu").unwrap().min_size = 2;
        let items = idle(&facts);
        assert_eq!(total(&items), 16 + 110 + 16 + 27 + 7);
        assert_eq!(items.iter().filter(|item| item.dollars_per_month.is_none()).count(), 2);
    }
}
