//! `millgrid job requeue`

use cli_base::{connection::context::Context, failure::Failure, tracking::targets::Targets};
use proto::v1::{JobState, RequeueJobRequest};

/// Asks running tasks to stop and be queued again. It doesn't wait for them.
pub async fn run(targets: Targets, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let requeue = async |job_id, ranges: Vec<_>| {
        let which = if ranges.is_empty() {
            "running"
        } else {
            "selected running"
        };
        let job = grid
            .jobs()
            .requeue(RequeueJobRequest {
                request_id: String::new(),
                job_id,
                ranges,
            })
            .await?;
        context.done(&match job.task_count {
            1 => format!("job {job_id} is stopping, and will be queued again"),
            _ => {
                format!("the {which} tasks of job {job_id} are stopping, and will be queued again")
            }
        });
        Ok(job)
    };
    targets
        .choose("requeue", &[JobState::Running], grid, context)
        .await?
        .change(context, requeue)
        .await
}
