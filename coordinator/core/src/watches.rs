//! Watches: streams of changes that resume from a token after any break.
//!
//! Every replica keeps which jobs and tasks changed at the newest indexes, so that the next leader can go on where the
//! last one stopped. A message shows each changed job and task as it stands at the message's index: what a slow reader
//! missed in between is joined, so that no reader makes memory grow.

pub(crate) mod flow_control;
mod watcher;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use proto::{
    ErrorReason,
    internal::Refusal,
    v1::{WatchJobsRequest, watch_jobs_request::Owners},
};
use scheduler::{Event, State, Visibility};

use self::watcher::{Change, WatchScope, Watcher, resume_index};
use crate::{
    auth::authorization::{Action, Permission, Rights},
    calls::{CallOrigin, leave, share},
    core::context::Context,
    history::History,
    jobs::{answers::AnswerCache, submission::duration_ms},
    limits,
    messages::CallId,
    observer::Work,
    refusal::{self, invalid},
};

/// Watches by labels, indexed by the name and value of their first label.
type ByLabel = BTreeMap<String, BTreeMap<String, BTreeSet<CallId>>>;

/// The recent changes, and the watches that are fed from them.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    recent: VecDeque<RecentChange>,
    /// Every change above this index is in `recent`.
    complete_above: u64,
    /// Highest index that was noted.
    noted: u64,
    watchers: BTreeMap<CallId, Watcher>,
    by_job: BTreeMap<u64, BTreeSet<CallId>>,
    by_label: ByLabel,
    /// Watches by owners alone, which any change may concern.
    by_owner: BTreeSet<CallId>,
    /// The number of jobs and labels that each caller's watches name.
    by_caller: BTreeMap<Arc<str>, usize>,
}

/// A change, and the index of the entry that made it.
#[derive(Debug)]
struct RecentChange {
    index: u64,
    change: Change,
}

/// Watching tasks needs the right to read, because their ends carry their output.
fn action_of(request: &WatchJobsRequest) -> Action {
    if request.tasks {
        Action::Read
    } else {
        Action::See
    }
}

/// The caller must be allowed to see every job that is named; other watches are filtered instead.
pub(crate) fn permission_for(request: &WatchJobsRequest) -> Permission {
    if request.job_ids.is_empty() {
        Permission::AnyRole
    } else {
        Permission::Jobs(action_of(request), request.job_ids.clone())
    }
}

/// The jobs that a watch request selects: by their numbers, or else by labels and owners.
fn scope_of(
    request: &WatchJobsRequest,
    caller: &str,
    rights: &Rights,
) -> Result<WatchScope, Refusal> {
    let jobs = request.job_ids.len();
    let labels = request.labels.len();

    let is_by_number = labels == 0 && request.owners() == Owners::Unspecified;
    if is_by_number {
        if jobs == 0 || jobs > limits::WATCHED_JOBS {
            let message = format!("{jobs} jobs in one watch, 1 to {}", limits::WATCHED_JOBS);
            let hint = "open several watches, or watch by labels";
            return Err(invalid("job_ids", message, hint));
        }
        return Ok(WatchScope::Jobs(request.job_ids.iter().copied().collect()));
    }

    if jobs > 0 {
        let field = if labels > 0 { "labels" } else { "owners" };
        let message = format!("jobs are watched by their numbers or by {field}");
        return Err(invalid(field, message, "open two watches"));
    }
    if labels > limits::MAX_WATCHED_LABELS {
        let message = format!(
            "{labels} labels in one watch, {} at most",
            limits::MAX_WATCHED_LABELS
        );
        return Err(invalid("labels", message, "leave some out"));
    }

    let sight = match request.owners() {
        Owners::Caller => Some(Visibility {
            owner: caller.to_owned(),
            queues: Default::default(),
        }),
        Owners::Everyone | Owners::Unspecified => rights.sight(action_of(request)),
    };
    Ok(WatchScope::Labels {
        labels: request.labels.clone().into_iter().collect(),
        sight,
    })
}

fn patience_ms(request: &WatchJobsRequest) -> Result<u64, Refusal> {
    let patience = duration_ms(request.patience.as_ref(), "patience")?.unwrap_or(0);
    if patience > limits::MAX_WATCH_DELAY_MS {
        let message = format!(
            "the batching delay is {patience} ms, {} at most",
            limits::MAX_WATCH_DELAY_MS
        );
        return Err(invalid("patience", message, "give e.g. `20ms`"));
    }
    Ok(patience)
}

/// Whether `total` pending changes of all watches, and `most` of one watch, are within the limits.
fn is_within_pending_limits(total: usize, most: usize) -> bool {
    total <= limits::MAX_PENDING_CHANGES && most <= limits::MAX_PENDING_CHANGES_PER_WATCH
}

