//! The dispatch of commands, and so the table of contents of the rules. Each group of commands has a file, in which
//! validation (`admit_...`, read-only) is separate from application (which can't fail).

mod access;
mod admission;
mod budgets;
mod builds;
mod cancel;
mod deadlines;
mod declared_pools;
mod definitions;
mod delays;
mod dependencies;
mod ends;
mod evictions;
mod gangs;
mod grants;
mod hold;
mod launches;
mod metering;
mod needs;
mod planted;
mod pools;
mod publications;
mod quarantine;
mod queues;
mod remove;
mod reports;
mod reservations;
mod restore;
mod retry;
mod revisions;
mod schedules;
mod sessions;
mod set_aside;
mod set_job;
mod streaks;
mod stream;
mod submit;
mod timers;

pub use admission::WorkKind;
pub use restore::{HighestIds, Interrupted};
pub use retry::Rehearsal;
pub(crate) use retry::ordinals_in;
pub use schedules::{SLOT_AHEAD_MS, check_schedule_name};
pub use set_aside::SET_ASIDE_REASON;
pub(crate) use set_aside::{FaultyJobs, Remedy};

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet};
use proto::internal::{Mark, NoteRefusal, OrdinalRange, Request, command::Command};

use self::dependencies::jobs_waiting_for;
use crate::{
    Event, Feature, Outcome, Rejection, State,
    job::{Job, OptionalTime, Span},
    sharing::{budgets::Scope, queue::Queue},
    state::indexes::Indexes,
};

/// The application of one entry.
pub(crate) struct Transition<'s> {
    pub(crate) state: &'s mut State,
    pub(crate) events: Vec<Event>,
    /// Jobs that a command changed, before [`Transition::settle`].
    touched: Vec<u64>,
    /// Changed tasks of jobs that others wait for task by task, and of sequential arrays.
    twins: Vec<TaskRange>,
    /// Jobs that the entry changed.
    changed_jobs: BTreeSet<u64>,
    /// Tasks that the entry changed.
    changed_tasks: Vec<TaskRange>,
    /// Scopes whose budgets a command changed or charged, before [`Transition::settle`].
    changed_scopes: BTreeSet<Scope>,
    /// Jobs that may have reached their cost limit by a command, before [`Transition::settle`].
    costly_jobs: Vec<u64>,
    /// Whether a command has metered, and has not yet looked for the tasks that overrun a budget.
    may_have_overruns: bool,
}

/// Consecutive tasks of one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TaskRange {
    job: u64,
    first: u32,
    count: u32,
}

impl TaskRange {
    /// The ordinal after the last task.
    fn end(&self) -> u32 {
        self.first + self.count
    }
}

/// Generates the dispatch of commands from the table below, so that a new command needs only a new row.
macro_rules! commands {
    ($($command:ident $(($request:ident))? since $rules:literal: $admit:ident, $obey:ident;)*) => {
        $(const _: () = assert!($rules <= crate::NEWEST_RULES, "a command needs newer rules");)*

        /// The request that a command answers once, however often it is sent.
        #[allow(unused_variables)]
        pub fn request_of(command: &Command) -> Option<&Request> {
            // A row with `(request)` becomes `None.or(asked.request.as_ref())`, and any other row `None`.
            match command {
                $(Command::$command(asked) => None$(.or(asked.$request.as_ref()))?,)*
            }
        }

        /// The name of a command, for people.
        pub fn name_of(command: &Command) -> &'static str {
            match command {
                $(Command::$command(_) => stringify!($command),)*
            }
        }

        /// The first version of the rules that has a command.
        fn first_rules_of(command: &Command) -> u32 {
            match command {
                $(Command::$command(_) => $rules,)*
            }
        }

        impl State {
            /// Refuses a command that the active rules don't know, or that fails its own validation.
            fn admit_new(&self, command: &Command) -> Result<(), Rejection> {
                self.admit_kind(command)?;
                self.panic_if_planted_in_admission(command);
                match command {
                    $(Command::$command(asked) => self.$admit(asked),)*
                }
            }
        }

        impl Transition<'_> {
            /// Applies an admitted command.
            fn carry_out(&mut self, command: &Command) -> Outcome {
                match command {
                    $(Command::$command(asked) => self.$obey(asked),)*
                }
            }
        }
    };
}

