//! A pool.

use std::collections::BTreeMap;

use proto::{limits, v1};
use serde::Serialize;

use super::{
    Column, Row,
    times::{Moment, age, moment, seconds},
    worker::{cpus, memory},
};

/// The mode in which AWS starts the machines.
const METRICS: &str = "metrics";

/// A pool as JSON has it.
#[derive(Debug, Serialize)]
pub struct Pool {
    name: String,
    min: u32,
    max: u32,
    needed: u32,
    desired: u32,
    present: u32,
    starting: u32,
    draining: u32,
    groups: Vec<Group>,
    idle_seconds: f64,
    boot_seconds: f64,
    decisions: Vec<Decision>,
    backlog_seconds: f64,
    labels: BTreeMap<String, String>,
    mode: &'static str,
    auto_idle: bool,
    declared: bool,
}

/// Machines of one kind.
#[derive(Debug, Serialize)]
struct Group {
    name: String,
    types: Vec<String>,
    cpu_milli: u64,
    memory_mib: u64,
    gpus: u32,
    scratch_gib: u64,
    price: Option<f64>,
    spot: bool,
}

#[derive(Debug, Serialize)]
struct Decision {
    time: Moment,
    from: u32,
    to: u32,
    reason: String,
}

impl From<&v1::Pool> for Pool {
    fn from(pool: &v1::Pool) -> Self {
        let group = |group: &v1::MachineGroup| {
            let v1::Capacity { cpu_milli, memory_mib, gpus, scratch_gib } = group.machine.unwrap_or_default();
            // A declaration that leaves a size open has the largest possible one, until a worker joins.
            let known = |size: u64, largest: u64| if size == largest { 0 } else { size };
            let price = pool.prices.iter().find(|price| price.instance_type == group.instance_type);
            Group {
                name: if group.name.is_empty() { pool.name.clone() } else { group.name.clone() },
                types: Some(group.instance_type.clone()).filter(|name| !name.is_empty()).into_iter().collect(),
                cpu_milli,
                memory_mib: known(memory_mib, limits::MEMORY_MIB),
                gpus,
                scratch_gib: known(scratch_gib, limits::SCRATCH_GIB),
                price: price.map(|price| price.micros_an_hour as f64 / 1e6),
                spot: group.labels.get("lifecycle").is_some_and(|lifecycle| lifecycle == "spot"),
            }
        };
        let decision = |one: &v1::PoolDecision| Decision {
            time: moment(one.time),
            from: one.from,
            to: one.to,
            reason: one.reason.clone(),
        };
        Self {
            name: pool.name.clone(),
            min: pool.min,
            max: pool.max,
            needed: pool.needed,
            desired: pool.desired,
            present: pool.present,
            starting: pool.starting,
            draining: pool.draining,
            groups: pool.groups.iter().map(group).collect(),
            idle_seconds: seconds(pool.idle.as_ref()).unwrap_or_default(),
            boot_seconds: seconds(pool.boot.as_ref()).unwrap_or_default(),
            decisions: pool.decisions.iter().map(decision).collect(),
            backlog_seconds: seconds(pool.backlog.as_ref()).unwrap_or_default(),
            labels: pool.labels.clone(),
            mode: if pool.metrics { METRICS } else { "direct" },
            auto_idle: pool.auto_idle,
            declared: pool.declared,
        }
    }
}

impl Pool {
    fn machine(&self) -> String {
        let each = |group: &Group| match group.cpu_milli {
            0 => "not known yet".to_owned(),
            cpu_milli => {
                let gpus = if group.gpus > 0 { format!(", {} gpus", group.gpus) } else { String::new() };
                format!("{} cpus, {}{gpus}", cpus(cpu_milli), memory(group.memory_mib))
            }
        };
        self.groups.iter().map(each).collect::<Vec<_>>().join("; ")
    }

    /// The human-readable form.
    pub fn screen(&self) -> Vec<String> {
        let Self { name, min, max, needed, present, starting, draining, .. } = self;
        let removed = if self.auto_idle { "when it is empty, the last one " } else { "" };
        let mut lines = vec![
            format!(
                "pool {name}: {present} machines (min {min}, max {max}), {starting} starting, {draining} draining, \
                 {needed} needed"
            ),
            format!("  each machine: {}", self.machine()),
            format!(
                "  a machine boots in {:.0} s and is removed {removed}after {} s idle",
                self.boot_seconds, self.idle_seconds
            ),
        ];
        if self.backlog_seconds > 0.0 {
            lines.push(format!("  the pool grows when the backlog exceeds {} s per machine", self.backlog_seconds));
        }
        if self.mode == METRICS {
            lines.push("  metrics mode: the scaling policy of its group starts the machines".to_owned());
        }
        if self.declared {
            lines.push("  declared in the coordinators' `declared_pools`, e.g. by Terraform".to_owned());
        }
        lines.extend(self.labels.iter().map(|(name, value)| format!("  label {name}={value}")));
        for Decision { time, from, to, reason } in self.decisions.iter().rev() {
            lines.push(format!("  {:>8} ago  {from} -> {to}  {reason}", age(*time)));
        }
        lines
    }
}

impl Row for Pool {
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |pool| pool.name.clone()),
        ("MIN", |pool| pool.min.to_string()),
        ("MAX", |pool| pool.max.to_string()),
        ("NEEDED", |pool| pool.needed.to_string()),
        ("PRESENT", |pool| pool.present.to_string()),
        ("STARTING", |pool| pool.starting.to_string()),
        ("DRAIN", |pool| pool.draining.to_string()),
        ("MACHINE", Self::machine),
    ];
    const CSV: &'static str = "name min max needed desired present starting draining idle_seconds boot_seconds";
}
