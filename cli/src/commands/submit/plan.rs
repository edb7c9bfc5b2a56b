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
use submission::{job_file::Flow, send};

/// Shows the plans of jobs in the order in which they were written.
pub async fn show(flow: Flow, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let Flow {
        mut jobs,
        edges,
        positions,
        ..
    } = flow;
    let answers = send::plan(&mut jobs, &edges, grid, context).await?;
    let waiting: BTreeSet<usize> = edges.iter().map(|edge| edge.to as usize).collect();
    let several = jobs.len() > 1;
    let mut plans = Vec::with_capacity(jobs.len());
    for position in &positions {
        let built = &jobs[*position];
        let plan = &answers[*position];
        let spec = &built.spec;
        if !plan.infeasible.is_empty() {
            let name = if several {
                format!("{}: ", spec.name)
            } else {
                String::new()
            };
            return Err(Failure::infeasible(format!("{name}{}", plan.infeasible)));
        }
        let waits = !spec.after.is_empty() || waiting.contains(position);
        // The jobs have no numbers yet.
        let mut named = spec.clone();
        for input in named.inputs.iter_mut().filter(|input| input.jobs_back > 0) {
            let id = jobs[position - input.jobs_back as usize]
                .spec
                .name
                .rsplit('/')
                .next()
                .unwrap_or_default();
            input.source = input.source.replacen('0', id, 1);
        }
        let first = preview::first_tasks(&named, &built.first_rows);
        plans.push(Plan::new(plan, spec, waits, first));
    }
    match plans.as_slice() {
        [plan] => context.output.one(plan, "", || plan.screen(false))?,
        plans => match context.output.format() {
            Format::Table | Format::Wide => {
                output::lines(plans.iter().flat_map(|plan| plan.screen(true)))?;
                output::line("nothing was submitted")?;
            }
            Format::Jsonl => plans
                .iter()
                .try_for_each(|plan| context.output.one(plan, "", String::new))?,
            _ => context.output.one(&plans, "", String::new)?,
        },
    }
    Ok(0)
}
