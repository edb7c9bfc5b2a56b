//! The dry run of a submit. A grid plans fewer jobs in one request than it accepts, so a large flow is planned in parts.

use std::ops::Range;

use cli_base::{connection::context::Context, failure::Failure};
use proto::v1::{JobSpec, PlanJobsRequest, plan_jobs_response::JobPlan, submit_jobs_request::Edge};

/// The size of a request, with a margin below a coordinator's limit.
const MAX_REQUEST_BYTES: usize = 3 << 20;

/// One plan for each job.
pub async fn plans(
    specs: &[&JobSpec],
    edges: &[Edge],
    grid: &client::Grid,
    context: &Context,
) -> Result<Vec<JobPlan>, Failure> {
    let mut plans = Vec::new();
    let mut at_once = specs.len();
    while plans.len() < specs.len() {
        let request = part(
            specs,
            edges,
            plans.len()..specs.len().min(plans.len() + at_once),
        );
        let count = request.specs.len();
        if count > 1
            && request
                .specs
                .iter()
                .map(JobSpec::encoded_len)
                .sum::<usize>()
                > MAX_REQUEST_BYTES
        {
            at_once = count.div_ceil(2);
            continue;
        }
        match grid.jobs().plan(request).await {
            Ok(answer) if answer.plans.len() == count => plans.extend(answer.plans),
            Ok(_) => return Err(Failure::local("the grid sent plans of other jobs")),
            // The grid's limit depends on its number of workers.
            Err(error) if count > 1 && error.field() == "specs" => at_once = count.div_ceil(2),
            Err(error) => return Err(error.into()),
        }
    }
    if at_once < specs.len() {
        context.note("the jobs are planned in parts, so quotas and dependencies are checked only within each part");
    }
    Ok(plans)
}

/// The request for some of the jobs, without their references to the others.
fn part(specs: &[&JobSpec], edges: &[Edge], positions: Range<usize>) -> PlanJobsRequest {
    let start = positions.start as u32;
    let end = positions.end as u32;
    let within = edges
        .iter()
        .filter(|edge| edge.from >= start && edge.to < end);
    let edges = within
        .map(|edge| Edge {
            from: edge.from - start,
            to: edge.to - start,
            ..edge.clone()
        })
        .collect();
    let mut specs: Vec<JobSpec> = specs[positions].iter().copied().cloned().collect();
    for (spec, position) in specs.iter_mut().zip(0..) {
        spec.inputs.retain(|input| input.jobs_back <= position);
    }
    PlanJobsRequest { specs, edges }
}