// Columns: the command; `(request)` if a repeat gets the first answer again; the first version of the rules that has
// the command; the function that validates it; the function that applies it.
commands! {
    SubmitJobs (request)    since 1: admit_submit,       submit;
    StreamJobs              since 1: admit_stream,       stream;
    PutBlob                 since 1: admit_blob,         put_blob;
    CancelTasks (request)   since 1: admit_cancel,       cancel;
    RetryTasks (request)    since 1: admit_retry,        retry;
    SetHold (request)       since 1: admit_hold,         hold;
    SetJob (request)        since 1: admit_set_job,      set_job;
    RemoveJob (request)     since 6: admit_remove,       remove;
    RequeueTasks (request)  since 8: admit_requeue,      requeue_tasks;

    SetSchedule (request)      since 8: admit_set_schedule,    set_schedule;
    PauseSchedule (request)    since 8: admit_pause_schedule,  pause_schedule;
    ResumeSchedule (request)   since 8: admit_resume_schedule, resume_schedule;
    BackfillSchedule (request) since 8: admit_backfill,        backfill;
    DeleteSchedule (request)   since 8: admit_delete_schedule, delete_schedule;
    FireSchedule (request)     since 8: admit_fire,            fire;
    EndDelays                  since 8: admit_always,          end_delays;

    OpenSession             since 1: admit_session,      open_session;
    ResumeSession          since 12: admit_resume,       resume_session;
    ExpireSession           since 1: admit_expiry,       expire_session;
    NoteSilence             since 1: admit_silence,      note_silence;
    NoteWorker              since 3: admit_note,         note_worker;
    WorkerReport            since 1: admit_report,       report;
    DrainWorker (request)   since 1: admit_drain,        drain;
    SetCordon (request)     since 1: admit_cordon,       set_cordon;

    GrantTasks              since 1: admit_grants,       grant;
    AssignPublications      since 1: admit_always,       assign_publications;
    Reserve                 since 1: admit_always,       reserve;
    ChangeReservations      since 9: admit_always,       change_reservations;
    GrantGang               since 8: admit_always,       grant_gang;
    ReserveGang             since 8: admit_always,       reserve_gang;
    Preempt                 since 8: admit_preempt,      preempt;

    CreateQueue (request)   since 1: admit_create_queue, create_queue;
    SetQueue (request)      since 1: admit_set_queue,    set_queue;
    DeleteQueue (request)   since 1: admit_delete_queue, delete_queue;
    SetQuota (request)      since 5: admit_quota,        set_quota;
    SetFairShare (request)  since 1: admit_fair_share,   set_fair_share;
    SetLicense (request)    since 1: admit_license,      set_license;

    SetBudget (request)            since 9: admit_budget,        set_budget;
    DeleteBudget (request)         since 9: admit_delete_budget, delete_budget;
    RegisterDefinition (request)   since 9: admit_register,      register_definition;
    DeregisterDefinition (request) since 9: admit_deregister,    deregister_definition;
    ShareDefinition (request)      since 9: admit_sharing,       share_definition;

    CreateToken (request)   since 4: admit_create_token, create_token;
    RevokeToken (request)   since 4: admit_revoke_token, revoke_token;
    UseToken (request)      since 4: admit_use_token,    use_token;
    SetRole (request)       since 4: admit_set_role,     set_role;
    SetRevocation (request) since 4: admit_revocation,   set_revocation;
    SetPool (request)       since 5: admit_pool,         set_pool;
    DeclarePool             since 8: admit_declaration,  declare_pool;
    StartMachines           since 5: admit_always,       start_machines;
    AbandonLaunch           since 8: admit_always,       abandon_launch;
    NotePrices              since 9: admit_prices,       note_prices;
    RetireMachine           since 5: admit_always,       retire_machine;
    ForgetMachine           since 5: admit_always,       forget_machine;
    NameMachine             since 5: admit_always,       name_machine;

    SetSecret (request)     since 5: admit_secret,       set_secret;
    NoteRefusal             since 4: admit_always,       note_refusal;

    SetHistory (request)    since 2: admit_history,      set_history;
    CutSegment              since 2: admit_cut,          cut_segment;
    SettleSegments          since 2: admit_settle,       settle_segments;
    SetMemory               since 9: admit_always,       set_memory;
    SetOutbox               since 6: admit_outbox,       set_outbox;
    RaiseRules              since 1: admit_raise,        raise_rules;
    Tick                    since 1: admit_always,       tick;
    Mark                    since 1: admit_always,       mark;
}

