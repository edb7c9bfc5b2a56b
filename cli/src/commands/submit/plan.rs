//! `--plan`: what would become of jobs. Nothing is stored or submitted.

use std::collections::BTreeSet;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    view::{
        output::{self, Format},
        plan::Plan,
        preview,
    },
};
use proto::v1::JobSpec;
use submission::{build::PreparedJob, job_file::Flow, send};

/// Shows the plans of jobs in the order in which they were written.
pub async fn show(flow: Flow, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let Flow {
        mut jobs,
        edges,
        positions,
        ..
    } = flow;
    let answers = send::plan(&mut jobs, &edges, grid, context).await?;
    let dependents: BTreeSet<usize> = edges.iter().map(|edge| edge.to as usize).collect();

    let mut plans = Vec::with_capacity(jobs.len());
    for position in positions {
        let job = &jobs[position];
        let answer = &answers[position];
        if !answer.infeasible.is_empty() {
            let message = match jobs.len() {
                1 => answer.infeasible.clone(),
                _ => format!("{}: {}", job.spec.name, answer.infeasible),
            };
            return Err(Failure::infeasible(message));
        }

        let waits = !job.spec.after.is_empty() || dependents.contains(&position);
        let spec = spec_with_named_inputs(&jobs, position);
        let first_tasks = preview::first_tasks(&spec, &job.first_rows);
        plans.push(Plan::new(answer, &job.spec, waits, first_tasks));
    }

    print_plans(&plans, context)?;
    Ok(0)
}

/// The spec of one job, whose inputs refer to earlier jobs by name, because those have no numbers yet.
fn spec_with_named_inputs(jobs: &[PreparedJob], position: usize) -> JobSpec {
    let mut spec = jobs[position].spec.clone();
    for input in spec.inputs.iter_mut().filter(|input| input.jobs_back > 0) {
        let producer = &jobs[position - input.jobs_back as usize];
        let name = producer.spec.name.rsplit('/').next().unwrap_or_default();
        input.source = input.source.replacen('0', name, 1);
    }
    spec
}

fn print_plans(plans: &[Plan], context: &Context) -> Result<(), Failure> {
    if let [plan] = plans {
        return context.output.one(plan, "", || plan.screen(false));
    }

    match context.output.format() {
        Format::Table | Format::Wide => {
            output::lines(plans.iter().flat_map(|plan| plan.screen(true)))?;
            output::line("nothing was submitted")
        }
        Format::Jsonl => plans
            .iter()
            .try_for_each(|plan| context.output.one(plan, "", String::new)),
        _ => context.output.one(&plans, "", String::new),
    }
}
