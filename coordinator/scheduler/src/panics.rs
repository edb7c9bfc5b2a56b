//! Panics of the rules: names the command or job at fault and, with the operator's consent, goes on without it
//! (`docs/design/recovery.md`).
//!
//! *Invariant*: what is skipped depends only on the entry and on the state as a snapshot stores it, so replicas of one
//! release skip the same. Nothing of an attempt that panicked is kept.

mod describe;
mod search;

use std::{
    any::Any,
    cell::Cell,
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use proto::{
    ErrorReason,
    internal::{Entry, command::Command},
};

use crate::{
    Applied, Rejection, State,
    apply::{FaultyJobs, Transition},
    request_of,
    state::commands_of,
};

#[cfg(panic = "abort")]
compile_error!("a coordinator must unwind to get past an entry that panics");

/// A panic that wasn't skipped. The state that it happened in may be half changed, and must not be used again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{culprit} panicked: {message}")]
pub struct Panic {
    index: u64,
    culprit: String,
    message: String,
}

impl Panic {
    /// Describes a panic that the caller has caught in `work`, a reader of `state` such as "the planner".
    pub fn of_reader(payload: Box<dyn Any + Send>, work: &str, state: &State) -> Self {
        match payload.downcast::<Self>() {
            Ok(described) => *described,
            Err(payload) => Caught::new(&*payload, state).in_work(work, state),
        }
    }

    /// The log index from which panics must be skipped to get past this one.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Continues to unwind, with this value as the payload.
    pub fn resume(self) -> ! {
        resume_unwind(Box::new(self))
    }
}

/// Changes a state, and either describes a panic or skips what causes it.
#[derive(Debug, Default)]
pub struct PanicGuard {
    /// The first log index at which panics are skipped.
    skip_from: Option<u64>,
    reports: Vec<String>,
}

impl PanicGuard {
    /// A guard that skips panics from this log index on, or none.
    pub fn new(skip_from: Option<u64>) -> Self {
        Self {
            skip_from,
            reports: Vec::new(),
        }
    }

    /// Whether a panic at this log index is skipped.
    pub fn skips(&self, index: u64) -> bool {
        self.skip_from.is_some_and(|first| first <= index)
    }

    /// One line for each command or job that was skipped since the last call. They hold no secrets of the commands.
    pub fn take_reports(&mut self) -> Vec<String> {
        std::mem::take(&mut self.reports)
    }

    /// Like [`State::admit`], for a command that isn't in the log yet. One whose panic may be skipped is admitted, so that
    /// it is dropped and reported like any other.
    ///
    /// # Panics
    /// With a [`Panic`] as the payload, if the command panics and this guard may not skip that.
    pub fn admit(&self, state: &State, command: &Command) -> Result<(), Rejection> {
        let payload = match catch_unwind(AssertUnwindSafe(|| state.admit(command))) {
            Ok(admitted) => return admitted,
            Err(payload) => payload,
        };

        let work = format!(
            "the check of a new command ({})",
            describe::command(state, command)
        );
        state.forget_last_used_job();
        let panic = Panic::of_reader(payload, &work, state);
        if !self.skips(panic.index) {
            panic.resume();
        }
        Ok(())
    }

    /// Like [`State::apply`], with exactly its result if nothing panics.
    ///
    /// # Errors
    /// A panic that this guard may not skip.
    pub fn apply(
        &mut self,
        state: &mut State,
        index: u64,
        entry: &Entry,
    ) -> Result<Applied, Panic> {
        // A clone makes every change copy what it touches, so it isn't taken without need.
        let before = self.skips(index).then(|| state.clone());

        let mut repair = Repair::of(index, entry);
        let panic = match repair.apply(state, entry.commands.len()) {
            Ok(applied) => return Ok(applied),
            Err(caught) => caught.in_entry(index, entry, state),
        };
        let Some(before) = before else {
            return Err(panic);
        };

        *state = with_rebuilt_indexes(before);
        let applied = self.repair_entry(state, &mut repair)?;

        if repair.dropped.is_empty() && repair.jobs.is_empty() {
            self.reports.push(cured_by_rebuild(&panic));
        }
        Ok(applied)
    }

    /// Extends the repair until the whole entry can be applied, and applies it. Each round drops a command, or sets
    /// further jobs aside.
    fn repair_entry(&mut self, state: &mut State, repair: &mut Repair) -> Result<Applied, Panic> {
        let entry = repair.entry;

        loop {
            let mut trial = state.clone();
            let mut caught = match repair.apply(&mut trial, entry.commands.len()) {
                Ok(applied) => {
                    *state = trial;
                    return Ok(applied);
                }
                Err(caught) => caught,
            };

            caught.position = caught.position.or_else(|| repair.first_to_panic(state));
            let position = caught.position;
            let panic = caught.in_entry(repair.index, entry, &trial);
            let Some(position) = position.filter(|position| !repair.dropped.contains(position))
            else {
                return Err(panic);
            };

            match repair.jobs_at_fault(state, position) {
                Some(jobs) => {
                    self.report_jobs(&panic, state, &repair.jobs, &jobs);
                    repair.jobs = jobs;
                }
                None => {
                    self.reports.push(format!("{panic}; dropped the command"));
                    repair.dropped.insert(position);
                }
            }
        }
    }

    /// Makes a change that bypasses the log, such as that of a restore. `work` is its name, for messages.
    ///
    /// # Errors
    /// A panic that this guard may not skip, or for which no job is at fault.
    pub fn change<T>(
        &mut self,
        state: &mut State,
        work: &str,
        change: impl Fn(&mut State) -> T,
    ) -> Result<T, Panic> {
        let before = state.clone();
        let panic = match catch(state, &change) {
            Ok(result) => return Ok(result),
            Err(caught) => caught.in_work(work, state),
        };
        if !self.skips(panic.index) {
            return Err(panic);
        }

        *state = with_rebuilt_indexes(before);
        let Some(jobs) = jobs_at_fault_in(state, |trial| drop(change(trial))) else {
            return Err(panic);
        };
        self.report_jobs(&panic, state, &FaultyJobs::new(), &jobs);

        set_aside_now(state, &jobs);
        Ok(change(state))
    }

    /// The unfinished jobs that must be cancelled so that `reader` stops panicking. The state isn't changed, because a
    /// reader runs on one replica only.
    ///
    /// # Errors
    /// The panic, if this guard may not skip it.
    pub fn jobs_to_cancel(
        &mut self,
        state: &State,
        panic: Panic,
        reader: impl Fn(&State),
    ) -> Result<Vec<u64>, Panic> {
        if !self.skips(panic.index) {
            return Err(panic);
        }

        let faulty = jobs_at_fault_in(state, |trial| reader(trial)).unwrap_or_default();
        let jobs: Vec<u64> = faulty
            .into_keys()
            .filter(|id| !state.job_has_ended(*id))
            .collect();

        for id in &jobs {
            let job = describe::job(state, *id);
            self.reports.push(format!("{panic}; cancelling {job}"));
        }
        if jobs.is_empty() {
            self.reports
                .push(format!("{panic}; found no unfinished job at fault"));
        }
        Ok(jobs)
    }

    /// Reports the jobs that weren't `known` to be at fault, or need another remedy now.
    fn report_jobs(&mut self, panic: &Panic, state: &State, known: &FaultyJobs, jobs: &FaultyJobs) {
        for (id, remedy) in jobs {
            if known.get(id) != Some(remedy) {
                let job = describe::job(state, *id);
                self.reports
                    .push(format!("{panic}; set aside {job}, which is now {remedy}"));
            }
        }
    }
}

impl Rejection {
    /// The outcome of a command that was dropped because it panics. Clients don't retry its code.
    pub(crate) fn dropped() -> Self {
        let message = "this request runs into a bug in the coordinators, and had no effect";
        let hint = "the same request fails again; ask the grid's operator to report the bug";
        Self::conflict(ErrorReason::Internal, message).hint(hint)
    }

    /// Whether the command was dropped because it panics.
    pub fn is_of_panic(&self) -> bool {
        self.reason == ErrorReason::Internal
    }
}

/// The changes with which an entry is applied.
struct Repair<'e> {
    index: u64,
    entry: &'e Entry,
    /// The positions of the commands that are dropped.
    dropped: BTreeSet<usize>,
    /// The jobs that are set aside before the first command.
    jobs: FaultyJobs,
}

