//! The names of the workers of the job that this process belongs to, as `squeue` prints them.

use std::{collections::BTreeMap, env};

use cli_base::{
    connection::{context::Context, globals::Globals},
    failure::Failure,
};
use proto::{inside::ENDPOINT_VARIABLE, v1::ListTasksRequest};

/// The rank of each worker's node, by the worker's name.
pub type WorkerRanks = BTreeMap<String, u64>;

/// Asks the grid for the job's workers. Outside a task there are none.
pub fn ranks() -> Result<WorkerRanks, Failure> {
    let mut ranks = WorkerRanks::new();
    let Some(job_id) = env::var("MILLGRID_JOB_ID")
        .ok()
        .and_then(|id| id.parse().ok())
    else {
        return Ok(ranks);
    };

    let globals = Globals {
        endpoint: env::var(ENDPOINT_VARIABLE).ok(),
        quiet: true,
        ..Globals::default()
    };
    let request = ListTasksRequest {
        job_id,
        ..ListTasksRequest::default()
    };

    crate::block_on(async {
        // A running job outlasts an outage of the coordinators.
        let grid = Context::new(globals, crate::dev::DEFAULT_GRID)?.patient_grid()?;
        let pages = grid.jobs().each_page_of_tasks(request, |tasks| {
            ranks.extend(tasks.into_iter().map(|task| (task.worker, task.index)));
            true
        });
        pages.await?;
        Ok(0)
    })?;
    Ok(ranks)
}
