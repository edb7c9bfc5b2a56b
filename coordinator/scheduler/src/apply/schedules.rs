//! The commands with which people set, pause, resume, backfill and delete schedules.

mod fire;
mod refusals;

use proto::{
    ErrorReason,
    internal::{
        BackfillSchedule, Caller, DeleteSchedule, PauseSchedule, ResumeSchedule,
        ScheduleDefinition, SetSchedule, state_schedules::Schedule,
    },
    v1::SlotReason,
};

use super::{Transition, owner_of};
use crate::{
    Code, Outcome, Rejection, ScheduleOutcome, State, limits,
    retention::owners::{Holdings, share},
    submission::schedules::holdings_of,
};

/// A last slot that lies this far ahead was recorded under a wrong clock: 1 hour.
pub const SLOT_AHEAD_MS: i64 = 3_600_000;

/// Refuses a name that no schedule can have.
pub fn check_schedule_name(name: &str) -> Result<(), Rejection> {
    let most = limits::SCHEDULE_NAME_BYTES;
    let has_valid_start = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    let has_valid_characters = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if name.len() <= most && has_valid_start && has_valid_characters {
        return Ok(());
    }

    let message = format!("invalid schedule name `{}`", name.escape_debug());
    let hint = format!(
        "use 1 to {most} letters, digits, `.`, `_` and `-`, beginning with a letter or a digit"
    );
    Err(Rejection::invalid("name", message).hint(hint))
}

impl State {
    pub(crate) fn admit_set_schedule(&self, set: &SetSchedule) -> Result<(), Rejection> {
        check_schedule_name(&set.name)?;
        let Some(definition) = &set.definition else {
            let message = "the schedule has no definition";
            return Err(Rejection::invalid("specs", message));
        };
        admit_definition_size(definition)?;
        self.admit_credentials(set.caller.as_ref())?;

        if !self.stores_all_blobs(&definition.blobs) {
            let message = "the schedule refers to a blob that isn't stored";
            let hint = "upload it again: a blob that nothing refers to is kept for an hour";
            return Err(Rejection::conflict(ErrorReason::BlobNotFound, message).hint(hint));
        }

        let owner = owner_of(&set.request);
        let known = self.find_schedule(owner, &set.name).ok();
        let replaced = known.and_then(|schedule| schedule.definition.as_ref());
        if replaced.is_none() {
            self.admit_another_schedule(owner)?;
        }

        let replaced_bytes = replaced.map_or(0, |replaced| holdings_of(replaced).job_bytes);
        let added_bytes = holdings_of(definition)
            .job_bytes
            .saturating_sub(replaced_bytes);
        let holdings = Holdings {
            job_bytes: added_bytes,
            memory_bytes: added_bytes,
            ..Holdings::default()
        };
        self.admit_share(owner, holdings)
    }

    /// Refuses a new schedule if its owner has reached their share of all schedules, or the limit for one owner.
    fn admit_another_schedule(&self, owner: &str) -> Result<(), Rejection> {
        let count = self.schedules.count_of(owner) as u64;
        let of_others = self.schedules.by_id.len() as u64 - count;
        let owners_share = share(limits::SCHEDULES as u64, of_others);
        let most = owners_share.min(limits::SCHEDULES_OF_AN_OWNER as u64);
        if count < most {
            return Ok(());
        }

        let message = format!("`{owner}` has {count} schedules, and may have {most}");
        let hint = "remove some with `millgrid schedule rm`, or let one schedule submit an array";
        Err(Rejection::exhausted(ErrorReason::TooManySchedules, "name", message).hint(hint))
    }

    /// Refuses credentials that are missing, or were revoked while their command was on its way.
    fn admit_credentials(&self, caller: Option<&Caller>) -> Result<(), Rejection> {
        let Some(caller) = caller else {
            let message = "the owner's credentials are missing";
            return Err(Rejection::invalid("caller", message));
        };

        if self.is_caller_revoked(caller) {
            let message = format!("`{}` was revoked", caller.name);
            let rejection =
                Rejection::new(Code::PermissionDenied, ErrorReason::Revoked, "", message);
            return Err(rejection.hint("ask an admin"));
        }

        Ok(())
    }

