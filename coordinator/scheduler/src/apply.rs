//! The dispatch of commands, and so the table of contents of the rules. Each group of commands has a file, in which
//! validation (`admit_...`, read-only) is separate from application (which can't fail).

mod access;
mod budgets;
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
mod set_job;
mod stream;
mod submit;
mod timers;

pub use restore::{HighestIds, Interrupted};
pub(crate) use retry::ordinals_in;
pub use schedules::{SLOT_AHEAD_MS, check_schedule_name};

use std::collections::BTreeSet;

use proto::internal::{Mark, NoteRefusal, OrdinalRange, Request, command::Command};

use crate::{
    Event, Feature, Outcome, Rejection, State,
    job::{OptionalTime, Span},
    sharing::budgets::Scope,
};

/// The application of one entry.
pub(crate) struct Transition<'s> {
    pub(crate) state: &'s mut State,
    pub(crate) events: Vec<Event>,
    /// Jobs that a command changed, before [`Transition::settle`].
    touched: Vec<u64>,
    /// Changed tasks of jobs that others wait for task by task, and of sequential arrays.
    twins: Vec<(u64, u32, u32)>,
    /// Jobs that the entry changed.
    changed_jobs: BTreeSet<u64>,
    /// Tasks that the entry changed: job, first, count.
    changed_tasks: Vec<(u64, u32, u32)>,
    /// Scopes whose budgets a command changed or charged, before [`Transition::settle`].
    changed_scopes: BTreeSet<Scope>,
    /// Jobs that may have reached their cost limit by a command, before [`Transition::settle`].
    costly_jobs: Vec<u64>,
}