/// The feature that a command needs because it sets a field that is newer than the command itself.
fn feature_of_newer_field(command: &Command) -> Option<Feature> {
    let feature = match command {
        Command::CreateToken(create) if !create.name.is_empty() => Feature::NamedTokens,
        Command::CreateToken(create) if !create.labels.is_empty() => Feature::TokenLabels,

        _ if pools::needs_throttled_starts(command) => Feature::ThrottledStarts,
        _ if pools::needs_fallback_groups(command) => Feature::FallbackGroups,
        _ if pools::needs_machine_choice(command) => Feature::MachineChoice,
        Command::StartMachines(start) if start.job_id != 0 => Feature::Gangs,
        Command::SetPool(set) if set.auto_idle => Feature::AutoIdle,
        Command::SetPool(set) if pools::has_newer_fields(set) => Feature::PoolLabels,

        Command::CancelTasks(cancel) if cancel.max_grace_ms.is_some() => Feature::TighterStops,
        Command::CancelTasks(cancel) if cancel.only_unstarted => Feature::BatchJobs,
        Command::SetJob(set) if set.max_cost_nanos.is_some() => Feature::Budgets,
        Command::RetryTasks(retry) if retry::has_newer_fields(retry) => Feature::OneAdmission,
        Command::RetryTasks(retry) if revisions::has_newer_fields(retry) => Feature::Revisions,

        _ if reservations::keeps_limits_for_pool(command) => Feature::LimitsForPools,
        _ if evictions::clears_shared_limit(command) => Feature::SharedLimitPreemption,
        _ if queues::sets_patience(command) => Feature::Reservations,
        _ if queues::has_newer_fields(command) => Feature::Preemption,

        _ => return None,
    };

    Some(feature)
}

/// The owner who sent a command; empty if the command has no request.
fn owner_of(request: &Option<Request>) -> &str {
    request.as_ref().map_or("", |request| &request.owner)
}

impl State {
    /// Refuses a command that a member of an older release could not read: it must not even be proposed.
    pub fn admit_kind(&self, command: &Command) -> Result<(), Rejection> {
        let needed_rules = match feature_of_newer_field(command) {
            Some(feature) => feature.since(),
            None => first_rules_of(command),
        };

        self.admit_since(needed_rules)
    }

    /// Whether a command repeats a request that was accepted before: it would be answered again and change nothing.
    pub fn was_answered(&self, command: &Command) -> bool {
        matches!(self.answered_before(command), Ok(Some(_)))
    }

    /// The outcome of a request that was accepted before.
    pub(crate) fn answered_before(&self, command: &Command) -> Result<Option<Outcome>, Rejection> {
        let answer = self.requests.answered(request_of(command))?;
        Ok(answer.map(|answer| answer.outcome(command)))
    }

    /// Refuses exactly what applying the command now would refuse.
    pub fn admit(&self, command: &Command) -> Result<(), Rejection> {
        if self.answered_before(command)?.is_some() {
            return Ok(());
        }
        self.admit_new(command)
    }

