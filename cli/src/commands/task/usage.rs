//! `millgrid task usage`

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::selector::Selector,
    tracking::curves,
    view::{
        curves::AttemptCurves,
        output::{self, Format},
    },
};

use super::one_task;

/// Arguments of task usage.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid task usage 42.7                       # charts, also while the task runs
  millgrid task usage 42.7 --attempt 1 -o csv    # a row for each point")]
pub struct Args {
    /// One task: 42.7, or 42 if the job has a single task
    task: Selector,
    /// The attempt, counted from 1 [default: the latest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
}

/// Draws the usage of one attempt, or lists its points.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let selected = one_task(&args.task)?;
    let grid = context.grid()?;
    let job_id = context::job_id(&grid, args.task.job).await?;
    let index = match selected {
        Some(index) => index,
        None => only_index(job_id, &grid).await?,
    };

    let patient_grid = grid.for_transfer();
    let attempt = args.attempt.unwrap_or(0);
    let usage = patient_grid
        .jobs()
        .usage_curves(job_id, index, attempt)
        .await?;
    let is_recorded = usage.is_some();
    if !is_recorded {
        context.note(&format!(
            "no usage is recorded for this attempt of task {job_id}.{index}: it hasn't started, it has run for ten \
             seconds at most, its worker was lost, or a worker or coordinator is older than 0.7.0"
        ));
    }

    let curves = AttemptCurves {
        job_id,
        index,
        usage: usage.unwrap_or_default(),
    };
    if context.output.format() != Format::Table {
        context.output.rows(&curves.rows())?;
    } else if is_recorded {
        output::lines(curves.lines(context.output.width()))?;
    }
    Ok(0)
}

/// The index of a job's single task.
async fn only_index(job_id: u64, grid: &client::Grid) -> Result<u64, Failure> {
    let job = context::job(grid, job_id).await?;
    let first = curves::first_task(job_id, grid).await?;
    let index = first.map_or(0, |task| task.index);

    if job.task_count > 1 {
        let message = format!("job {job_id} has {} tasks", job.task_count);
        let hint = format!("select one, e.g. `{job_id}.{index}`");
        return Err(Failure::usage("", message).hint(hint));
    }
    Ok(index)
}