/// Generates the dispatch of commands from the table below, so that a new command needs only a new row.
macro_rules! commands {
    ($($command:ident $(($request:ident))? since $rules:literal: $admit:ident, $obey:ident;)*) => {
        $(const _: () = assert!($rules <= crate::NEWEST_RULES, "a command needs newer rules");)*

        /// The request that a command answers once, however often it is sent.
        #[allow(unused_variables)]
        pub fn request_of(command: &Command) -> Option<&Request> {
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

        impl State {
            /// Refuses a command that a member of an older release could not read: it must not even be proposed.
            pub fn admit_kind(&self, command: &Command) -> Result<(), Rejection> {
                self.admit_since(match command {
                    Command::CreateToken(create) if !create.name.is_empty() => Feature::NamedTokens.since(),
                    Command::CreateToken(create) if !create.labels.is_empty() => Feature::TokenLabels.since(),
                    _ if pools::needs_machine_choice(command) => Feature::MachineChoice.since(),
                    Command::StartMachines(start) if start.job_id != 0 => Feature::Gangs.since(),
                    Command::SetPool(set) if set.auto_idle => Feature::AutoIdle.since(),
                    Command::SetPool(set) if pools::has_newer_fields(set) => Feature::PoolLabels.since(),
                    Command::CancelTasks(cancel) if cancel.max_grace_ms.is_some() => Feature::TighterStops.since(),
                    Command::CancelTasks(cancel) if cancel.only_unstarted => Feature::BatchJobs.since(),
                    Command::SetJob(set) if set.max_cost_nanos.is_some() => Feature::Budgets.since(),
                    Command::RetryTasks(retry) if revisions::has_newer_fields(retry) => Feature::Revisions.since(),
                    _ if queues::sets_patience(command) => Feature::Reservations.since(),
                    _ if queues::has_newer_fields(command) => Feature::Preemption.since(),
                    $(Command::$command(_) => $rules,)*
                })
            }

            /// Refuses a command that the active rules don't know, or that fails its own validation.
            fn admit_new(&self, command: &Command) -> Result<(), Rejection> {
                self.admit_kind(command)?;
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

impl State {
    /// Whether a command repeats a request that was accepted before: it would be answered again and change nothing.
    pub fn was_answered(&self, command: &Command) -> bool {
        matches!(self.answered_before(command), Ok(Some(_)))
    }

    /// The outcome of a request that was accepted before.
    pub(crate) fn answered_before(&self, command: &Command) -> Result<Option<Outcome>, Rejection> {
        Ok(self
            .requests
            .answered(request_of(command))?
            .map(|answer| answer.outcome(command)))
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
        }
    }

    /// Applies one command, completely or not at all.
    pub fn obey(&mut self, command: &Command) -> Result<Outcome, Rejection> {
        if let Some(outcome) = self.state.answered_before(command)? {
            return Ok(outcome);
        }
        self.state.admit_new(command)?;
        self.meter_before(command);
        let outcome = self.carry_out(command);
        self.state
            .requests
            .store(request_of(command), &outcome, self.state.time_ms);
        self.state.requests.bound(self.state.most_request_ids());
        self.settle();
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

    /// The events of the whole entry.
    pub fn finish(mut self) -> Vec<Event> {
        self.changed_tasks.sort_unstable();
        let mut merged: Vec<(u64, u32, u32)> = Vec::with_capacity(self.changed_tasks.len());
        for (job, first, count) in self.changed_tasks {
            match merged.last_mut() {
                Some((same, start, length)) if *same == job && first <= *start + *length => {
                    *length = (*length).max(first + count - *start);
                }
                _ => merged.push((job, first, count)),
            }
        }
        for (job, first, count) in merged {
            self.state
                .post_changed_tasks(job, Span::run(first, first + count));
            self.events.push(Event::TasksChanged {
                job,
                tasks: OrdinalRange::run(first, count),
            });
        }
        self.events.extend(
            self.changed_jobs
                .into_iter()
                .map(|job| Event::JobChanged { job }),
        );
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
        self.touch(job);
        if !self.state.indexes.twins.is_empty() || self.state.is_sequential(job) {
            self.twins.push((job, first, count));
        }
        match self.changed_tasks.last_mut() {
            Some((same, start, length)) if *same == job && *start + *length == first => {
                *length += count
            }
            _ => self.changed_tasks.push((job, first, count)),
        }
    }

    /// Propagates a command's changes: ends jobs, and updates dependents and indexes.
    fn settle(&mut self) {
        self.enforce_budgets();
        self.enforce_max_costs();
        loop {
            self.settle_jobs();
            let Some((id, first, count)) = self.twins.pop() else {
                return self.state.count_footprints();
            };
            let waiting: Vec<u64> = self
                .state
                .indexes
                .twins
                .range((id, 0)..=(id, u64::MAX))
                .map(|(_, waiting)| *waiting)
                .collect();
            for waiting in waiting {
                self.weigh_twins(waiting, first, first + count);
            }
            if self.state.is_sequential(id) {
                self.weigh_twins(id, first + 1, first + count + 1);
            }
        }
    }

    fn settle_jobs(&mut self) {
        while let Some(id) = self.touched.pop() {
            self.changed_jobs.insert(id);
            self.state.index_budgets_of(id);
            self.state.note_wait(id);
            let State {
                rules,
                time_ms,
                jobs,
                indexes,
                queues,
                history,
                wall_ms,
                delays,
                ..
            } = &mut *self.state;
            let job = jobs.get_mut(id).expect("a touched job exists");
            let ended = job.ended();
            let ends_now = ended && job.ended_ms.get().is_none();
            if job.ended_ms.get().is_some() {
                history.void(id, job);
                history.set_free(*rules, id, job, false);
            }
            if ends_now {
                job.end(
                    *wall_ms,
                    if *rules >= Feature::LogTime.since() {
                        *time_ms
                    } else {
                        0
                    },
                );
            } else if !ended {
                (job.ended_ms, job.ended_s) = (OptionalTime::NONE, 0);
            }
            indexes.set_ready(id, job, job.ready());
            indexes.set_open(id, job, !ended);
            indexes.set_deadlines(id, job);
            if let Some(time_ms) = job.not_before_ms() {
                if ended {
                    delays.remove(&(time_ms, id))
                } else {
                    delays.insert((time_ms, id))
                };
            }
            let counts = job.counts;
            let before = job.indexed;
            job.indexed.queued = counts.queued();
            job.indexed.unended = counts.unended();
            job.indexed.publishing = counts.publishing;
            let now = job.indexed;
            indexes.count_unended(&job.settings, before.unended, now.unended);
            indexes.count_unpublished(&job.settings.owner, before.publishing, now.publishing);
            if now.queued != before.queued {
                let queue = queues
                    .get_mut(&job.settings.queue)
                    .expect("a job's queue exists");
                let now = u64::from(now.queued);
                let before = u64::from(before.queued);
                queue.count(&job.settings.owner, |load| {
                    load.queued = load.queued + now - before
                });
            }
            if ended {
                self.state.weigh_for_history(id);
            }
            if ends_now {
                self.state.post_job_end(id);
                self.update_dependents(id);
            }
        }
    }
}
