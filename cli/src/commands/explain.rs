//! `millgrid explain`

mod log;

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::selector::Selector,
    tracking::{advice, details, slurm_fallback, task_reports},
    view::{
        explanation::Explanation,
        output::{self, Format},
        rows,
    },
};
use proto::v1::{self, ExplainJobRequest, IndexRange, ListTasksRequest};
use submission::missing_file;

/// Arguments of explain.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid explain 42                 # why it is waiting, or why it failed
  millgrid explain 42.7 -o json")]
pub struct Args {
    /// Jobs or tasks: 42, 42.7 (task 7 of job 42), last (your newest job), or a name
    #[arg(required = true, value_name = "JOB")]
    selectors: Vec<Selector>,
}

/// Says why jobs and tasks are where they are.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    for selector in &args.selectors {
        let names_several_tasks = !selector.tasks.is_empty() && selector.single().is_none();
        if names_several_tasks {
            let hint = "select one task, e.g. `42.7`, or the whole job";
            return Err(Failure::usage("", format!("`{selector}` names several tasks")).hint(hint));
        }
    }

    let grid = context.grid()?;
    let mut explanations = Vec::new();
    for selector in &args.selectors {
        explanations.push(explain(selector, &grid, context).await?);
    }

    if context.output.format() != Format::Json {
        return Ok(());
    }
    match explanations.as_slice() {
        [only] => context.output.one(only, "", String::new),
        many => context.output.one(&many, "", String::new),
    }
}

/// Explains one job or task. The result is printed at once, except as JSON, which is one document for all selectors.
async fn explain(
    selector: &Selector,
    grid: &client::Grid,
    context: &Context,
) -> Result<Explanation, Failure> {
    let job_id = context::job_id(grid, selector.job).await?;
    let index = selector.single();
    let request = ExplainJobRequest { job_id, index };
    let answer = grid.jobs().explain(request).await?;

    let mut explanation = Explanation::from(&answer);
    explanation.log_tail = log::tail(&answer, grid).await;
    if answer.job_state() == v1::JobState::Running {
        explanation.stragglers = task_reports::stragglers(grid, job_id, answer.index).await;
    }

    let attempted_job = if answer.attempts.is_empty() {
        None
    } else {
        Some(context::job(grid, job_id).await?)
    };
    explanation.row = rows::json(&row(&answer, grid).await?);
    if let Some(job) = &attempted_job
        && answer.index.is_none()
        && details::has_failed_rows(job)
    {
        let (_, failures) = details::compare(grid, job).await?;
        explanation.shared_values = failures.findings(job);
    }

    let format = context.output.format();
    if format != Format::Json {
        context
            .output
            .one(&explanation, &explanation.id(), || explanation.screen())?;
    }
    if matches!(format, Format::Table | Format::Wide)
        && let Ok(job) = context::job(grid, job_id).await
        && let Some(warning) = slurm_fallback::warning(&job, index, grid).await
    {
        output::line(&format!("warning: {warning}"))?;
    }

    if let Some(job) = attempted_job {
        give_hints(job, &answer, grid, context).await;
    }
    Ok(explanation)
}

/// Prints hints about failures. If one task is explained, the advice covers only its own failure.
async fn give_hints(
    mut job: v1::Job,
    answer: &v1::Explanation,
    grid: &client::Grid,
    context: &Context,
) {
    missing_file::hint(&job, grid, context).await;

    if let Some(index) = answer.index
        && let Some(last) = answer.attempts.last()
    {
        job.failures.clear();
        job.worker_failures = answer.worker_failures.clone().map(Box::new);
        if answer.state() == v1::TaskState::Failed {
            job.failures.push(v1::FailureGroup {
                cause: last.cause,
                count: 1,
                indexes: vec![index],
                ..Default::default()
            });
        }
    }
    advice::tell(&job, grid, context).await;
}

/// The row of the task that an explanation is about; empty if there is none.
async fn row(answer: &v1::Explanation, grid: &client::Grid) -> Result<String, Failure> {
    let Some(index) = answer.attempts_index.or(answer.index) else {
        return Ok(String::new());
    };
    let ranges = vec![IndexRange {
        first: index,
        last: index,
        step: 1,
    }];
    let request = ListTasksRequest {
        job_id: answer.job_id,
        ranges,
        rows: true,
        ..ListTasksRequest::default()
    };
    Ok(grid
        .jobs()
        .list_tasks(request)
        .await?
        .tasks
        .pop()
        .map(|task| task.row)
        .unwrap_or_default())
}
