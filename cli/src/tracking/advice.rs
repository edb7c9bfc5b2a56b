//! The next step after a failure: the retry with more memory or time, or the files that a task left.

use std::time::Duration;

use proto::v1::{Cause, FailureGroup, IndexRange, Job, ListResultsRequest, ListTasksRequest};
use tokio::time::timeout;

use crate::{
    connection::context::Context,
    view::{advice::Advice, output},
};

/// Advice that takes longer is left out.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the advice for a job's failures as hints.
pub async fn tell(job: &Job, grid: &client::Grid, context: &Context) {
    if context.globals.quiet || output::is_json(context.output.asked()) {
        return;
    }
    for Advice { finding, command } in gather(job, grid).await {
        context.note(&format!("hint: {finding}"));
        context.note(&format!("  {command}"));
    }
}

/// The advice for each cause that has one, as far as the caller may know it.
pub async fn gather(job: &Job, grid: &client::Grid) -> Vec<Advice> {
    let mut all = Vec::new();
    for group in &job.failures {
        all.extend(
            timeout(TIMEOUT, of_group(job, group, grid))
                .await
                .ok()
                .flatten(),
        );
    }
    all
}

async fn of_group(job: &Job, group: &FailureGroup, grid: &client::Grid) -> Option<Advice> {
    let job_id = job.id;
    let index = *group.indexes.first()?;
    let ranges = vec![IndexRange {
        first: index,
        last: index,
        step: 1,
    }];
    let request = ListTasksRequest {
        job_id,
        ranges: ranges.clone(),
        ..ListTasksRequest::default()
    };
    let task = async { grid.jobs().list_tasks(request).await.ok()?.tasks.pop() };
    match group.cause() {
        Cause::OutOfMemory => Advice::more_memory(job, group, &task.await?),
        Cause::TimeLimit => Advice::more_time(job, group, &task.await?),
        Cause::StageOut => {
            let task = task.await?;
            let mut paths = Vec::new();
            let mut request = ListResultsRequest {
                job_id,
                ranges,
                failed: true,
                page_token: String::new(),
            };
            loop {
                let page = grid.jobs().list_results(request.clone()).await.ok()?;
                paths.extend(
                    page.files
                        .into_iter()
                        .filter(|file| file.attempt == task.attempt)
                        .map(|file| file.path),
                );
                if page.next_page_token.is_empty() {
                    return Advice::left_files(&task, &paths);
                }
                request.page_token = page.next_page_token;
            }
        }
        _ => None,
    }
}
