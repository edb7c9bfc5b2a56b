//! Reads all ended jobs and tasks page by page, whether or not they were ever in an outbox.

use std::sync::Arc;

use proto::v1::{Destination, LoadAccountingRequest, TaskState};
use scheduler::{Detail, UnsentEnd};

use super::{
    End, HistoryError,
    ends::{Reader, WantedEnd},
};
use crate::threads::inbox::Inbox;

/// Jobs and tasks in one page.
const PAGE: usize = 500;
const ENDED: [TaskState; 4] = [
    TaskState::Succeeded,
    TaskState::Failed,
    TaskState::Cancelled,
    TaskState::Skipped,
];

/// A page of ends from the state and the history, newest job first, and the start of the next page. A page may be empty.
pub async fn ended_page(
    inbox: &Inbox,
    from: LoadAccountingRequest,
    with_tasks: bool,
) -> Result<(Vec<End>, Option<LoadAccountingRequest>), HistoryError> {
    let state = Arc::new(
        inbox
            .ask_state()
            .await
            .map_err(|_| HistoryError::Stopping)?,
    );
    let newest = if from.job_id == 0 {
        u64::MAX
    } else {
        from.job_id
    };
    let jobs: Vec<u64> = state.job_ids_from(newest).take(PAGE + 1).collect();
    let mut reader = Reader::new(Destination::Accounting);
    let mut wanted = Vec::new();
    let mut next = None;
    for job in jobs {
        // The ordinal at which the next page continues, if this one ends here.
        let mut rest = (wanted.len() >= PAGE).then_some(0);
        if rest.is_none()
            && with_tasks
            && let Some(source) = reader.source(inbox, &state, job, Detail::Tasks).await?
        {
            let first = if job == from.job_id { from.ordinal } else { 0 };
            let (ordinals, more) = source
                .ordinals(job, &[], &ENDED, first, PAGE - wanted.len())
                .unwrap_or_default();
            wanted.extend(
                ordinals
                    .into_iter()
                    .map(|ordinal| end_of(job, Some(ordinal))),
            );
            rest = more;
        }
        if let Some(ordinal) = rest {
            next = Some(LoadAccountingRequest {
                job_id: job,
                ordinal,
            });
            break;
        }
        wanted.push(end_of(job, None));
    }
    Ok((reader.read(inbox, &state, &wanted).await?, next))
}

/// An end that is in no outbox.
fn end_of(job: u64, task: Option<u32>) -> WantedEnd {
    WantedEnd {
        position: 0,
        end: UnsentEnd { job, task },
        copy: None,
    }
}
