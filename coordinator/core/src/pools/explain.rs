//! The pools' part of the explanation of a job that waits for capacity.

use std::fmt::Write;

use proto::v1::{Explanation, Pool, Reason, WaitReason};

use super::{demand::Needs, launches::in_zone};
use crate::core::context::Context;

/// The pools that are named for one kind of reason. A quota stops all sizes with the same long message.
const NAMED_POOLS: usize = 2;

/// Adds the pools' actions to the explanation of a job that waits for capacity.
pub(crate) fn explain(context: &Context, needs: &Needs, explanation: &mut Explanation) {
    use WaitReason as R;
    let cpu = R::ResourcesCpu;
    let memory = R::ResourcesMemory;
    let gpu = R::ResourcesGpu;
    let scratch = R::ResourcesScratch;
    let for_capacity = [
        R::NoWorkers,
        R::NoCapacity,
        cpu,
        memory,
        gpu,
        scratch,
        R::Constraint,
        R::WorkerDraining,
        R::Gang,
    ];
    if !explanation
        .reasons
        .iter()
        .any(|one| for_capacity.contains(&one.reason()) || one.workers > 0)
    {
        return;
    }
    let state = context.state();
    let nodes = state.job(explanation.job_id).map_or(0, |job| job.nodes);
    let is_gang = nodes > 0;
    let pools: Vec<Pool> = state
        .pools_for(explanation.job_id)
        .iter()
        .filter_map(|name| state.pool(name))
        .collect();
    // With a pool for each size, a rule of growth is worth one mention, and none while machines are on their way.
    let mut names_rule = pools.iter().all(|pool| pool.starting == 0);
    let first = explanation.reasons.len();
    for pool in &pools {
        let name = &pool.name;
        let boot_s = pool.boot.map_or(0, |boot| boot.seconds);
        let resting = context
            .state()
            .shortages(name)
            .iter()
            .filter(|one| is_gang && context.log_ms() < one.until_ms);
        let (reason, detail, advice) = if pool.starting > 0 {
            let detail = match needs.delay(pool) {
                Some(why) => format!(
                    "pool `{name}` is trying to start {} machines: {why}",
                    pool.starting
                ),
                None => format!(
                    "pool `{name}` starts {} machines, which takes about {boot_s} s",
                    pool.starting
                ),
            };
            (R::ScalingUp, detail, String::new())
        } else if let Some(last) = resting.max_by_key(|one| one.until_ms - one.rest_ms) {
            let count = last.count;
            let zone = in_zone(&last.zone);
            let detail = format!(
                "pool `{name}` couldn't start {count} machines together{zone}: {}",
                last.reason
            );
            (R::NoCapacity, detail, "it retries automatically".to_owned())
        } else if let Some(why) = needs.obstacle(pool) {
            let detail = format!("pool `{name}` can't start a machine now: {why}");
            (R::NoCapacity, detail, "it retries automatically".to_owned())
        } else if needs.awaits_policy(pool) {
            let detail =
                format!("pool `{name}` waits for its group's scaling policy to start machines");
            (
                R::ScalingUp,
                detail,
                format!("`millgrid pool show {name}` shows whether its metrics can't be published"),
            )
        } else if let Some((detail, advice)) = beyond_shared_limit(pool, &pools, nodes) {
            (R::PoolAtMax, detail, advice)
        } else if pool.desired >= pool.max {
            let detail = format!("pool `{name}` has all of its {} machines", pool.max);
            (
                R::PoolAtMax,
                detail,
                format!("raise the maximum with `millgrid pool set {name} --max N`"),
            )
        } else if !std::mem::take(&mut names_rule) {
            continue;
        } else if is_gang {
            let rule = if pool.metrics {
                "only if its group has a single zone"
            } else {
                "once it has room for all nodes"
            };
            let _ = write!(
                explanation.summary,
                "; pool `{name}` grows for a multi-node job {rule}"
            );
            continue;
        } else {
            if let Some(backlog) = pool.backlog.filter(|backlog| backlog.seconds > 0) {
                let seconds = backlog.seconds;
                let _ = write!(
                    explanation.summary,
                    "; pool `{name}` grows when {seconds} s of work wait for each machine (`--backlog`)"
                );
            }
            continue;
        };
        let mut alike = explanation.reasons[first..]
            .iter()
            .filter(|one| one.reason() == reason);
        if alike.clone().count() >= NAMED_POOLS || alike.any(|one| one.detail == detail) {
            continue;
        }
        explanation.summary.push_str("; ");
        explanation.summary.push_str(&detail);
        explanation.reasons.push(Reason {
            reason: reason as i32,
            workers: 0,
            detail,
            advice,
        });
    }
    if explanation.reasons[first..]
        .iter()
        .any(|one| one.reason() == R::ScalingUp)
    {
        // The advice to start a worker or to ask for less would mislead.
        let lacks = explanation.reasons[..first]
            .iter_mut()
            .filter(|one| [R::NoWorkers, R::NoCapacity].contains(&one.reason()));
        lacks.for_each(|one| one.advice.clear());
    }
}

/// The detail and the advice if a pool's shared limit has no room for the job in any of the `suited` pools.
fn beyond_shared_limit(pool: &Pool, suited: &[Pool], nodes: u32) -> Option<(String, String)> {
    let limit = pool.shared_limit.as_ref()?;
    let members = suited
        .iter()
        .filter(|other| other.shared_limit == pool.shared_limit && other.desired < other.max);
    let sizes = members
        .flat_map(|other| &other.groups)
        .map(|group| group.machine.map_or(1_000, |machine| machine.cpu_milli));
    let needed = (sizes.min()? * u64::from(nodes.max(1))).div_ceil(1_000);
    let name = &limit.name;
    let most = u64::from(limit.max_cpus());
    let used = pool.shared_cpu_milli.div_ceil(1_000);
    let detail = if needed > most {
        format!(
            "it can never start under the shared limit `{name}` of {most} cpus: it needs machines with {needed}"
        )
    } else {
        let mut detail = format!(
            "the pools under the shared limit `{name}` have {used} of {most} cpus, and it needs machines with {needed}"
        );
        if suited.iter().all(|other| other.metrics) {
            detail += "; no machine makes way for a pool in metrics mode, so other work can keep it waiting";
        }
        detail
    };
    let advice = format!(
        "raise the limit with `millgrid pool set {} --shared-limit {name}=CPUS`",
        pool.name
    );
    (used + needed > most).then_some((detail, advice))
}