impl Watches {
    /// Starts with no record of the changes up to `index`.
    pub(crate) fn beginning(index: u64) -> Self {
        Self {
            complete_above: index,
            noted: index,
            ..Self::default()
        }
    }

    /// Records the changes of an entry, and adds each to the watches that cover it. `state` has the entry applied.
    pub(crate) fn note(&mut self, index: u64, events: &[Event], state: &State, now_ms: u64) {
        self.noted = index;

        for event in events {
            let change = match event {
                Event::JobChanged { job, .. } => Change::Job(*job),
                Event::TasksChanged { job, tasks, .. } => Change::Tasks(*job, *tasks),
                _ => continue,
            };
            self.recent.push_back(RecentChange { index, change });

            self.note_by_job(change, state, now_ms);
            self.note_by_label(change, state, now_ms);
            self.note_by_owner(change, state, now_ms);
        }

        while self.recent.len() > limits::MAX_RECENT_CHANGES
            && let Some(oldest) = self.recent.pop_front()
        {
            self.complete_above = oldest.index;
        }
    }

    fn note_by_job(&mut self, change: Change, state: &State, now_ms: u64) {
        let Some(calls) = self.by_job.get(&change.job()) else {
            return;
        };

        for call in calls {
            if let Some(watcher) = self.watchers.get_mut(call) {
                watcher.note(change, state, now_ms);
            }
        }
    }

    fn note_by_label(&mut self, change: Change, state: &State, now_ms: u64) {
        if self.by_label.is_empty() {
            return;
        }
        let Some(labels) = state.labels(change.job()) else {
            // The job moved to the history in the entry that changed it, and its labels with it: any watch may be concerned.
            return self.reset_watches_by_label(now_ms);
        };

        for (name, value) in labels {
            let Some(calls) = self.by_label.get(name).and_then(|values| values.get(value)) else {
                continue;
            };

            // The index knows only a watch's first label, so its whole scope is checked.
            for call in calls {
                if let Some(watcher) = self.watchers.get_mut(call)
                    && watcher.scope().includes(change.job(), state)
                {
                    watcher.note(change, state, now_ms);
                }
            }
        }
    }

    fn reset_watches_by_label(&mut self, now_ms: u64) {
        for call in self.by_label.values().flat_map(BTreeMap::values).flatten() {
            if let Some(watcher) = self.watchers.get_mut(call) {
                watcher.schedule_reset(now_ms);
            }
        }
    }

    fn note_by_owner(&mut self, change: Change, state: &State, now_ms: u64) {
        if self.by_owner.is_empty() {
            return;
        }
        let whose = state.whose(change.job());

        for call in &self.by_owner {
            let Some(watcher) = self.watchers.get_mut(call) else {
                continue;
            };
            let Some((owner, queue)) = whose else {
                // The job has left the state, and its owner with it: any watch may be concerned.
                watcher.schedule_reset(now_ms);
                continue;
            };

            if watcher.scope().may_see(owner, queue) {
                watcher.note(change, state, now_ms);
            }
        }
    }

    /// Refuses a watch that names more than its caller may watch.
    fn admit(&self, caller: &str, scope: &WatchScope) -> Result<(), Refusal> {
        let mine = self.by_caller.get(caller).copied().unwrap_or_default();
        let all: usize = self.by_caller.values().sum();
        let share = share(limits::MAX_WATCHED_JOBS, all - mine);
        if mine + scope.size() <= share {
            return Ok(());
        }
        let message =
            format!("`{caller}` watches {mine} jobs already, and the current limit is {share}");
        let hint = "end some watches, or watch by labels in place of numbers";
        Err(refusal::refusal(
            refusal::Code::ResourceExhausted,
            ErrorReason::OwnerShare,
            message,
            hint,
        ))
    }

    /// Registers a watch: it counts against its caller's share, and is indexed by its jobs, first label or owners.
    fn add(&mut self, call: CallId, watcher: Watcher) {
        *self.by_caller.entry(watcher.caller().clone()).or_default() += watcher.scope().size();

        match watcher.scope() {
            WatchScope::Jobs(jobs) => {
                for job in jobs {
                    self.by_job.entry(*job).or_default().insert(call);
                }
            }
            WatchScope::Labels { labels, .. } => {
                if let Some((name, value)) = labels.first_key_value() {
                    let values = self.by_label.entry(name.clone()).or_default();
                    values.entry(value.clone()).or_default().insert(call);
                } else {
                    self.by_owner.insert(call);
                }
            }
        }

        self.watchers.insert(call, watcher);
    }

    pub(crate) fn len(&self) -> usize {
        self.watchers.len()
    }