    /// Admits every command of a kind whose stale parts are skipped instead of refused.
    fn admit_always<T>(&self, _: &T) -> Result<(), Rejection> {
        Ok(())
    }
}

impl<'s> Transition<'s> {
    pub fn new(state: &'s mut State) -> Self {
        Self {
            state,
            events: Vec::new(),
            touched: Vec::new(),
            twins: Vec::new(),
            changed_jobs: BTreeSet::new(),
            changed_tasks: Vec::new(),
            changed_scopes: BTreeSet::new(),
            costly_jobs: Vec::new(),
            may_have_overruns: false,
        }
    }

    /// Applies one command, completely or not at all.
    pub fn obey(&mut self, command: &Command) -> Result<Outcome, Rejection> {
        if let Some(outcome) = self.state.answered_before(command)? {
            return Ok(outcome);
        }
        self.state.admit_new(command)?;

        let start = self.command_start();
        self.meter_before(command);
        let outcome = self.carry_out(command);
        self.panic_if_planted(command, start);

        let request = request_of(command);
        self.state
            .requests
            .store(request, &outcome, self.state.time_ms);
        self.state.requests.bound(self.state.most_request_ids());

        self.settle();
        // This follows the command, so that raising a budget stops nothing.
        if self.may_have_overruns {
            self.stop_overruns();
        }
        Ok(outcome)
    }

    /// Does nothing here: `State::apply` handles a mark after the whole entry.
    fn mark(&mut self, _: &Mark) -> Outcome {
        Outcome::Nothing
    }

    /// Does nothing: the command exists only to record a refusal in the log.
    fn note_refusal(&mut self, _: &NoteRefusal) -> Outcome {
        Outcome::Nothing
    }

    /// The events of the whole entry: those of its commands, then the changed tasks, then the changed jobs.
    pub fn finish(mut self) -> Vec<Event> {
        for range in merge_ranges(self.changed_tasks) {
            let span = Span::run(range.first, range.end());
            self.state.post_changed_tasks(range.job, span);
            self.events.push(Event::TasksChanged {
                job: range.job,
                tasks: OrdinalRange::run(range.first, range.count),
            });
        }

        let job_events = self
            .changed_jobs
            .into_iter()
            .map(|job| Event::JobChanged { job });
        self.events.extend(job_events);

        self.events
    }

    /// Notes that a job was changed, so that it is settled after the command.
    fn touch(&mut self, job: u64) {
        if self.touched.last() != Some(&job) {
            self.touched.push(job);
        }
    }

    /// Notes the change of tasks that had not ended before it, and are all in one place now.
    fn touch_tasks(&mut self, job: u64, first: u32, count: u32) {
        self.state
            .post_task_ends(job, Span::run(first, first + count));
        self.touch_range(job, first, count);
    }

    /// Notes that some tasks of a range have changed. The caller posts those that have ended to the outbox.
    fn touch_range(&mut self, job: u64, first: u32, count: u32) {
        let range = TaskRange { job, first, count };
        self.touch(job);

        let may_be_awaited = !self.state.indexes.twins.is_empty() || self.state.is_sequential(job);
        if may_be_awaited {
            self.twins.push(range);
        }

        match self.changed_tasks.last_mut() {
            Some(last) if last.job == job && last.end() == first => last.count += count,
            _ => self.changed_tasks.push(range),
        }
    }

    /// Propagates a command's changes: ends jobs, and updates dependents and indexes.
    fn settle(&mut self) {
        self.enforce_budgets();
        self.enforce_max_costs();

        // Each step may touch further jobs and tasks.
        self.settle_jobs();
        while let Some(changed) = self.twins.pop() {
            self.weigh_tasks_waiting_for(changed);
            self.settle_jobs();
        }

        self.state.count_footprints();
    }

    /// Re-evaluates the tasks that wait for changed ones: their twins in other arrays, and their successors in a
    /// sequential array.
    fn weigh_tasks_waiting_for(&mut self, changed: TaskRange) {
        let dependents: Vec<u64> =
            jobs_waiting_for(&self.state.indexes.twins, changed.job).collect();
        for dependent in dependents {
            self.weigh_twins(dependent, changed.first, changed.end());
        }

        if self.state.is_sequential(changed.job) {
            self.weigh_twins(changed.job, changed.first + 1, changed.end() + 1);
        }
    }

