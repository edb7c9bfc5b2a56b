//! Reads the jobs and tasks that the outbox names, from the state or from the history.

use std::sync::Arc;

use proto::v1::{Job, Task};
use scheduler::{Detail, Notice, State, UnsentEnd};
use tokio::task::spawn_blocking;

use super::{DeliveryError, slots::SkippedSlot};
use crate::threads::inbox::Inbox;

/// Ends in one round.
const ROUND: usize = 500;

/// The end of a job, or of one of its tasks.
pub struct End {
    pub job: Arc<Job>,
    pub task: Option<Task>,
}

/// A cursor in the outbox.
#[derive(Default)]
pub struct Reader {
    position: u64,
    /// The job last read from the history: the tasks of a large array take many rounds.
    moved: Option<((u64, Detail), State)>,
}

impl Reader {
    /// All ends below this position were handed out, here or by an earlier leader.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The next round; absent when nothing waits. An error leaves the cursor where it was.
    pub async fn next(&mut self, inbox: &Inbox) -> Result<Option<(Vec<End>, Vec<SkippedSlot>)>, DeliveryError> {
        // The channel closes only when the process is ending.
        let Ok(state) = inbox.ask_state().await else { return Ok(None) };
        let (mut round, mut slots, mut last) = (Vec::new(), Vec::new(), None);
        for (position, notice) in state.outbox().since(self.position).take(ROUND) {
            last = Some(position);
            match notice {
                Notice::End(end) => round.push(end),
                Notice::Slot { schedule, run } => slots.extend(SkippedSlot::read(&state, schedule, run)),
            }
        }
        let Some(last) = last else {
            self.moved = None;
            return Ok(None);
        };
        round.sort_unstable_by_key(|end| (end.job, end.task.is_none(), end.task));
        round.dedup();
        let mut ends = Vec::new();
        for of_job in round.chunk_by(|one, other| one.job == other.job) {
            let id = of_job[0].job;
            if state.gone(id).is_none() {
                ends.extend(read(&state, of_job));
                continue;
            }
            let wanted = (id, if of_job[0].task.is_some() { Detail::Tasks } else { Detail::Record });
            if self.moved.as_ref().is_none_or(|(held, _)| *held != wanted) {
                self.moved = bring(inbox, &state, wanted).await?.map(|alone| (wanted, alone));
            }
            ends.extend(self.moved.iter().flat_map(|(_, alone)| read(alone, of_job)));
        }
        self.position = last + 1;
        Ok(Some((ends, slots)))
    }
}

/// Reads these ends of one job. A job or task that a retry has reopened is skipped: its next end is sent instead.
fn read(state: &State, of_job: &[UnsentEnd]) -> Vec<End> {
    let Some(job) = state.job(of_job[0].job).map(Arc::new) else { return Vec::new() };
    let end = |unsent: &UnsentEnd| {
        let (task, ended) = match unsent.task {
            None => (None, state.job_has_ended(job.id)),
            Some(ordinal) => (Some(state.task(job.id, ordinal, true)?), state.task_has_ended(job.id, ordinal)),
        };
        ended.then(|| End { job: Arc::clone(&job), task })
    };
    of_job.iter().filter_map(end).collect()
}

/// A job of the history, alone in a state; absent if its segments hold it no more.
async fn bring(inbox: &Inbox, state: &State, (job, detail): (u64, Detail)) -> Result<Option<State>, DeliveryError> {
    let segment = |number: u32| Some((number, state.segments().get(number.checked_sub(1)? as usize)?.clone()));
    let segments = state.segments_of(job, detail).filter_map(segment).collect();
    let archives = inbox.ask_archives(segments).await.ok().flatten().ok_or(DeliveryError::History { job })?;
    let state = state.clone();
    let brought = spawn_blocking(move || state.brought(job, &archives, detail)).await;
    brought.ok().and_then(Result::ok).ok_or(DeliveryError::History { job })
}
