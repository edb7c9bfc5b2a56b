//! Sends one job's retry, in the form that the grid's rules version knows.

use std::collections::BTreeSet;

use cli_base::{connection::context::Context, failure::Failure};
use proto::v1::{
    GetHistoryRequest, IndexRange, Job, ListTasksRequest, RetryJobRequest, Task, TaskState,
};
use submission::sent_files::Edits;

use super::{checkpoints, has_outputs, notes};

/// The first version of the rules with a retry's `states` and `wait_again_for`, and with superseded results.
pub const STATES_RULES: u32 = 10;

/// The client of a command's retries.
pub struct Sender<'a> {
    pub grid: &'a client::Grid,
    pub context: &'a Context,
    /// The grid's rules version, once it was needed.
    rules: Option<u32>,
    edits: Edits,
}

impl<'a> Sender<'a> {
    pub fn new(grid: &'a client::Grid, context: &'a Context) -> Self {
        Self {
            grid,
            context,
            rules: None,
            edits: Edits::default(),
        }
    }

    /// Retries a job, which looked like `before` a moment ago, and says what will run.
    pub async fn send(&mut self, before: &Job, request: RetryJobRequest) -> Result<Job, Failure> {
        let may_rerun_successes = !request.failed_only && request.states.is_empty();
        let revisions = if may_rerun_successes {
            self.revisions_of_results(before, &request).await?
        } else {
            BTreeSet::new()
        };

        let mut warnings = self.edits.warnings(before, request.change.as_ref());
        warnings.extend(checkpoints::warning(before, &request, self.grid).await);

        let job = if request.states.is_empty() || self.rules().await? >= STATES_RULES {
            self.grid.jobs().retry(request).await?
        } else {
            self.send_by_pages(before, request).await?
        };
        self.context.done(&notes::summary(&job));
        for warning in warnings {
            self.context.note(&warning);
        }

        let succeeded = |job: &Job| job.tasks.unwrap_or_default().succeeded;
        let rerun = succeeded(before).saturating_sub(succeeded(&job));
        if rerun > 0 {
            notes::rerun_successes(job.id, rerun, &revisions, self.context);
            if !revisions.is_empty() {
                notes::limited_copies(before, self.context);
            }
        }
        Ok(job)
    }

    async fn rules(&mut self) -> Result<u32, Failure> {
        if let Some(version) = self.rules {
            return Ok(version);
        }

        let history = self.grid.jobs().history(GetHistoryRequest {}).await?;
        self.rules = Some(history.rules_version);
        Ok(history.rules_version)
    }

    /// The revisions under which the grid will keep the present results of a request's tasks, judged by the first page.
    async fn revisions_of_results(
        &mut self,
        job: &Job,
        request: &RetryJobRequest,
    ) -> Result<BTreeSet<u32>, Failure> {
        let has_results = has_outputs(job) && job.tasks.unwrap_or_default().succeeded > 0;
        if !has_results || self.rules().await? < STATES_RULES {
            return Ok(BTreeSet::new());
        }
        if job.revisions.is_empty() {
            return Ok(BTreeSet::from([0]));
        }

        let list = ListTasksRequest {
            job_id: job.id,
            ranges: request.ranges.clone(),
            states: vec![TaskState::Succeeded.into()],
            ..ListTasksRequest::default()
        };
        let page = self.grid.jobs().list_tasks(list).await?;
        Ok(page.tasks.iter().map(|task| task.revision).collect())
    }

    /// For a grid that doesn't know `states`: lists the tasks in those states, and retries them page by page.
    async fn send_by_pages(&self, job: &Job, mut request: RetryJobRequest) -> Result<Job, Failure> {
        let job_id = job.id;
        let states = std::mem::take(&mut request.states);
        if count_in(job, &states) == job.task_count {
            return Ok(self.grid.jobs().retry(request).await?);
        }

        let mut list = ListTasksRequest {
            job_id,
            ranges: request.ranges.clone(),
            states,
            ..ListTasksRequest::default()
        };
        let mut retried = None;
        loop {
            let page = self.grid.jobs().list_tasks(list.clone()).await?;

            // No ranges would mean all tasks.
            if !page.tasks.is_empty() {
                request.ranges = ranges_of(&page.tasks);
                retried = Some(self.grid.jobs().retry(request).await?);
                // The new settings are the job's now; repeating them would add revisions.
                request = RetryJobRequest {
                    job_id,
                    ..RetryJobRequest::default()
                };
            }

            if page.next_page_token.is_empty() {
                break;
            }
            list.page_token = page.next_page_token;
        }

        retried.ok_or_else(|| {
            Failure::conflict(format!("job {job_id} has no such task to retry")).hint(format!(
                "see its tasks with `millgrid show {job_id} --tasks`"
            ))
        })
    }
}

/// The number of a job's tasks that have failed, were cancelled or were skipped, as far as `states` names those.
fn count_in(job: &Job, states: &[i32]) -> u64 {
    let tasks = job.tasks.unwrap_or_default();
    let counts = [
        (TaskState::Failed, tasks.failed),
        (TaskState::Cancelled, tasks.cancelled),
        (TaskState::Skipped, tasks.skipped),
    ];

    counts
        .into_iter()
        .filter(|(state, _)| states.contains(&i32::from(*state)))
        .map(|(_, count)| count)
        .sum()
}

/// The runs of consecutive indexes among these tasks.
fn ranges_of(tasks: &[Task]) -> Vec<IndexRange> {
    let runs = tasks.chunk_by(|one, next| one.index.checked_add(1) == Some(next.index));

    runs.map(|run| IndexRange {
        first: run[0].index,
        last: run[run.len() - 1].index,
        step: 1,
    })
    .collect()
}
