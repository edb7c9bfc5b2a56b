//! Reads the jobs and tasks that an outbox names, from the state or from the history.

use std::sync::Arc;

use coordinator_core::WebhookClaim;
use proto::{
    internal::JobTerms,
    v1::{Destination, Job, Revision, Task},
};
use scheduler::{Detail, State, Totals, UnsentEnd};
use tokio::task::spawn_blocking;

use crate::threads::inbox::Inbox;

/// The end of a job, or of one of its tasks.
#[derive(Clone, Default)]
pub struct End {
    /// The job without its spec.
    pub job: Arc<Job>,
    pub task: Option<Task>,
    /// The request of the task's last attempt; absent for a job.
    pub revision: Option<Revision>,
    pub terms: Arc<JobTerms>,
    /// For accounting: the sums over the attempts of the task, or else of the job.
    pub totals: Totals,
    /// For webhooks: the job's secret.
    pub webhook: Option<Arc<WebhookClaim>>,
    /// The position in the outbox.
    pub position: u64,
    /// The applied index of the state that it was read from.
    pub log_index: u64,
}

/// A failure to read jobs. It may pass.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(
        "job {job} has moved to the history, and no coordinator that can be reached has its segment"
    )]
    Segment { job: u64 },
    #[error("the coordinator is stopping")]
    Stopping,
}

/// Reads ends in the detail that a destination needs.
pub(super) struct Reader {
    destination: Destination,
    /// The job last read from the history: the tasks of a large array take many rounds.
    moved: Option<((u64, Detail), Arc<State>)>,
}

impl Reader {
    pub fn new(destination: Destination) -> Self {
        Self {
            destination,
            moved: None,
        }
    }

    /// Frees the job that was last read from the history.
    pub fn release(&mut self) {
        self.moved = None;
    }

    /// Reads ends, which come with their positions and are grouped by job, tasks first.
    pub async fn read(
        &mut self,
        inbox: &Inbox,
        state: &Arc<State>,
        wanted: &[(u64, UnsentEnd)],
    ) -> Result<Vec<End>, HistoryError> {
        let mut ends = Vec::new();
        let destination = self.destination;
        let log_index = state.applied_index();
        for batch in batches(state, wanted) {
            let (_, first) = batch[0];
            let needs_tasks = first.task.is_some() || destination == Destination::Accounting;
            let detail = if needs_tasks {
                Detail::Tasks
            } else {
                Detail::Record
            };
            let Some(source) = self.source(inbox, state, first.job, detail).await? else {
                continue;
            };
            let reading = spawn_blocking(move || -> Vec<End> {
                let jobs = batch.chunk_by(|(_, one), (_, other)| one.job == other.job);
                jobs.flat_map(|of_job| ends_of_job(destination, &source, log_index, of_job))
                    .collect()
            });
            ends.extend(reading.await.map_err(|_| HistoryError::Stopping)?);
        }
        Ok(ends)
    }

    /// The state to read a job from; absent if the job's segments were lost.
    pub async fn source(
        &mut self,
        inbox: &Inbox,
        state: &Arc<State>,
        job: u64,
        detail: Detail,
    ) -> Result<Option<Arc<State>>, HistoryError> {
        if state.gone(job).is_none() {
            return Ok(Some(Arc::clone(state)));
        }
        if self
            .moved
            .as_ref()
            .is_none_or(|(held, _)| *held != (job, detail))
        {
            let alone = bring(inbox, Arc::clone(state), job, detail).await?;
            self.moved = alone.map(|alone| ((job, detail), Arc::new(alone)));
        }
        Ok(self.moved.as_ref().map(|(_, alone)| Arc::clone(alone)))
    }
}

/// Reads ends of one job. A job or task that a retry has reopened is skipped: its next end is sent instead, and includes all
/// earlier attempts and their cost.
fn ends_of_job(
    destination: Destination,
    source: &State,
    log_index: u64,
    of_job: &[(u64, UnsentEnd)],
) -> Vec<End> {
    let id = of_job[0].1.job;
    let Some((job, submission)) = source.job(id).zip(source.submission(id)) else {
        return Vec::new();
    };
    let job = Arc::new(job);
    let terms = Arc::new(submission.terms);
    let claim = (destination == Destination::Webhooks).then(|| {
        Arc::new(WebhookClaim::of(
            &job.owner,
            &source.spec(id).unwrap_or_default(),
        ))
    });
    let end = |&(position, UnsentEnd { task: ordinal, .. }): &(u64, UnsentEnd)| {
        let has_ended = ordinal.map_or(source.job_has_ended(id), |ordinal| {
            source.task_has_ended(id, ordinal)
        });
        let task = ordinal.and_then(|ordinal| source.task(id, ordinal, true));
        has_ended.then(|| End {
            job: Arc::clone(&job),
            revision: task
                .as_ref()
                .and_then(|task| source.revision(id, task.revision)),
            task,
            terms: Arc::clone(&terms),
            totals: match destination {
                Destination::Accounting => source.totals(id, ordinal).unwrap_or_default(),
                Destination::Events | Destination::Webhooks => Totals::default(),
            },
            webhook: claim.clone(),
            position,
            log_index,
        })
    };
    of_job.iter().filter_map(end).collect()
}

/// Splits ends into runs with one source: the live state, or one job of the history.
fn batches(state: &State, wanted: &[(u64, UnsentEnd)]) -> Vec<Vec<(u64, UnsentEnd)>> {
    let archived = |end: &UnsentEnd| state.gone(end.job).map(|_| end.job);
    wanted
        .chunk_by(|(_, one), (_, other)| archived(one) == archived(other))
        .map(<[_]>::to_vec)
        .collect()
}

/// A job of the history, alone in a state; absent if its segments hold it no more.
async fn bring(
    inbox: &Inbox,
    state: Arc<State>,
    job: u64,
    detail: Detail,
) -> Result<Option<State>, HistoryError> {
    let segment = |number: u32| {
        Some((
            number,
            state
                .segments()
                .get(number.checked_sub(1)? as usize)?
                .clone(),
        ))
    };
    let segments = state.segments_of(job, detail).filter_map(segment).collect();
    let archives = inbox
        .ask_archives(segments)
        .await
        .ok()
        .flatten()
        .ok_or(HistoryError::Segment { job })?;
    let brought = spawn_blocking(move || state.brought(job, &archives, detail)).await;
    brought
        .ok()
        .and_then(Result::ok)
        .ok_or(HistoryError::Segment { job })
}