    /// Undoes [`Self::add`], if the call is a watch.
    pub(crate) fn remove(&mut self, call: CallId) {
        let Some(watcher) = self.watchers.remove(&call) else {
            return;
        };

        if let Some(watched) = self.by_caller.get_mut(watcher.caller()) {
            *watched -= watcher.scope().size();
            if *watched == 0 {
                self.by_caller.remove(watcher.caller());
            }
        }

        match watcher.scope() {
            WatchScope::Jobs(jobs) => {
                for job in jobs {
                    leave(&mut self.by_job, job, call);
                }
            }
            WatchScope::Labels { labels, .. } => {
                self.by_owner.remove(&call);
                if let Some((name, value)) = labels.first_key_value()
                    && let Some(values) = self.by_label.get_mut(name)
                {
                    leave(values, value, call);
                    if values.is_empty() {
                        self.by_label.remove(name);
                    }
                }
            }
        }
    }

    pub(crate) fn forget_watchers(&mut self) {
        let recent = std::mem::take(&mut self.recent);
        *self = Self {
            recent,
            complete_above: self.complete_above,
            ..Self::beginning(self.noted)
        };
    }

    pub(crate) fn taken(&mut self, call: CallId, count: u32, now_ms: u64) {
        if let Some(watcher) = self.watchers.get_mut(&call) {
            watcher.taken(count, now_ms);
        }
    }

    /// Resets the watches with the most pending changes until all are within the limits.
    fn bound_pending_changes(&mut self, now_ms: u64) {
        let mut total = 0;
        let mut most = 0;
        for watcher in self.watchers.values() {
            total += watcher.pending_changes();
            most = most.max(watcher.pending_changes());
        }
        if is_within_pending_limits(total, most) {
            return;
        }

        while let Some(fullest) = self
            .watchers
            .values_mut()
            .max_by_key(|watcher| watcher.pending_changes())
        {
            if is_within_pending_limits(total, fullest.pending_changes()) {
                return;
            }
            total -= fullest.pending_changes();
            fullest.drop_changes(now_ms);
        }
    }

    /// Begins a watch. It resumes from its token if all changes since then are known, and otherwise begins with a reset.
    pub(crate) fn watch(
        &mut self,
        context: &mut Context,
        history: &History,
        origin: &CallOrigin,
        request: &WatchJobsRequest,
    ) -> Result<(), Refusal> {
        let call = origin.call;
        let rights = Rights::of(context.state(), &origin.caller);
        let scope = scope_of(request, &origin.caller.name, &rights)?;
        let patience_ms = patience_ms(request)?;
        let resume_index = resume_index(context, &request.resume_token)?;

        for &job in &request.job_ids {
            if history.state_for(context, call, job).job(job).is_none() {
                return Err(refusal::job_not_found(job));
            }
        }

        // A task's watch counts against its worker, who opened the call.
        let caller = context
            .calls()
            .caller(call)
            .cloned()
            .unwrap_or_else(|| "".into());
        self.admit(&caller, &scope)?;

        let missed = resume_index.and_then(|index| self.missed(context, &scope, index));
        let mut watcher = Watcher::new(scope, caller, request.tasks, patience_ms);
        if let Some(changes) = missed {
            for change in changes {
                watcher.note(change, context.state(), context.now_ms());
            }
        } else {
            watcher.send_reset(context, history, call, self.noted);
        }

        self.add(call, watcher);
        Ok(())
    }

    /// The changes in this scope above an index; `None` if some of them can't be told any more.
    fn missed(&self, context: &Context, scope: &WatchScope, index: u64) -> Option<Vec<Change>> {
        if index < self.complete_above {
            return None;
        }
        let state = context.state();
        let is_by_label = matches!(scope, WatchScope::Labels { .. });

        // `recent` is sorted by index, so only the changes that the watch missed are scanned.
        let first_missed = self.recent.partition_point(|recent| recent.index <= index);
        let mut missed = Vec::new();
        for &RecentChange { change, .. } in self.recent.range(first_missed..) {
            // The labels of a job in the history aren't known.
            if is_by_label && state.labels(change.job()).is_none() {
                return None;
            }
            if scope.includes(change.job(), state) {
                missed.push(change);
            }
        }
        Some(missed)
    }

    /// Sends each watch its pending changes, if they are due and its caller keeps up. Ends the abandoned watches.
    pub(crate) fn feed(
        &mut self,
        context: &mut Context,
        history: &mut History,
        answers: &AnswerCache,
    ) {
        let now_ms = context.now_ms();
        self.bound_pending_changes(now_ms);

        for (&call, watcher) in &mut self.watchers {
            if watcher.is_due(now_ms) || watcher.is_abandoned(now_ms) {
                context.begin(Work::Call(call));
                watcher.feed(context, history, answers, call, self.noted);
            }
        }
        context.begin(Work::Upkeep);
    }
}
