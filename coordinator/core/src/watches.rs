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
    recent: VecDeque<(u64, Change)>,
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

/// The jobs that a watch request selects.
fn scope_of(
    request: &WatchJobsRequest,
    caller: &str,
    rights: &Rights,
) -> Result<WatchScope, Refusal> {
    let jobs = request.job_ids.len();
    let labels = request.labels.len();
    if labels == 0 && request.owners() == Owners::Unspecified {
        if !(1..=limits::WATCHED_JOBS).contains(&jobs) {
            let message = format!("{jobs} jobs in one watch, 1 to {}", limits::WATCHED_JOBS);
            return Err(invalid(
                "job_ids",
                message,
                "open several watches, or watch by labels",
            ));
        }
        return Ok(WatchScope::Jobs(request.job_ids.iter().copied().collect()));
    }
    if jobs > 0 {
        let field = if labels > 0 { "labels" } else { "owners" };
        return Err(invalid(
            field,
            format!("jobs are watched by their numbers or by {field}"),
            "open two watches",
        ));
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
    Ok(WatchScope::Labels(
        request.labels.clone().into_iter().collect(),
        sight,
    ))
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

impl Watches {
    /// Starts with no record of the changes up to `index`.
    pub(crate) fn beginning(index: u64) -> Self {
        Self {
            complete_above: index,
            noted: index,
            ..Self::default()
        }
    }

    /// Notes what an entry changed; `state` has it applied.
    pub(crate) fn note(&mut self, index: u64, events: &[Event], state: &State, now_ms: u64) {
        self.noted = index;
        for event in events {
            let change = match event {
                Event::JobChanged { job, .. } => Change::Job(*job),
                Event::TasksChanged { job, tasks, .. } => Change::Tasks(*job, *tasks),
                _ => continue,
            };
            self.recent.push_back((index, change));
            for call in self.by_job.get(&change.job()).into_iter().flatten() {
                if let Some(watcher) = self.watchers.get_mut(call) {
                    watcher.note(change, state, now_ms);
                }
            }
            if !self.by_label.is_empty() {
                self.note_by_label(change, state, now_ms);
            }
            if !self.by_owner.is_empty() {
                self.note_by_owner(change, state, now_ms);
            }
        }
        while self.recent.len() > limits::MAX_RECENT_CHANGES
            && let Some((index, _)) = self.recent.pop_front()
        {
            self.complete_above = index;
        }
    }

    fn note_by_label(&mut self, change: Change, state: &State, now_ms: u64) {
        let Some(labels) = state.labels(change.job()) else {
            // The job moved to the history in the entry that changed it, and its labels with it: any watch may be concerned.
            let all = self.by_label.values().flat_map(BTreeMap::values).flatten();
            all.for_each(|call| {
                _ = self
                    .watchers
                    .get_mut(call)
                    .map(|watcher| watcher.schedule_reset(now_ms))
            });
            return;
        };
        for (name, value) in labels {
            for call in self
                .by_label
                .get(name)
                .and_then(|values| values.get(value))
                .into_iter()
                .flatten()
            {
                if let Some(watcher) = self.watchers.get_mut(call)
                    && watcher.scope().includes(change.job(), state)
                {
                    watcher.note(change, state, now_ms);
                }
            }
        }
    }

    fn note_by_owner(&mut self, change: Change, state: &State, now_ms: u64) {
        let whose = state.whose(change.job());
        for call in &self.by_owner {
            let Some(watcher) = self.watchers.get_mut(call) else {
                continue;
            };
            match (watcher.scope(), whose) {
                (_, None) => watcher.schedule_reset(now_ms),
                (WatchScope::Labels(_, Some(sight)), Some((owner, queue)))
                    if !sight.includes(owner, queue) => {}
                _ => watcher.note(change, state, now_ms),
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

    fn add(&mut self, call: CallId, watcher: Watcher) {
        *self.by_caller.entry(watcher.caller().clone()).or_default() += watcher.scope().size();
        match watcher.scope() {
            WatchScope::Jobs(jobs) => jobs
                .iter()
                .for_each(|job| _ = self.by_job.entry(*job).or_default().insert(call)),
            WatchScope::Labels(labels, _) => {
                if let Some((name, value)) = labels.first_key_value() {
                    let calls = self
                        .by_label
                        .entry(name.clone())
                        .or_default()
                        .entry(value.clone())
                        .or_default();
                    calls.insert(call);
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
            WatchScope::Jobs(jobs) => jobs
                .iter()
                .for_each(|job| leave(&mut self.by_job, job, call)),
            WatchScope::Labels(labels, _) => {
                self.by_owner.remove(&call);
                let Some((name, value)) = labels.first_key_value() else {
                    return;
                };
                let Some(values) = self.by_label.get_mut(name) else {
                    return;
                };
                leave(values, value, call);
                if values.is_empty() {
                    self.by_label.remove(name);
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
        let pending_changes = self
            .watchers
            .values()
            .map(|watcher| watcher.pending_changes());
        let (mut all, most) = pending_changes.fold((0, 0), |(all, most), pending_changes| {
            (all + pending_changes, pending_changes.max(most))
        });
        if all <= limits::MAX_PENDING_CHANGES && most <= limits::MAX_PENDING_CHANGES_PER_WATCH {
            return;
        }
        while let Some(most) = self
            .watchers
            .values_mut()
            .max_by_key(|watcher| watcher.pending_changes())
            && (all > limits::MAX_PENDING_CHANGES
                || most.pending_changes() > limits::MAX_PENDING_CHANGES_PER_WATCH)
        {
            all -= most.pending_changes();
            most.drop_changes(now_ms);
        }
    }

    /// Begins a watch from its token, or from the present state.
    pub(crate) fn watch(
        &mut self,
        context: &mut Context,
        history: &History,
        origin: &CallOrigin,
        request: &WatchJobsRequest,
    ) -> Result<(), Refusal> {
        let call = origin.call;
        let scope = scope_of(
            request,
            &origin.caller.name,
            &Rights::of(context.state(), &origin.caller),
        )?;
        let patience_ms = patience_ms(request)?;
        let known = resume_index(context, &request.resume_token).map_err(|()| {
            invalid(
                "resume_token",
                "the resume token is not from this grid",
                "start again without a token",
            )
        })?;
        if let Some(missing) = request
            .job_ids
            .iter()
            .find(|job| history.state_for(context, call, **job).job(**job).is_none())
        {
            return Err(refusal::job_not_found(*missing));
        }
        let caller = context
            .calls()
            .caller(call)
            .cloned()
            .unwrap_or_else(|| "".into());
        self.admit(&caller, &scope)?;
        let mut watcher = Watcher::new(scope, caller, request.tasks, patience_ms);
        match known.and_then(|index| self.missed(context, watcher.scope(), index)) {
            Some(missed) => missed
                .into_iter()
                .for_each(|change| watcher.note(change, context.state(), context.now_ms())),
            None => watcher.send_reset(context, history, call, self.noted),
        }
        self.add(call, watcher);
        Ok(())
    }

    /// The changes above an index, or nothing when some of them are forgotten.
    fn missed(&self, context: &Context, scope: &WatchScope, index: u64) -> Option<Vec<Change>> {
        if index < self.complete_above {
            return None;
        }
        // `recent` is sorted by index, so only the changes that the watch missed are scanned.
        let known = self.recent.partition_point(|(at, _)| *at <= index);
        let all = || self.recent.range(known..).map(|(_, change)| *change);
        // The labels of a job in the history aren't known.
        let by_label = matches!(scope, WatchScope::Labels(..));
        if by_label && all().any(|change| context.state().labels(change.job()).is_none()) {
            return None;
        }
        Some(
            all()
                .filter(|change| scope.includes(change.job(), context.state()))
                .collect(),
        )
    }

    /// Sends each watch its pending changes if its caller has room, with the tasks' answers from `answers`.
    pub(crate) fn feed(
        &mut self,
        context: &mut Context,
        history: &mut History,
        answers: &AnswerCache,
    ) {
        let index = self.noted;
        let now_ms = context.now_ms();
        self.bound_pending_changes(now_ms);
        let due = |one: &Watcher| one.is_due(now_ms) || one.is_abandoned(now_ms);
        for (call, watcher) in self.watchers.iter_mut().filter(|(_, one)| due(one)) {
            let call = *call;
            context.begin(Work::Call(call));
            watcher.feed(context, history, answers, call, index);
        }
        context.begin(Work::Upkeep);
    }
}