    pub(crate) fn admit_pause_schedule(&self, pause: &PauseSchedule) -> Result<(), Rejection> {
        self.find_schedule(&pause.owner, &pause.name).map(drop)
    }

    pub(crate) fn admit_resume_schedule(&self, resume: &ResumeSchedule) -> Result<(), Rejection> {
        self.find_schedule(owner_of(&resume.request), &resume.name)?;
        self.admit_credentials(resume.caller.as_ref())
    }

    pub(crate) fn admit_backfill(&self, backfill: &BackfillSchedule) -> Result<(), Rejection> {
        let schedule = self.find_schedule(owner_of(&backfill.request), &backfill.name)?;
        Rejection::at_most(
            "end_time",
            backfill.slots.len(),
            limits::BACKFILL_SLOTS,
            "the period has {} slots",
        )?;

        if !schedule.backfill.is_empty() {
            let name = &schedule.name;
            let count = schedule.backfill.len();
            let message = format!("schedule `{name}` has a backfill with {count} slots to go");
            let hint = format!("wait for it, or drop it with `millgrid schedule pause {name}`");
            return Err(Rejection::conflict(ErrorReason::BackfillRunning, message).hint(hint));
        }

        self.admit_credentials(backfill.caller.as_ref())
    }

    pub(crate) fn admit_delete_schedule(&self, delete: &DeleteSchedule) -> Result<(), Rejection> {
        self.find_schedule(&delete.owner, &delete.name).map(drop)
    }
}

fn admit_definition_size(definition: &ScheduleDefinition) -> Result<(), Rejection> {
    Rejection::at_most(
        "specs",
        definition.jobs.len(),
        limits::SCHEDULE_BYTES,
        "the jobs take {} bytes",
    )?;
    Rejection::at_most(
        "specs",
        definition.blobs.len(),
        limits::BLOBS_OF_A_JOB,
        "the jobs refer to {} blobs",
    )
}

