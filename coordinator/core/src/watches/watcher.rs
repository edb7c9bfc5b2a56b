//! One watch: its selection of jobs, and its pending changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use proto::{
    internal::{OrdinalRange, call_response},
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
    Labels(BTreeMap<String, String>, Option<Visibility>),
}

impl WatchScope {
    /// The watch's cost against its caller's share.
    pub fn size(&self) -> usize {
        match self {
            Self::Jobs(jobs) => jobs.len(),
            // Every change is compared with each watch without labels, so there must be few of them.
            Self::Labels(labels, _) if labels.is_empty() => limits::WATCHED_JOBS,
            Self::Labels(labels, _) => labels.len(),
        }
    }

    /// Whether the watch covers this job, as far as the state knows it.
    pub fn includes(&self, job: u64, state: &State) -> bool {
        match self {
            Self::Jobs(jobs) => jobs.contains(&job),
            Self::Labels(scope, sight) => {
                let has = |labels: &BTreeMap<String, String>| {
                    scope
                        .iter()
                        .all(|(name, value)| labels.get(name) == Some(value))
                };
                let seen = |sight: &Visibility| {
                    state
                        .whose(job)
                        .is_some_and(|(owner, queue)| sight.includes(owner, queue))
                };
                state.labels(job).is_some_and(has) && sight.as_ref().is_none_or(seen)
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Watcher {
    scope: WatchScope,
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

    pub fn note(&mut self, change: Change, state: &State, now_ms: u64) {
        match change {
            Change::Job(job) => self.pending_changes += usize::from(self.changed_jobs.insert(job)),
            Change::Tasks(job, range) if self.tasks => {
                let ranges = self.changed_tasks.entry(job).or_default();
                let before = ranges.len();
                add_range(ranges, range);
                self.pending_changes = self.pending_changes + ranges.len() - before;
            }
            Change::Tasks(..) => return,
        }
        let patience_ms = if self.patience_ms > 0 && change.may_end(state) {
            0
        } else {
            self.patience_ms
        };
        let due_ms = now_ms + patience_ms;
        self.due_ms = Some(self.due_ms.map_or(due_ms, |due| due.min(due_ms)));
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
        (self.changed_jobs, self.changed_tasks, self.pending_changes) =
            (BTreeSet::new(), BTreeMap::new(), 0);
        self.schedule_reset(now_ms);
    }

    /// Schedules a reset, which tells the caller to read the current state again.
    pub fn schedule_reset(&mut self, now_ms: u64) {
        (self.needs_reset, self.due_ms) = (true, Some(now_ms));
    }

    /// Whether a message is due, and the caller has room for it.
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
            context.finish(call, Err(refusal::not_read()));
            return;
        }
        if let Some(job) = self.removed_untold(context.state()) {
            context.finish(call, Err(refusal::job_not_found(job)));
            return;
        }
        // The end of a job that was removed meanwhile can't be told any more: the reader has to list again.
        if self
            .changed_jobs
            .iter()
            .any(|job| context.state().was_removed(*job))
        {
            self.drop_changes(now_ms);
        }
        if std::mem::take(&mut self.needs_reset) {
            self.send_reset(context, history, call, index);
        }
        if !self.has_news() {
            self.due_ms = None;
            return;
        }
        if context.state().moved_jobs() > 0 {
            // A job that has ended may have moved to the history before the reader had room to hear of it.
            let changed = self
                .changed_jobs
                .iter()
                .chain(self.changed_tasks.keys())
                .copied();
            let changed: Vec<u64> = changed.collect();
            let detail = detail_of(self.tasks);
            if !history.has_or_fetches(context, call, changed, detail) {
                return;
            }
        }
        let mut tasks = Vec::new();
        while tasks.len() < limits::MAX_PAGE_SIZE
            && let Some((job, ranges)) = self.changed_tasks.pop_first()
        {
            let capacity = limits::MAX_PAGE_SIZE - tasks.len();
            let (now, later) = split_ranges(ranges, capacity);
            if !later.is_empty() {
                self.changed_tasks.insert(job, later);
            }
            let ordinals = now
                .iter()
                .flat_map(|range| range.first..range.first + range.count);
            let state = history.state_for(context, call, job);
            tasks.extend(
                ordinals.filter_map(|ordinal| Some((ordinal, state.task(job, ordinal, false)?))),
            );
        }
        answers.tell(&mut tasks, limits::MAX_WATCH_ANSWERS_BYTES);
        let tasks: Vec<v1::Task> = tasks.into_iter().map(|(_, task)| task).collect();
        let answer_bytes = tasks
            .iter()
            .filter_map(|task| task.answer.as_ref())
            .map(Bytes::len)
            .sum::<usize>();
        let mut jobs = Vec::new();
        let mut job_bytes = 0;
        // A job's end is sent last, so that a reader who sees it has seen all of its tasks.
        while self.changed_tasks.is_empty()
            && job_bytes < limits::MAX_WATCH_JOBS_BYTES
            && let Some(job) = self.changed_jobs.pop_first()
        {
            let state = history.state_for(context, call, job);
            jobs.extend(state.job(job).inspect(|job| job_bytes += job.encoded_len()));
        }
        self.count_pending_changes();
        // A partial message gets no token: resuming from it would skip the unsent changes.
        let whole = !self.has_news();
        if whole {
            self.due_ms = None;
            // Jobs in the history don't change any more: those fetched for this watch are shown, and not needed again.
            history.remove(call);
        }
        self.unread
            .sent(answer_bytes + job_bytes + TASK_BYTES * tasks.len(), now_ms);
        let resume_token = if whole {
            resume_token(context, index)
        } else {
            String::new()
        };
        let response = WatchJobsResponse {
            resume_token,
            index,
            reset: false,
            jobs,
            tasks,
        };
        context.respond(call, call_response::Response::WatchJobs(response));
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
            WatchScope::Labels(..) => Vec::new(),
        };
        let resume_token = resume_token(context, index);
        self.unread.sent(
            jobs.iter().map(|job| job.encoded_len()).sum(),
            context.now_ms(),
        );
        let reset = WatchJobsResponse {
            resume_token,
            index,
            reset: true,
            jobs,
            tasks: Vec::new(),
        };
        context.respond(call, call_response::Response::WatchJobs(reset));
    }
}

fn resume_token(context: &Context, index: u64) -> String {
    format!("{}:{index}", context.settings().cluster_id)
}

pub(super) fn resume_index(context: &Context, token: &str) -> Result<Option<u64>, ()> {
    if token.is_empty() {
        return Ok(None);
    }
    let (cluster, index) = token.rsplit_once(':').ok_or(())?;
    if cluster != context.settings().cluster_id {
        return Err(());
    }
    index.parse().map(Some).map_err(|_| ())
}

/// Adds a range to a sorted list of non-adjacent ranges.
fn add_range(ranges: &mut Vec<OrdinalRange>, range: OrdinalRange) {
    let mut first = range.first;
    let mut end = range.first + range.count;
    let from = ranges.partition_point(|known| known.first + known.count < first);
    let to = ranges.partition_point(|known| known.first <= end);
    if let Some(touching) = ranges.get(from..to).filter(|touching| !touching.is_empty()) {
        first = first.min(touching[0].first);
        end = end.max(touching[touching.len() - 1].first + touching[touching.len() - 1].count);
    }
    ranges.splice(from..to, [OrdinalRange::run(first, end - first)]);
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
