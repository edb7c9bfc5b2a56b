//! One watch: its selection of jobs, and its pending changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use proto::{
    internal::{OrdinalRange, Refusal, call_response},
    v1::{self, WatchJobsResponse},
};
use scheduler::{State, Visibility};

use crate::{
    core::context::Context,
    history::{History, detail_of},
    jobs::answers::AnswerCache,
    limits,
    messages::CallId,
    refusal,
    watches::flow_control::UnreadMessages,
};

/// The approximate bytes of one task in a message, its answer not counted.
const TASK_BYTES: usize = 200;

/// A change that a watch may show.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    Job(u64),
    Tasks(u64, OrdinalRange),
}

impl Change {
    pub fn job(self) -> u64 {
        match self {
            Self::Job(job) | Self::Tasks(job, _) => job,
        }
    }

    /// Whether the change may include the end of a job or task.
    fn may_end(self, state: &State) -> bool {
        match self {
            Self::Job(job) => state.job_has_ended(job),
            Self::Tasks(job, range) => {
                let mut ordinals = range.first..range.first + range.count;
                // A large range is not checked task by task; it is worth a message anyway.
                range.count as usize > limits::MAX_TASKS_CHECKED_FOR_END
                    || ordinals.any(|ordinal| state.task_has_ended(job, ordinal))
            }
        }
    }
}

/// The jobs that a watch covers.
#[derive(Debug, Clone)]
pub(super) enum WatchScope {
    Jobs(BTreeSet<u64>),
    /// The jobs that have all of these labels (possibly none), limited to the caller's sight if there is one.
    Labels {
        labels: BTreeMap<String, String>,
        sight: Option<Visibility>,
    },
}

impl WatchScope {
    /// The watch's cost against its caller's share.
    pub fn size(&self) -> usize {
        match self {
            Self::Jobs(jobs) => jobs.len(),
            // Every change is compared with each watch without labels, so there must be few of them.
            Self::Labels { labels, .. } if labels.is_empty() => limits::WATCHED_JOBS,
            Self::Labels { labels, .. } => labels.len(),
        }
    }

    /// Whether the watch covers this job, as far as the state knows it.
    pub fn includes(&self, job: u64, state: &State) -> bool {
        match self {
            Self::Jobs(jobs) => jobs.contains(&job),
            Self::Labels { labels, sight } => {
                has_labels(state, job, labels)
                    && sight
                        .as_ref()
                        .is_none_or(|sight| is_in_sight(state, job, sight))
            }
        }
    }

    /// Whether the watch's sight, if it has one, covers the jobs of this owner in this queue.
    pub fn may_see(&self, owner: &str, queue: &str) -> bool {
        match self {
            Self::Labels {
                sight: Some(sight), ..
            } => sight.includes(owner, queue),
            Self::Labels { sight: None, .. } | Self::Jobs(_) => true,
        }
    }
}

/// Whether a job is in the state and has all of these labels.
fn has_labels(state: &State, job: u64, wanted: &BTreeMap<String, String>) -> bool {
    let Some(labels) = state.labels(job) else {
        return false;
    };
    wanted
        .iter()
        .all(|(name, value)| labels.get(name) == Some(value))
}

fn is_in_sight(state: &State, job: u64, sight: &Visibility) -> bool {
    state
        .whose(job)
        .is_some_and(|(owner, queue)| sight.includes(owner, queue))
}

#[derive(Debug)]
pub(super) struct Watcher {
    scope: WatchScope,
    /// Whether the watch shows tasks as well as jobs.
    tasks: bool,
    /// The name of the watch's caller.
    caller: Arc<str>,
    unread: UnreadMessages,
    changed_jobs: BTreeSet<u64>,
    changed_tasks: BTreeMap<u64, Vec<OrdinalRange>>,
    /// The number of jobs in `changed_jobs` plus ranges in `changed_tasks`.
    pending_changes: usize,
    /// The longest time that changes other than ends may be delayed for batching.
    patience_ms: u64,
    /// The local time at which the pending changes must be sent.
    due_ms: Option<u64>,
    /// Changes were lost, so the next message is a reset.
    needs_reset: bool,
}

