//! The pools' part of the explanation of a job that waits for capacity.

use std::fmt::Write;

use proto::v1::{Explanation, Reason, WaitReason};

use super::{demand::Needs, launches::in_zone};
use crate::core::context::Context;

/// Adds the pools' actions to the explanation of a job that waits for capacity.
pub(crate) fn explain(context: &Context, needs: &Needs, explanation: &mut Explanation) {
    use WaitReason as R;
    let (cpu, memory, gpu, scratch) = (R::ResourcesCpu, R::ResourcesMemory, R::ResourcesGpu, R::ResourcesScratch);
    let for_room = [R::NoWorkers, R::NoCapacity, cpu, memory, gpu, scratch, R::Constraint, R::WorkerDraining, R::Gang];
    if !explanation.reasons.iter().any(|one| for_room.contains(&one.reason()) || one.workers > 0) {
        return;
    }
    let is_gang = context.state().job(explanation.job_id).is_some_and(|job| job.nodes > 0);
    for name in context.state().pool_names() {
        let pool = context.state().pool(&name).filter(|_| context.state().fits_machine(explanation.job_id, &name));
        let Some(pool) = pool else { continue };
        let boot_s = pool.boot.map_or(0, |boot| boot.seconds);
        let resting = context.state().shortages(&name).iter().filter(|one| is_gang && context.log_ms() < one.until_ms);
        let (reason, detail, advice) = if pool.starting > 0 {
            let detail = match needs.delay(&pool) {
                Some(why) => format!("pool `{name}` is trying to start {} machines: {why}", pool.starting),
                None => format!("pool `{name}` starts {} machines, which takes about {boot_s} s", pool.starting),
            };
            (R::ScalingUp, detail, String::new())
        } else if let Some(last) = resting.max_by_key(|one| one.until_ms - one.rest_ms) {
            let (count, zone) = (last.count, in_zone(&last.zone));
            let detail = format!("pool `{name}` couldn't start {count} machines together{zone}: {}", last.reason);
            (R::NoCapacity, detail, "it retries automatically".to_owned())
        } else if let Some(why) = needs.obstacle(&pool) {
            let detail = format!("pool `{name}` can't start a machine now: {why}");
            (R::NoCapacity, detail, "it retries automatically".to_owned())
        } else if needs.awaits_policy(&pool) {
            let detail = format!("pool `{name}` waits for its group's scaling policy to start machines");
            (R::ScalingUp, detail, format!("`millgrid pool show {name}` shows whether its metrics can't be published"))
        } else if pool.desired >= pool.max {
            let detail = format!("pool `{name}` has all of its {} machines", pool.max);
            (R::PoolAtMax, detail, format!("raise the maximum with `millgrid pool set {name} --max N`"))
        } else if is_gang {
            let rule =
                if pool.metrics { "only if its group has a single zone" } else { "once it has room for all nodes" };
            let _ = write!(explanation.summary, "; pool `{name}` grows for a multi-node job {rule}");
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
        explanation.summary.push_str("; ");
        explanation.summary.push_str(&detail);
        explanation.reasons.push(Reason { reason: reason as i32, workers: 0, detail, advice });
    }
}