impl<'e> Repair<'e> {
    /// No changes yet.
    fn of(index: u64, entry: &'e Entry) -> Self {
        Self {
            index,
            entry,
            dropped: BTreeSet::new(),
            jobs: FaultyJobs::new(),
        }
    }

    /// Applies the entry's first `count` commands.
    fn apply(&self, state: &mut State, count: usize) -> Result<Applied, Caught> {
        self.apply_without(&self.jobs, state, count)
    }

    /// Like [`Self::apply`], with other jobs set aside.
    fn apply_without(
        &self,
        jobs: &FaultyJobs,
        state: &mut State,
        count: usize,
    ) -> Result<Applied, Caught> {
        // The position stays set if its command panics.
        let current = Cell::new(None);

        let applied = catch(state, |state| {
            state.apply_with(self.index, self.entry, |transition| {
                transition.set_aside(jobs);

                let mut outcomes = Vec::with_capacity(count);
                for (position, command) in commands_of(self.entry).take(count).enumerate() {
                    current.set(Some(position));
                    transition.state.forget_last_used_job();

                    let outcome = if self.dropped.contains(&position) {
                        Err(Rejection::dropped())
                    } else {
                        transition.obey(command)
                    };
                    outcomes.push(outcome);
                }

                current.set(None);
                outcomes
            })
        });

        applied.map_err(|caught| Caught {
            position: current.get(),
            ..caught
        })
    }

