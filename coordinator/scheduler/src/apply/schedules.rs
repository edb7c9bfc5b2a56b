//! The commands with which people set, pause, resume, backfill and delete schedules.

mod fire;
mod refusals;

use proto::{
    ErrorReason,
    internal::{
        BackfillSchedule, Caller, DeleteSchedule, PauseSchedule, Request, ResumeSchedule,
        SetSchedule, state_schedules::Schedule,
    },
    v1::SlotReason,
};

use super::Transition;
use crate::{
    Code, Outcome, Rejection, ScheduleOutcome, State, limits,
    retention::owners::{Holdings, share},
    submission::{blobs::Hash, schedules::holdings_of},
};

/// A last slot that lies this far ahead was recorded under a wrong clock: 1 hour.
pub const SLOT_AHEAD_MS: i64 = 3_600_000;

fn owner_of(request: &Option<Request>) -> &str {
    request.as_ref().map_or("", |request| &request.owner)
}

/// Refuses a name that no schedule can have.
pub fn check_schedule_name(name: &str) -> Result<(), Rejection> {
    let is_valid = name.len() <= limits::SCHEDULE_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|one| one.is_ascii_alphanumeric() || matches!(one, '.' | '_' | '-'));
    if is_valid {
        return Ok(());
    }
    let most = limits::SCHEDULE_NAME_BYTES;
    let hint = format!(
        "use 1 to {most} letters, digits, `.`, `_` and `-`, beginning with a letter or a digit"
    );
    Err(Rejection::invalid(
        "name",
        format!("invalid schedule name `{}`", name.escape_debug()),
    )
    .hint(hint))
}

impl State {
    pub(crate) fn admit_set_schedule(&self, set: &SetSchedule) -> Result<(), Rejection> {
        check_schedule_name(&set.name)?;
        let definition = set
            .definition
            .as_ref()
            .ok_or_else(|| Rejection::invalid("specs", "the schedule has no definition"))?;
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
        )?;
        self.admit_credentials(set.caller.as_ref())?;
        let is_stored = |hash: &[u8]| {
            Hash::try_from(hash).is_ok_and(|hash| self.blobs.stored.contains_key(&hash))
        };
        if !definition.blobs.iter().all(|hash| is_stored(hash)) {
            return Err(Rejection::conflict(
                ErrorReason::BlobNotFound,
                "the schedule refers to a blob that isn't stored",
            )
            .hint("upload it again: a blob that nothing refers to is kept for an hour"));
        }
        let owner = owner_of(&set.request);
        let before = self
            .find_schedule(owner, &set.name)
            .ok()
            .and_then(|schedule| schedule.definition.as_ref());
        if before.is_none() {
            let count = self.schedules.count_of(owner) as u64;
            let others = self.schedules.by_id.len() as u64 - count;
            let most =
                share(limits::SCHEDULES as u64, others).min(limits::SCHEDULES_OF_AN_OWNER as u64);
            if count >= most {
                let message = format!("`{owner}` has {count} schedules, and may have {most}");
                return Err(Rejection::exhausted(ErrorReason::TooManySchedules, "name", message)
                    .hint("remove some with `millgrid schedule rm`, or let one schedule submit an array"));
            }
        }
        let held = before.map_or(0, |before| holdings_of(before).job_bytes);
        let job_bytes = holdings_of(definition).job_bytes.saturating_sub(held);
        self.admit_share(
            owner,
            Holdings {
                job_bytes,
                memory_bytes: job_bytes,
                ..Holdings::default()
            },
        )
    }

    /// Refuses credentials that were revoked while their command was on its way.
    fn admit_credentials(&self, caller: Option<&Caller>) -> Result<(), Rejection> {
        let caller = caller
            .ok_or_else(|| Rejection::invalid("caller", "the owner's credentials are missing"))?;
        if self.is_caller_revoked(caller) {
            let message = format!("`{}` was revoked", caller.name);
            return Err(
                Rejection::new(Code::PermissionDenied, ErrorReason::Revoked, "", message)
                    .hint("ask an admin"),
            );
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
            return Err(
                Rejection::conflict(ErrorReason::BackfillRunning, message).hint(format!(
                    "wait for it, or drop it with `millgrid schedule pause {name}`"
                )),
            );
        }
        self.admit_credentials(backfill.caller.as_ref())
    }

    pub(crate) fn admit_delete_schedule(&self, delete: &DeleteSchedule) -> Result<(), Rejection> {
        self.find_schedule(&delete.owner, &delete.name).map(drop)
    }
}

impl Transition<'_> {
    pub fn set_schedule(&mut self, set: &SetSchedule) -> Outcome {
        let owner = owner_of(&set.request);
        let wall_ms = self.state.wall_ms;
        let version = self.state.schedules.next_version();
        let mut schedule = self
            .state
            .take_schedule(owner, &set.name)
            .unwrap_or_else(|| Schedule {
                id: version,
                owner: owner.to_owned(),
                name: set.name.clone(),
                created_ms: wall_ms,
                last_slot_ms: wall_ms,
                ..Schedule::default()
            });
        // With the same times, a slot that is due but has not fired yet stays due.
        let definitions = schedule.definition.as_ref().zip(set.definition.as_ref());
        let keeps_times =
            definitions.is_some_and(|(old, new)| (&old.cron, &old.tz) == (&new.cron, &new.tz));
        restart_slots(&mut schedule, wall_ms, !keeps_times);
        (schedule.version, schedule.updated_ms) = (version, wall_ms);
        schedule.definition.clone_from(&set.definition);
        renew(&mut schedule, &set.caller, wall_ms);
        let id = schedule.id;
        self.state.add_schedule(schedule);
        changed(id)
    }

    pub fn pause_schedule(&mut self, pause: &PauseSchedule) -> Outcome {
        let id = self.schedule_id(&pause.owner, &pause.name);
        let skipped = self.suspend(id, &format!("`{}` paused it", owner_of(&pause.request)));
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
        let was_paused = schedule.paused.take().is_some();
        restart_slots(schedule, wall_ms, was_paused);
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
        changed(
            self.state
                .take_schedule(&delete.owner, &delete.name)
                .expect("it was looked up")
                .id,
        )
    }

    /// Pauses the schedules that a new revocation covers. Only valid credentials resume them, so they stay stopped after
    /// the revocation has expired or was lifted.
    pub(super) fn pause_revoked_schedules(&mut self) {
        let is_revoked = |caller: &Caller| self.state.is_caller_revoked(caller);
        let revoked = self
            .state
            .schedules()
            .filter(|schedule| schedule.caller.as_ref().is_some_and(is_revoked));
        for id in revoked.map(|schedule| schedule.id).collect::<Vec<_>>() {
            self.suspend(id, "its owner's credentials were revoked");
        }
    }

    /// Pauses all schedules, after a restore: the lost grid may have fired slots that the backup doesn't know.
    pub(super) fn pause_all_schedules(&mut self) {
        for id in self
            .state
            .schedules()
            .map(|schedule| schedule.id)
            .collect::<Vec<_>>()
        {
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

/// Passes over the slots up to now if `skips_past`, and forgets a last slot that a wrong clock has left far ahead.
fn restart_slots(schedule: &mut Schedule, wall_ms: i64, skips_past: bool) {
    let is_ahead = schedule.last_slot_ms > wall_ms.saturating_add(SLOT_AHEAD_MS);
    if is_ahead || (skips_past && schedule.last_slot_ms < wall_ms) {
        schedule.last_slot_ms = wall_ms;
    }
}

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
