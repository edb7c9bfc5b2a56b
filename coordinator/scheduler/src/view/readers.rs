//! The outputs that a `job:` input gets from a task that has been retried (`docs/design/results.md`).
//!
//! *Invariant*: [`State::superseded_until_ms`] decides both which attempts get a superseded result and which are out of
//! date because of it, so no attempt can read one unnoticed.

use proto::v1::JobState;

use super::results::{TaskOutputs, view_of, withdrawn_ms};
use crate::{
    State,
    job::{DependencyState, Edge, Job, Published, TaskPhase},
};

/// The relation of a job to another one whose results it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    /// The job depends on the source's success, so it counts on complete results.
    AfterSuccess,
    /// The job's dependency accepts a failure of the source, so it can do without a task that failed.
    AfterFailure {
        /// The leader's wall clock at the job's submit, or at the last retry that reran its results.
        since_ms: i64,
    },
    /// The job doesn't depend on the source.
    Independent {
        /// The leader's wall clock at the job's submit.
        submitted_ms: i64,
    },
}

impl State {
    /// The relation of `job` to a job that it reads from.
    pub fn reader(&self, job: u64, source: u64) -> Option<Reader> {
        let job = self.jobs.get(job)?;
        let submitted_ms = job.created_ms;
        let mut edges = job
            .after()
            .iter()
            .filter(|edge| edge.job == source)
            .peekable();

        Some(if edges.peek().is_none() {
            Reader::Independent { submitted_ms }
        } else if edges.all(accepts_failure) {
            let last_retry = job.former_revisions().last();
            let since_ms = last_retry.map_or(submitted_ms, |former| former.replaced_ms);
            Reader::AfterFailure { since_ms }
        } else {
            Reader::AfterSuccess
        })
    }

    /// The leader's wall clock at the grant of a task's current attempt, if that hasn't started its command yet.
    pub fn staging_granted_ms(&self, job: u64, ordinal: u32) -> Option<i64> {
        let lease = self.jobs.get(job)?.records.get(&ordinal)?.lease()?;
        lease.start_ms.is_none().then_some(lease.granted_wall_ms)
    }

    /// The outputs of a task for a reader's attempt that was granted at `granted_ms`: its result, or else a superseded one.
    pub fn outputs_for_reader(
        &self,
        job: u64,
        ordinal: u32,
        reader: Reader,
        granted_ms: i64,
    ) -> Option<TaskOutputs> {
        let job = self.jobs.get(job)?;
        let published = job.last_published(ordinal)?;

        let is_readable = job.is_result(ordinal, &published)
            || granted_ms < readable_until_ms(job, ordinal, &published, reader);
        is_readable.then(|| view_of(job, ordinal, published))
    }

    /// The time before which a reader's attempt must have been granted to get a task's superseded result. `None` if the
    /// task's last publication is its result, or it has none.
    pub fn superseded_until_ms(&self, job: u64, ordinal: u32, reader: Reader) -> Option<i64> {
        let job = self.jobs.get(job)?;
        let published = job.last_published(ordinal)?;
        if job.is_result(ordinal, &published) {
            return None;
        }

        Some(readable_until_ms(job, ordinal, &published, reader))
    }

    /// Whether a task has published outputs, and has ended without success since.
    pub fn has_failed_rerun(&self, job: u64, ordinal: u32) -> bool {
        self.jobs.get(job).is_some_and(|job| {
            let has_failed = matches!(
                job.tasks.place(ordinal),
                TaskPhase::Failed | TaskPhase::Cancelled | TaskPhase::Skipped
            );
            has_failed && job.last_published(ordinal).is_some()
        })
    }

    /// Whether a reader may get superseded results of a job even after that job has ended.
    pub fn may_stay_superseded(&self, job: u64) -> bool {
        let Some(job) = self.jobs.get(job) else {
            return false;
        };

        // A rerun of results always adds a revision.
        job.revision() > 0 && job.state() != JobState::Succeeded
    }
}

fn accepts_failure(edge: &Edge) -> bool {
    let has_failing_code = edge.exit_codes.iter().any(|code| *code != 0);
    has_failing_code || edge.bearing(JobState::Failed, None) == DependencyState::Met
}

/// The end of the grants that get a superseded publication; `i64::MAX` while there is no end.
fn readable_until_ms(job: &Job, ordinal: u32, published: &Published, reader: Reader) -> i64 {
    let emptied_ms = emptied_ms(job, ordinal, published).unwrap_or(i64::MAX);
    let Some(failed_ms) = rerun_failed_ms(job, ordinal, published) else {
        return emptied_ms;
    };

    let outlasts_failure = match reader {
        Reader::AfterSuccess => true,
        Reader::AfterFailure { since_ms } => {
            Some(since_ms) <= superseding_retry_ms(job, ordinal, published)
        }
        Reader::Independent { submitted_ms } => submitted_ms < failed_ms,
    };
    if outlasts_failure {
        emptied_ms
    } else {
        emptied_ms.min(failed_ms)
    }
}

/// The time of the retry that superseded a publication, or of a later one that came before the task's next attempt.
fn superseding_retry_ms(job: &Job, ordinal: u32, published: &Published) -> Option<i64> {
    let latest_ms = withdrawn_ms(job, ordinal, &job.facts(ordinal), published)?;
    let earliest_ms = published.published_ms.unwrap_or(job.created_ms);

    // Such a retry adds a revision, unless the job has as many as it may.
    let retries = job.former_revisions().iter().map(|one| one.replaced_ms);
    let candidates = retries.filter(|wall_ms| (earliest_ms..=latest_ms).contains(wall_ms));
    Some(candidates.max().unwrap_or(latest_ms))
}

/// The time at which the task succeeded again without outputs. Older rules record only the grant of that attempt.
fn emptied_ms(job: &Job, ordinal: u32, published: &Published) -> Option<i64> {
    published.emptied_ms.or_else(|| {
        let facts = job.facts(ordinal).into_iter();
        let mut later = facts.filter(|fact| fact.attempt > published.attempt);
        let success = later.find(|fact| fact.place == TaskPhase::Succeeded)?;
        Some(success.granted_wall_ms)
    })
}

/// The time at which a rerun of the task first ended without success.
fn rerun_failed_ms(job: &Job, ordinal: u32, published: &Published) -> Option<i64> {
    if published.rerun_failed_ms.is_some() {
        return published.rerun_failed_ms;
    }

    match job.tasks.place(ordinal) {
        TaskPhase::Pending | TaskPhase::Active | TaskPhase::Blocked | TaskPhase::Succeeded => None,
        // Waiting tasks are cancelled and skipped in bulk, so only their job has a time. Older rules record none at all.
        TaskPhase::Failed | TaskPhase::Cancelled | TaskPhase::Skipped => {
            let stopped_ms = job.extra.as_deref().and_then(|extra| extra.stopped_ms);
            let withdrawn_ms = withdrawn_ms(job, ordinal, &job.facts(ordinal), published);
            stopped_ms.max(withdrawn_ms).or(Some(job.created_ms))
        }
    }
}
