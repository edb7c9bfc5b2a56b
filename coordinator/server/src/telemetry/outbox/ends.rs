//! Reads the jobs and tasks that an outbox names: from the state, from the history, or from the outbox's copy of a job.

use std::sync::Arc;

use coordinator_core::WebhookClaim;
use proto::{
    Timestamp,
    internal::JobTerms,
    v1::{Destination, Job, Revision, Task},
};
use scheduler::{Detail, Inherited, JobCopy, State, Tombstone, Totals, UnsentEnd};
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
    /// For accounting, if the grid was restored: the part of those sums that is older than the restore.
    pub inherited: Option<Inherited>,
    /// For webhooks: the job's secret.
    pub webhook: Option<Arc<WebhookClaim>>,
    /// The position in the outbox.
    pub position: u64,
    /// The applied index of the state that it was read from.
    pub log_index: u64,
}

/// An end that is to be read.
#[derive(Clone)]
pub(super) struct WantedEnd {
    pub position: u64,
    pub end: UnsentEnd,
    /// The job as it was, if it has been retried or removed since.
    pub copy: Option<JobCopy>,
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

/// The states that one batch of ends is read from.
struct Sources {
    destination: Destination,
    /// Has the jobs as they were at their ends.
    at_end: Arc<State>,
    /// Has the job as it is now, if `at_end` is a copy without the attempts that accounting sums up.
    current: Option<Arc<State>>,
    log_index: u64,
    first_restored_session: Option<u64>,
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

