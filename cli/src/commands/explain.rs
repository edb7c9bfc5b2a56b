//! `millgrid explain`

mod log;

use proto::v1::ExplainJobRequest;

use crate::{
    context::{self, Context},
    failure::Failure,
    globals::Format,
    grammar::selector::Selector,
    submission::missing,
    view::explanation::Explanation,
};

/// Arguments of explain.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid explain 42                 # why it is waiting, or why it failed
  millgrid explain 42.7 -o json")]
pub struct Args {
    /// Jobs or tasks: 42, 42.7, last
    #[arg(required = true, value_name = "JOB")]
    selectors: Vec<Selector>,
}

/// Says why jobs and tasks are where they are.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    for selector in &args.selectors {
        if !selector.tasks.is_empty() && selector.single().is_none() {
            return Err(Failure::usage("", format!("`{selector}` names several tasks"))
                .hint("select one task, e.g. `42.7`, or the whole job"));
        }
    }
    let grid = context.grid()?;
    let mut all = Vec::new();
    for selector in &args.selectors {
        let job_id = context::job_id(&grid, selector.job).await?;
        let answer = grid.jobs().explain(ExplainJobRequest { job_id, index: selector.single() }).await?;
        let mut explanation = Explanation::from(&answer);
        explanation.log_tail = log::tail(&answer, &grid).await;
        if context.output.format() != Format::Json {
            context.output.one(&explanation, &explanation.id(), || explanation.screen())?;
        }
        if !answer.attempts.is_empty() {
            missing::hint(&context::job(&grid, job_id).await?, &grid, context).await;
        }
        all.push(explanation);
    }
    if context.output.format() == Format::Json {
        match all.as_slice() {
            [only] => context.output.one(only, "", String::new)?,
            many => context.output.one(&many, "", String::new)?,
        }
    }
    Ok(())
}