impl Watcher {
    pub fn new(scope: WatchScope, caller: Arc<str>, tasks: bool, patience_ms: u64) -> Self {
        Self {
            scope,
            tasks,
            caller,
            unread: UnreadMessages::default(),
            changed_jobs: BTreeSet::new(),
            changed_tasks: BTreeMap::new(),
            pending_changes: 0,
            patience_ms,
            due_ms: None,
            needs_reset: false,
        }
    }

    pub fn scope(&self) -> &WatchScope {
        &self.scope
    }

    pub fn caller(&self) -> &Arc<str> {
        &self.caller
    }

    pub fn pending_changes(&self) -> usize {
        self.pending_changes
    }

    pub fn taken(&mut self, count: u32, now_ms: u64) {
        self.unread.taken(count, now_ms);
    }

    /// Adds a change to the pending ones, and makes them due: after the watch's patience, or at once for an end.
    pub fn note(&mut self, change: Change, state: &State, now_ms: u64) {
        match change {
            Change::Job(job) => {
                if self.changed_jobs.insert(job) {
                    self.pending_changes += 1;
                }
            }
            Change::Tasks(job, range) if self.tasks => {
                // Joining ranges may lower their number.
                let ranges = self.changed_tasks.entry(job).or_default();
                let before = ranges.len();
                add_range(ranges, range);
                self.pending_changes = self.pending_changes + ranges.len() - before;
            }
            Change::Tasks(..) => return,
        }

        let may_wait = self.patience_ms > 0 && !change.may_end(state);
        let due_ms = if may_wait {
            now_ms + self.patience_ms
        } else {
            now_ms
        };
        if self.due_ms.is_none_or(|scheduled_ms| due_ms < scheduled_ms) {
            self.due_ms = Some(due_ms);
        }
    }

    fn has_news(&self) -> bool {
        !self.changed_jobs.is_empty() || !self.changed_tasks.is_empty()
    }

    /// Recounts the pending changes after some were sent.
    fn count_pending_changes(&mut self) {
        self.pending_changes =
            self.changed_jobs.len() + self.changed_tasks.values().map(Vec::len).sum::<usize>();
    }

    /// Drops the pending changes and schedules a reset.
    pub fn drop_changes(&mut self, now_ms: u64) {
        self.changed_jobs.clear();
        self.changed_tasks.clear();
        self.pending_changes = 0;
        self.schedule_reset(now_ms);
    }

    /// Schedules a reset, which tells the caller to read the current state again.
    pub fn schedule_reset(&mut self, now_ms: u64) {
        self.needs_reset = true;
        self.due_ms = Some(now_ms);
    }