    /// Reads ends, which must be grouped by job. Those whose job can't be found any more are left out.
    pub async fn read(
        &mut self,
        inbox: &Inbox,
        state: &Arc<State>,
        wanted: &[WantedEnd],
    ) -> Result<Vec<End>, HistoryError> {
        let mut ends = Vec::new();
        for batch in batches(state, wanted) {
            let Some(sources) = self.sources(inbox, state, &batch).await? else {
                continue;
            };

            let reading = spawn_blocking(move || -> Vec<End> {
                let jobs = batch.chunk_by(|one, other| one.end.job == other.end.job);
                jobs.flat_map(|of_job| sources.ends_of_job(of_job))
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
        match state.gone(job) {
            Some(gone) => self.archived(inbox, state, job, gone, detail).await,
            None => Ok(Some(Arc::clone(state))),
        }
    }

    async fn sources(
        &mut self,
        inbox: &Inbox,
        state: &Arc<State>,
        batch: &[WantedEnd],
    ) -> Result<Option<Sources>, HistoryError> {
        let job = batch[0].end.job;
        let copy = batch[0].copy.as_ref();
        let is_accounting = self.destination == Destination::Accounting;
        let has_tasks = batch.iter().any(|wanted| wanted.end.task.is_some());
        let detail = if has_tasks || is_accounting {
            Detail::Tasks
        } else {
            Detail::Record
        };

        let at_end = match (copy, copy.and_then(JobCopy::archived)) {
            (_, Some(gone)) => self.archived(inbox, state, job, gone, detail).await?,
            (Some(copy), None) => state.copied(copy).map(Arc::new),
            (None, None) => self.source(inbox, state, job, detail).await?,
        };
        let Some(at_end) = at_end else {
            return Ok(None);
        };

        let has_job_end = batch.iter().any(|wanted| wanted.end.task.is_none());
        let current = if is_accounting && has_job_end && copy.is_some() {
            self.source(inbox, state, job, detail).await?
        } else {
            None
        };

        Ok(Some(Sources {
            destination: self.destination,
            at_end,
            current,
            log_index: copy.map_or(state.applied_index(), JobCopy::log_index),
            first_restored_session: state.first_restored_session(),
        }))
    }

    /// A job of the history, alone in a state.
    async fn archived(
        &mut self,
        inbox: &Inbox,
        state: &Arc<State>,
        job: u64,
        gone: Tombstone,
        detail: Detail,
    ) -> Result<Option<Arc<State>>, HistoryError> {
        if self
            .moved
            .as_ref()
            .is_none_or(|(held, _)| *held != (job, detail))
        {
            let alone = bring(inbox, Arc::clone(state), job, gone, detail).await?;
            self.moved = alone.map(|alone| ((job, detail), Arc::new(alone)));
        }
        Ok(self.moved.as_ref().map(|(_, alone)| Arc::clone(alone)))
    }
}

impl Sources {
    /// Reads ends of one job. A job or task that a retry has reopened, and of which there is no copy, is left out. Its next
    /// end includes all earlier attempts and their cost.
    fn ends_of_job(&self, of_job: &[WantedEnd]) -> Vec<End> {
        let source = &self.at_end;
        let id = of_job[0].end.job;
        let Some((job, submission)) = source.job(id).zip(source.submission(id)) else {
            return Vec::new();
        };

        let webhook = (self.destination == Destination::Webhooks).then(|| {
            let spec = source.spec(id).unwrap_or_default();
            Arc::new(WebhookClaim::of(&job.owner, &spec))
        });
        let shared = End {
            job: Arc::new(job),
            terms: Arc::new(submission.terms),
            webhook,
            log_index: self.log_index,
            ..End::default()
        };

        let mut ends = Vec::new();
        for wanted in of_job {
            let ordinal = wanted.end.task;
            let has_ended = match ordinal {
                Some(ordinal) => source.task_has_ended(id, ordinal),
                None => source.job_has_ended(id),
            };
            if !has_ended {
                continue;
            }

            let task = ordinal.and_then(|ordinal| source.task(id, ordinal, true));
            let mut end = End {
                revision: task
                    .as_ref()
                    .and_then(|task| source.revision(id, task.revision)),
                task,
                position: wanted.position,
                ..shared.clone()
            };
            if self.destination == Destination::Accounting {
                self.add_usage(&mut end, ordinal);
            }
            ends.push(end);
        }

        ends
    }

    /// Fills in the sums over the attempts of an end's task, or else of its job.
    fn add_usage(&self, end: &mut End, ordinal: Option<u32>) {
        let id = end.job.id;
        let current = self.current.as_ref().filter(|_| ordinal.is_none());
        let with_attempts = current.unwrap_or(&self.at_end);

        let totals = match current.and(end.job.end_time) {
            Some(time) => with_attempts.totals_at(id, milliseconds(time)),
            None => with_attempts.totals(id, ordinal),
        };
        end.totals = totals.unwrap_or_default();
        end.inherited = self.first_restored_session.map(|session| {
            let inherited = with_attempts.inherited(id, ordinal, session);
            inherited.unwrap_or_default()
        });
    }
}

fn milliseconds(time: Timestamp) -> i64 {
    let whole = time.seconds.saturating_mul(1_000);
    whole.saturating_add(i64::from(time.nanos / 1_000_000))
}

/// Splits ends into runs with one source: the live state, one job of the history, or one copy.
fn batches(state: &State, wanted: &[WantedEnd]) -> Vec<Vec<WantedEnd>> {
    let archived = |wanted: &WantedEnd| state.gone(wanted.end.job).map(|_| wanted.end.job);
    let copied = |wanted: &WantedEnd| wanted.copy.as_ref().map(JobCopy::last_position);

    wanted
        .chunk_by(|one, other| archived(one) == archived(other) && copied(one) == copied(other))
        .map(<[_]>::to_vec)
        .collect()
}

/// A job of the history, alone in a state; absent if its segments hold it no more.
async fn bring(
    inbox: &Inbox,
    state: Arc<State>,
    job: u64,
    gone: Tombstone,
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
    let segments = gone.segments_for(detail).filter_map(segment).collect();
    let archives = inbox
        .ask_archives(segments)
        .await
        .ok()
        .flatten()
        .ok_or(HistoryError::Segment { job })?;
    let brought = spawn_blocking(move || state.brought_from(job, gone, &archives, detail)).await;
    brought
        .ok()
        .and_then(Result::ok)
        .ok_or(HistoryError::Segment { job })
}