    fn settle_jobs(&mut self) {
        while let Some(id) = self.touched.pop() {
            self.settle_touched_job(id);
        }
    }

    /// Brings a changed job's end time and the indexes up to date. If the job has just ended, this also posts its end
    /// and re-evaluates its dependents.
    fn settle_touched_job(&mut self, id: u64) {
        self.changed_jobs.insert(id);
        self.state.index_budgets_of(id);
        self.state.note_wait(id);

        let State {
            rules,
            time_ms,
            wall_ms,
            jobs,
            indexes,
            queues,
            history,
            delays,
            ..
        } = &mut *self.state;
        let job = jobs.get_mut(id).expect("a touched job exists");
        let had_ended = job.ended_ms.get().is_some();
        let has_ended = job.ended();
        let ends_now = has_ended && !had_ended;

        if had_ended {
            // The history's copy of the job, if it has one, is stale.
            history.void(id, job);
            history.set_free(*rules, id, job, false);
        }

        if ends_now {
            job.end(*wall_ms, log_time_of_end(*rules, *time_ms));
        } else if !has_ended {
            // A retry may have opened the job again.
            job.ended_ms = OptionalTime::NONE;
            job.ended_s = 0;
        }

        indexes.set_ready(id, job, job.ready());
        indexes.set_open(id, job, !has_ended);
        indexes.set_deadlines(id, job);
        index_delay(delays, id, job);
        recount_tasks(indexes, queues, job);
        if ends_now {
            job.trim_streaks();
        }

        if has_ended {
            self.state.weigh_for_history(id);
        }
        if ends_now {
            self.state.post_job_end(id);
            self.update_dependents(id);
        }
    }
}

/// Sorts ranges, and joins those of one job that overlap or adjoin.
fn merge_ranges(mut ranges: Vec<TaskRange>) -> Vec<TaskRange> {
    ranges.sort_unstable();

    let mut merged: Vec<TaskRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match merged.last_mut() {
            Some(last) if last.job == range.job && range.first <= last.end() => {
                last.count = last.end().max(range.end()) - last.first;
            }
            _ => merged.push(range),
        }
    }

    merged
}

/// The log time to record for a job that ends now; 0 under rules that record none.
fn log_time_of_end(rules: u32, now_ms: u64) -> u64 {
    if rules >= Feature::LogTime.since() {
        now_ms
    } else {
        0
    }
}

/// Lists a job that waits for a start time in `delays`, unless it has ended.
fn index_delay(delays: &mut OrdSet<(i64, u64)>, id: u64, job: &Job) {
    let Some(not_before_ms) = job.not_before_ms() else {
        return;
    };

    if job.ended() {
        delays.remove(&(not_before_ms, id));
    } else {
        delays.insert((not_before_ms, id));
    }
}

/// Carries the changes of a job's task counts over to the totals of its owner and its queue.
fn recount_tasks(indexes: &mut Indexes, queues: &mut OrdMap<Arc<str>, Queue>, job: &mut Job) {
    let before = job.indexed;
    job.indexed.queued = job.counts.queued();
    job.indexed.unended = job.counts.unended();
    job.indexed.publishing = job.counts.publishing;
    let after = job.indexed;

    let settings = &job.settings;
    indexes.count_unended(settings, before.unended, after.unended);
    indexes.count_unpublished(&settings.owner, before.publishing, after.publishing);

    let queued_before = u64::from(before.queued);
    let queued_after = u64::from(after.queued);
    if queued_after != queued_before {
        let queue = queues
            .get_mut(&settings.queue)
            .expect("a job's queue exists");
        queue.count(&settings.owner, |load| {
            load.queued = load.queued + queued_after - queued_before;
        });
    }
}