impl Transition<'_> {
    /// Creates a schedule, or replaces the definition of the owner's schedule with this name.
    pub fn set_schedule(&mut self, set: &SetSchedule) -> Outcome {
        let owner = owner_of(&set.request);
        let wall_ms = self.state.wall_ms;
        let version = self.state.schedules.next_version();

        let mut schedule = match self.state.take_schedule(owner, &set.name) {
            Some(known) => known,
            None => Schedule {
                id: version,
                owner: owner.to_owned(),
                name: set.name.clone(),
                created_ms: wall_ms,
                last_slot_ms: wall_ms,
                ..Schedule::default()
            },
        };

        forget_slot_of_wrong_clock(&mut schedule, wall_ms);
        // With the same times, a slot that is due but has not fired yet stays due.
        if !keeps_times(&schedule, set) {
            skip_past_slots(&mut schedule, wall_ms);
        }

        schedule.version = version;
        schedule.updated_ms = wall_ms;
        schedule.definition.clone_from(&set.definition);
        renew(&mut schedule, &set.caller, wall_ms);

        let id = schedule.id;
        self.state.add_schedule(schedule);
        changed(id)
    }

    pub fn pause_schedule(&mut self, pause: &PauseSchedule) -> Outcome {
        let id = self.schedule_id(&pause.owner, &pause.name);
        let reason = format!("`{}` paused it", owner_of(&pause.request));
        let skipped = self.suspend(id, &reason);

        Outcome::Schedule(ScheduleOutcome {
            id,
            skipped,
            ..ScheduleOutcome::default()
        })
    }

    pub fn resume_schedule(&mut self, resume: &ResumeSchedule) -> Outcome {
        let id = self.schedule_id(owner_of(&resume.request), &resume.name);
        let wall_ms = self.state.wall_ms;
        let version = self.state.schedules.next_version();
        let schedule = self.state.schedules.get_mut(id);

        forget_slot_of_wrong_clock(schedule, wall_ms);
        if schedule.paused.is_some() {
            schedule.paused = None;
            skip_past_slots(schedule, wall_ms);
        }

        schedule.version = version;
        renew(schedule, &resume.caller, wall_ms);
        changed(id)
    }

    pub fn backfill(&mut self, backfill: &BackfillSchedule) -> Outcome {
        let id = self.schedule_id(owner_of(&backfill.request), &backfill.name);
        let wall_ms = self.state.wall_ms;
        let schedule = self.state.schedules.get_mut(id);

        schedule.backfill.clone_from(&backfill.slots);
        renew(schedule, &backfill.caller, wall_ms);
        changed(id)
    }

    pub fn delete_schedule(&mut self, delete: &DeleteSchedule) -> Outcome {
        let deleted = self.state.take_schedule(&delete.owner, &delete.name);
        changed(deleted.expect("it was looked up").id)
    }

    /// Pauses the schedules that a new revocation covers. Only valid credentials resume them, so they stay stopped after
    /// the revocation has expired or was lifted.
    pub(super) fn pause_revoked_schedules(&mut self) {
        let mut revoked = Vec::new();
        for schedule in self.state.schedules() {
            if let Some(caller) = &schedule.caller
                && self.state.is_caller_revoked(caller)
            {
                revoked.push(schedule.id);
            }
        }

        for id in revoked {
            self.suspend(id, "its owner's credentials were revoked");
        }
    }

    /// Pauses all schedules, after a restore: the lost grid may have fired slots that the backup doesn't know.
    pub(super) fn pause_all_schedules(&mut self) {
        let ids: Vec<u64> = self.state.schedules().map(|schedule| schedule.id).collect();
        for id in ids {
            self.suspend(id, "the grid was restored");
        }
    }

    /// Pauses a schedule, and drops what waits in it. Returns the number of runs that were dropped.
    fn suspend(&mut self, id: u64, reason: &str) -> u32 {
        let schedule = self.state.schedules.get_mut(id);
        schedule.paused.get_or_insert_with(|| reason.to_owned());
        schedule.backfill = Vec::new();
        self.drop_waiting(id, SlotReason::Paused, reason)
    }

    fn schedule_id(&self, owner: &str, name: &str) -> u64 {
        self.state
            .find_schedule(owner, name)
            .expect("it was looked up")
            .id
    }
}

/// Whether a command leaves a schedule's cron expression and time zone as they are.
fn keeps_times(schedule: &Schedule, set: &SetSchedule) -> bool {
    match (&schedule.definition, &set.definition) {
        (Some(old), Some(new)) => old.cron == new.cron && old.tz == new.tz,
        _ => false,
    }
}

/// Moves a last slot that a wrong clock has left far ahead back to now.
fn forget_slot_of_wrong_clock(schedule: &mut Schedule, wall_ms: i64) {
    if schedule.last_slot_ms > wall_ms.saturating_add(SLOT_AHEAD_MS) {
        schedule.last_slot_ms = wall_ms;
    }
}

/// Passes over the slots up to now, so that none of them fires.
fn skip_past_slots(schedule: &mut Schedule, wall_ms: i64) {
    schedule.last_slot_ms = schedule.last_slot_ms.max(wall_ms);
}

/// Stores the owner's latest credentials, which each firing is checked against.
fn renew(schedule: &mut Schedule, caller: &Option<Caller>, wall_ms: i64) {
    schedule.caller.clone_from(caller);
    schedule.renewed_ms = wall_ms;
}

fn changed(id: u64) -> Outcome {
    Outcome::Schedule(ScheduleOutcome {
        id,
        ..ScheduleOutcome::default()
    })
}