    /// Whether a message is due, and the caller has space for it.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.due_ms.is_some_and(|due| due <= now_ms) && self.unread.has_space()
    }

    /// Whether changes are pending, and the caller has read nothing for too long.
    pub fn is_abandoned(&self, now_ms: u64) -> bool {
        self.due_ms.is_some() && self.unread.is_forgotten(now_ms)
    }

    /// Sends the next message, which shows the state at `index`, or ends a watch that can't go on.
    pub fn feed(
        &mut self,
        context: &mut Context,
        history: &mut History,
        answers: &AnswerCache,
        call: CallId,
        index: u64,
    ) {
        let now_ms = context.now_ms();
        if self.is_abandoned(now_ms) {
            return context.finish(call, Err(refusal::not_read()));
        }
        if let Some(job) = self.removed_untold(context.state()) {
            return context.finish(call, Err(refusal::job_not_found(job)));
        }

        // The end of a job that was removed meanwhile can't be told any more: the reader has to list again.
        let state = context.state();
        if self.changed_jobs.iter().any(|job| state.was_removed(*job)) {
            self.drop_changes(now_ms);
        }
        if self.needs_reset {
            self.needs_reset = false;
            self.send_reset(context, history, call, index);
        }

        if !self.has_news() {
            self.due_ms = None;
            return;
        }
        if self.has_or_fetches_jobs(context, history, call) {
            self.send_changes(context, history, answers, call, index);
        }
    }

    /// Whether all changed jobs can be shown now. A job that has ended may have moved to the history before the reader
    /// heard of it; then it is fetched, and the watch is fed later.
    fn has_or_fetches_jobs(
        &self,
        context: &mut Context,
        history: &mut History,
        call: CallId,
    ) -> bool {
        if context.state().moved_jobs() == 0 {
            return true;
        }

        let jobs = self.changed_jobs.iter().chain(self.changed_tasks.keys());
        history.has_or_fetches(context, call, jobs.copied(), detail_of(self.tasks))
    }

    /// Sends as many pending changes as fit into one message.
    fn send_changes(
        &mut self,
        context: &mut Context,
        history: &mut History,
        answers: &AnswerCache,
        call: CallId,
        index: u64,
    ) {
        let mut message = WatchJobsResponse {
            index,
            ..WatchJobsResponse::default()
        };

        let mut bytes = self.add_changed_tasks(&mut message, context, history, answers, call);
        // A job's end is sent last, so that a reader who sees it has seen all of its tasks.
        if self.changed_tasks.is_empty() {
            bytes += self.add_changed_jobs(&mut message, context, history, call);
        }
        self.count_pending_changes();

        // Only a message with all changes gets a token: resuming from another one would skip the unsent changes.
        if !self.has_news() {
            message.resume_token = resume_token(context, index);
            self.due_ms = None;
            // Jobs in the history don't change any more: those fetched for this watch are shown, and not needed again.
            history.remove(call);
        }

        self.unread.sent(bytes, context.now_ms());
        context.respond(call, call_response::Response::WatchJobs(message));
    }

    /// Moves one page of the pending tasks into a message, with their answers. Returns their approximate bytes.
    fn add_changed_tasks(
        &mut self,
        message: &mut WatchJobsResponse,
        context: &Context,
        history: &History,
        answers: &AnswerCache,
        call: CallId,
    ) -> usize {
        let mut page = Vec::new();
        while page.len() < limits::MAX_PAGE_SIZE
            && let Some((job, ranges)) = self.changed_tasks.pop_first()
        {
            let (now, later) = split_ranges(ranges, limits::MAX_PAGE_SIZE - page.len());
            if !later.is_empty() {
                self.changed_tasks.insert(job, later);
            }

            let state = history.state_for(context, call, job);
            for ordinal in now.iter().flat_map(|range| range.first..end_of(range)) {
                if let Some(task) = state.task(job, ordinal, false) {
                    page.push((ordinal, task));
                }
            }
        }

        answers.tell(&mut page, limits::MAX_WATCH_ANSWERS_BYTES);
        message.tasks = page.into_iter().map(|(_, task)| task).collect();
        message.tasks.iter().map(approximate_bytes).sum()
    }

    /// Moves pending jobs into a message until it is full. Returns their bytes.
    fn add_changed_jobs(
        &mut self,
        message: &mut WatchJobsResponse,
        context: &Context,
        history: &History,
        call: CallId,
    ) -> usize {
        let mut bytes = 0;
        while bytes < limits::MAX_WATCH_JOBS_BYTES
            && let Some(id) = self.changed_jobs.pop_first()
        {
            if let Some(job) = history.state_for(context, call, id).job(id) {
                bytes += job.encoded_len();
                message.jobs.push(job);
            }
        }
        bytes
    }

    /// A job, watched by number, that was removed before its end was told: the caller would wait for that for ever.
    fn removed_untold(&self, state: &State) -> Option<u64> {
        let WatchScope::Jobs(all) = &self.scope else {
            return None;
        };
        let untold = if self.needs_reset {
            all
        } else {
            &self.changed_jobs
        };
        untold.iter().copied().find(|job| state.was_removed(*job))
    }

    /// Sends a reset, with the current state of jobs watched by number.
    pub fn send_reset(
        &mut self,
        context: &mut Context,
        history: &History,
        call: CallId,
        index: u64,
    ) {
        let jobs: Vec<v1::Job> = match &self.scope {
            WatchScope::Jobs(jobs) => jobs
                .iter()
                .filter_map(|job| history.state_for(context, call, *job).job(*job))
                .collect(),
            WatchScope::Labels { .. } => Vec::new(),
        };
        let bytes = jobs.iter().map(|job| job.encoded_len()).sum();
        self.unread.sent(bytes, context.now_ms());

        let reset = WatchJobsResponse {
            resume_token: resume_token(context, index),
            index,
            reset: true,
            jobs,
            tasks: Vec::new(),
        };
        context.respond(call, call_response::Response::WatchJobs(reset));
    }
}