    /// The position of the command that causes a panic in the steps that follow all commands.
    fn first_to_panic(&self, state: &State) -> Option<usize> {
        (0..self.entry.commands.len())
            .find(|position| self.apply(&mut state.clone(), position + 1).is_err())
    }

    /// The jobs to set aside so that the command at this position can be applied; `None` if it must be dropped.
    fn jobs_at_fault(&self, state: &State, position: usize) -> Option<FaultyJobs> {
        let command = commands_of(self.entry).nth(position)?;
        if !may_set_jobs_aside(command) {
            return None;
        }

        let trial = |jobs: &FaultyJobs| {
            self.apply_without(jobs, &mut state.clone(), position + 1)
                .map(drop)
        };
        search::faulty_jobs(state, &self.jobs, trial).filter(|jobs| *jobs != self.jobs)
    }
}

/// Whether a panic of this command may cost a stored job. The grid's own commands would be proposed again if they were
/// dropped. A caller's command is dropped instead, unless it asks for a job's end anyway.
fn may_set_jobs_aside(command: &Command) -> bool {
    match command {
        Command::CancelTasks(cancel) => cancel.tasks.is_empty() && !cancel.only_unstarted,
        Command::StreamJobs(_) | Command::PutBlob(_) => false,
        other => request_of(other).is_none(),
    }
}

/// A panic, before it is put into words.
struct Caught {
    message: String,
    /// The job that was looked up last.
    job: Option<u64>,
    /// The position of the command in its entry, if the panic happened in one.
    position: Option<usize>,
}

impl Caught {
    fn new(payload: &(dyn Any + Send), state: &State) -> Self {
        let literal = payload.downcast_ref::<&str>().copied();
        let formatted = payload.downcast_ref::<String>().map(String::as_str);

        Self {
            message: describe::message(literal.or(formatted).unwrap_or_default()),
            job: state.jobs.last_used(),
            position: None,
        }
    }

    fn in_entry(self, index: u64, entry: &Entry, state: &State) -> Panic {
        let mut culprit = format!("entry {index}");
        let mut job = self.job;

        if let Some(position) = self.position
            && let Some(command) = commands_of(entry).nth(position)
        {
            let number = position + 1;
            let count = entry.commands.len();
            let description = describe::command(state, command);
            culprit = format!("command {number} of {count} in entry {index} ({description})");

            // A submit's last job has an id that another job gets once the submit is dropped.
            job = job.filter(|_| may_set_jobs_aside(command));
        }

        Panic {
            index,
            culprit: culprit + &describe::last_used(state, job),
            message: self.message,
        }
    }

    fn in_work(self, work: &str, state: &State) -> Panic {
        Panic {
            index: state.index + 1,
            culprit: work.to_owned() + &describe::last_used(state, self.job),
            message: self.message,
        }
    }
}

/// Runs `work`. After a panic the state may be half changed.
fn catch<T>(state: &mut State, work: impl FnOnce(&mut State) -> T) -> Result<T, Caught> {
    state.forget_last_used_job();

    let result = catch_unwind(AssertUnwindSafe(|| work(&mut *state)));
    result.map_err(|payload| Caught::new(&*payload, state))
}

/// The state as it would be after a restart. Replicas may differ in their indexes, if a bug has damaged those.
fn with_rebuilt_indexes(mut state: State) -> State {
    let rebuilt = catch(&mut state, |state| State::decode(state.encode()));
    match rebuilt {
        Ok(Ok(rebuilt)) => rebuilt,
        // A damaged job may prevent this until it is set aside.
        Ok(Err(_)) | Err(_) => state,
    }
}

fn cured_by_rebuild(panic: &Panic) -> String {
    format!("{panic}; applied the whole entry after rebuilding the state's indexes")
}

/// The jobs to set aside so that `work` doesn't panic; `None` if that doesn't help.
fn jobs_at_fault_in(state: &State, work: impl Fn(&mut State)) -> Option<FaultyJobs> {
    let trial = |jobs: &FaultyJobs| {
        catch(&mut state.clone(), |state| {
            set_aside_now(state, jobs);
            state.forget_last_used_job();
            work(state);
        })
    };
    search::faulty_jobs(state, &FaultyJobs::new(), trial)
}

/// Sets jobs aside without an entry. The events are dropped.
fn set_aside_now(state: &mut State, jobs: &FaultyJobs) {
    let mut transition = Transition::new(state);
    transition.set_aside(jobs);
    drop(transition.finish());
}

impl State {
    /// Begins a piece of work, so that a panic in it isn't blamed on a job that earlier work has looked up.
    pub fn forget_last_used_job(&self) {
        self.jobs.forget_last_used();
    }
}