fn approximate_bytes(task: &v1::Task) -> usize {
    TASK_BYTES + task.answer.as_ref().map_or(0, Bytes::len)
}

fn resume_token(context: &Context, index: u64) -> String {
    format!("{}:{index}", context.settings().cluster_id)
}

/// The log index in a resume token; `None` for an empty token. Refuses a token that this grid didn't issue.
pub(super) fn resume_index(context: &Context, token: &str) -> Result<Option<u64>, Refusal> {
    if token.is_empty() {
        return Ok(None);
    }

    if let Some((cluster, digits)) = token.rsplit_once(':')
        && cluster == context.settings().cluster_id
        && let Ok(index) = digits.parse()
    {
        return Ok(Some(index));
    }

    let message = "the resume token is not from this grid";
    let hint = "start again without a token";
    Err(refusal::invalid("resume_token", message, hint))
}

/// Adds a range to a sorted list of non-adjacent ranges, and joins it with those that it overlaps or touches.
fn add_range(ranges: &mut Vec<OrdinalRange>, range: OrdinalRange) {
    let mut first = range.first;
    let mut end = end_of(&range);

    let from = ranges.partition_point(|known| end_of(known) < first);
    let to = ranges.partition_point(|known| known.first <= end);
    if from < to {
        first = first.min(ranges[from].first);
        end = end.max(end_of(&ranges[to - 1]));
    }

    ranges.splice(from..to, [OrdinalRange::run(first, end - first)]);
}

/// The ordinal after a range's last.
fn end_of(range: &OrdinalRange) -> u32 {
    range.first + range.count
}

/// The first `capacity` ordinals, and the rest.
fn split_ranges(
    ranges: Vec<OrdinalRange>,
    capacity: usize,
) -> (Vec<OrdinalRange>, Vec<OrdinalRange>) {
    let mut now = Vec::new();
    let mut later = Vec::new();
    let mut left = u32::try_from(capacity).unwrap_or(u32::MAX);
    for range in ranges {
        let count = range.count.min(left);
        left -= count;
        if count > 0 {
            now.push(OrdinalRange::run(range.first, count));
        }
        if count < range.count {
            later.push(OrdinalRange::run(range.first + count, range.count - count));
        }
    }
    (now, later)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u32, count: u32) -> OrdinalRange {
        OrdinalRange::run(first, count)
    }

    #[test]
    fn ranges_that_touch_are_joined() {
        let mut ranges = Vec::new();
        for added in [
            range(5, 2),
            range(0, 1),
            range(1, 2),
            range(10, 1),
            range(4, 3),
        ] {
            add_range(&mut ranges, added);
        }
        assert_eq!(ranges, [range(0, 3), range(4, 3), range(10, 1)]);
        add_range(&mut ranges, range(0, 20));
        assert_eq!(ranges, [range(0, 20)]);
    }

    #[test]
    fn a_message_takes_what_fits_and_leaves_the_rest() {
        let split = split_ranges(vec![range(0, 3), range(10, 5)], 5);
        assert_eq!(split, (vec![range(0, 3), range(10, 2)], vec![range(12, 3)]));
    }
}
