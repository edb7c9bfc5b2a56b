//! Parked attempts: staged tasks that are granted ahead, and wait until there is capacity or the grid recalls them.
//!
//! A slot works on three attempts at once. One is prepared, one runs, and one uploads its outputs. Only the running one
//! holds the slot; the other two hold their scratch space.
//!
//! *Invariant*: an upload gives up its slot only for a prepared attempt with the same resources. The grid counts the
//! upload as running until its end is reported, and so agrees with the worker on the capacity that is free.
//! *Invariant*: working ahead changes no result. A preparation that has failed or is out of date is repeated when the
//! attempt has its slot.

use std::sync::Arc;

use proto::v1::{JobSpec, Resources};

use super::{Attempt, AttemptState, Attempts, NoCapacity, ResourceHold, limits::keys_of_job};
use crate::{Core, Effect, Key, timing::PREPARATION_LIFE_MS};

/// What was done for an attempt before it had a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lookahead {
    /// Nothing that still counts.
    None,
    /// The present preparation began while the attempt was parked, so its failure is not the attempt's.
    Prepared,
    /// That preparation has failed, perhaps for lack of space. The attempt is prepared again at its turn.
    Failed,
}

impl Attempt {
    /// Whether the attempt is over, and its files are deleted when the grid acknowledges that.
    fn has_leftovers(&self) -> bool {
        matches!(self.stage, AttemptState::Reported) && self.has_directory
    }

    /// Whether the attempt uploads its outputs, and a parked attempt with these resources may take its slot meanwhile.
    fn can_yield_slot(&self, resources: &Resources) -> bool {
        let uploads = matches!(self.stage, AttemptState::StagingOut { .. });
        uploads && self.kill.is_none() && !self.is_node && self.resources == *resources
    }
}

impl Attempts {
    /// Takes an attempt that has ended or was dropped out of the line of parked ones.
    pub(super) fn forget_parked(&mut self, key: Key) {
        self.parked.retain(|parked| *parked != key);
    }

    pub(super) fn was_prepared_ahead(&self, key: &Key) -> bool {
        let attempt = self.all.get(key);
        attempt.is_some_and(|attempt| attempt.lookahead == Lookahead::Prepared)
    }

    /// The number of slots whose attempts are of this job, and have all their inputs.
    fn staged_slots(&self, job: u64) -> usize {
        let is_staged = |(key, attempt): &(&Key, &Attempt)| {
            let is_preparing = matches!(attempt.stage, AttemptState::Preparing { .. });
            let has_slot =
                attempt.stage.hold() == ResourceHold::Held && !self.trailing.contains(*key);
            has_slot && !is_preparing
        };

        self.all.range(keys_of_job(job)).filter(is_staged).count()
    }

    /// An uploading attempt that still has its slot, and may yield it to an attempt with these resources.
    fn find_upload(&self, resources: &Resources) -> Option<Key> {
        self.all
            .iter()
            .find(|(key, attempt)| {
                attempt.can_yield_slot(resources) && !self.trailing.contains(*key)
            })
            .map(|(key, _)| *key)
    }
}

impl Core {
    /// Whether an attempt is parked, so that [`crate::Input::TightDisk`] matters.
    pub fn has_parked_attempts(&self) -> bool {
        !self.attempts.parked.is_empty()
    }

    /// Starts the parked attempts that have capacity, in the order of their grants, and prepares the next ones.
    pub(super) fn start_parked(&mut self) {
        while let Some(key) = self.attempts.parked.front().copied() {
            if self.must_wait_for_cleanup(&key) {
                return;
            }

            self.take_slot_from_upload(key);
            if let Err(NoCapacity) = self.unpark(key) {
                return self.prepare_parked(key.job);
            }
            self.attempts.parked.pop_front();
        }
    }

    /// Whether a parked attempt may need the disk space of attempts that have ended.
    pub(super) fn needs_space(&self, key: &Key) -> bool {
        let attempt = self.attempts.all.get(key);
        let may_be_large = attempt.is_some_and(|attempt| attempt.lookahead == Lookahead::Failed);
        may_be_large || self.disks.is_tight
    }

    /// Whether a parked attempt waits until ends are acknowledged, as an ordinary grant would.
    fn must_wait_for_cleanup(&self, key: &Key) -> bool {
        self.needs_space(key) && self.attempts.all.values().any(Attempt::has_leftovers)
    }

    /// Frees the slot of an upload if a prepared attempt needs it. At most one upload for each slot goes on without its
    /// slot, so slow uploads hold up the next tasks instead of filling the disk.
    fn take_slot_from_upload(&mut self, parked: Key) {
        let Some(AttemptState::Parked {
            task,
            prepared_ms: Some(_),
        }) = self.attempts.stage(&parked)
        else {
            return;
        };
        let resources = task.resources;

        let are_uploads_behind = self.attempts.trailing.len() >= self.slots.taken();
        if are_uploads_behind || self.disks.is_tight || self.slots.fits_without_scratch(&resources)
        {
            return;
        }
        let Some(upload) = self.attempts.find_upload(&resources) else {
            return;
        };

        self.attempts.trailing.insert(upload);
        self.slots.give(&resources);
        self.slots.take_scratch(&resources);
    }

    /// Gives free capacity to a parked attempt, and orders its process if its preparation is done and still valid.
    fn unpark(&mut self, key: Key) -> Result<(), NoCapacity> {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return Ok(());
        };
        let AttemptState::Parked { task, prepared_ms } = &attempt.stage else {
            return self.begin(key);
        };
        let task = Arc::clone(task);
        let prepared_ms = *prepared_ms;

        if !self.slots.fits_without_scratch(&attempt.resources) {
            return Err(NoCapacity);
        }
        self.slots.give_scratch(&attempt.resources);
        self.slots.take(&attempt.resources);

        attempt.stage = AttemptState::Preparing {
            task: Arc::clone(&task),
        };

        let Some(prepared_ms) = prepared_ms else {
            return Ok(());
        };

        if self.disks.is_tight {
            attempt.lookahead = Lookahead::None;
            self.effects.push(Effect::Clear { key });
            self.effects.push(Effect::PrepareAfterCleanup { task });
        } else if self.now_ms >= prepared_ms + PREPARATION_LIFE_MS {
            // The inputs come from the cache this time, unless they have changed.
            attempt.lookahead = Lookahead::None;
            self.effects.push(Effect::Clear { key });
            self.effects.push(Effect::Prepare { task });
        } else if task.job.spec.as_ref().is_some_and(has_secrets) {
            self.effects.push(Effect::ConfirmSecrets { task });
        } else {
            self.spawn(task, None);
        }
        Ok(())
    }

    /// Prepares one parked attempt for each slot of a job, as far as the disks allow. A slot that still waits for its own
    /// inputs doesn't count, because the downloads would slow each other down. So the job's image and environment are
    /// there already, and no build takes CPU time from running tasks.
    fn prepare_parked(&mut self, job: u64) {
        if self.disks.is_tight {
            return;
        }
        let count = self.attempts.staged_slots(job);

        for key in self.attempts.parked.iter().take(count) {
            let Some(attempt) = self.attempts.all.get_mut(key) else {
                continue;
            };
            let AttemptState::Waiting { task } = &attempt.stage else {
                continue;
            };
            if attempt.lookahead == Lookahead::Failed {
                continue;
            }
            if !self.slots.has_scratch_for(&attempt.resources) {
                return;
            }
            let task = Arc::clone(task);

            self.slots.take_scratch(&attempt.resources);
            attempt.has_directory = true;
            attempt.lookahead = Lookahead::Prepared;
            attempt.stage = AttemptState::Parked {
                task: Arc::clone(&task),
                prepared_ms: None,
            };

            let slots = self.slots.taken();
            self.effects.push(Effect::PrepareAhead { task, slots });
        }
    }

    /// Notes that the preparation of a parked attempt has succeeded.
    pub(super) fn parked_prepared(&mut self, key: Key) {
        if let Some(attempt) = self.attempts.all.get_mut(&key)
            && let AttemptState::Parked { prepared_ms, .. } = &mut attempt.stage
        {
            *prepared_ms = Some(self.now_ms);
        }
    }

    /// Drops a failed preparation that began ahead. If the attempt has got its slot meanwhile, it is first in line again.
    pub(super) fn prepare_at_turn(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let (AttemptState::Parked { task, .. } | AttemptState::Preparing { task }) = &attempt.stage
        else {
            return;
        };
        let task = Arc::clone(task);
        let hold = attempt.stage.hold();
        let resources = attempt.resources;

        attempt.stage = AttemptState::Waiting { task };
        attempt.lookahead = Lookahead::Failed;
        self.effects.push(Effect::Clear { key });

        self.release_capacity(key, hold, &resources);
        if hold == ResourceHold::Held {
            self.attempts.parked.push_front(key);
        }
    }

    /// Returns an attempt to the grid if it is still parked.
    pub(super) fn recall(&mut self, key: Key) {
        if self.attempts.parked.contains(&key) {
            self.give_back(key);
        }
    }

    /// Returns all parked attempts, so that none takes the capacity of an evicted task before its recall arrives.
    pub(super) fn return_parked(&mut self) {
        for key in std::mem::take(&mut self.attempts.parked) {
            self.give_back(key);
        }
    }

    /// Whether the grid must hear of a start at once. While an upload trails, no end tells it that a parked attempt has
    /// left the line, and it would grant the next one too late.
    pub(super) fn is_start_urgent(&self) -> bool {
        !self.attempts.trailing.is_empty() && self.attempts.parked.len() < self.slots.taken()
    }

    /// The number of waiting attempts that let a report be held back. The first parked attempt of each slot doesn't
    /// count: the grant of its successor must come early enough to be prepared.
    pub(crate) fn spare_attempts(&self) -> usize {
        let first = self.attempts.parked.front();
        if first.is_some_and(|key| self.must_wait_for_cleanup(key)) {
            return 0;
        }

        let next_in_line = self.attempts.parked.len().min(self.slots.taken());
        self.attempts.backlog() - next_in_line
    }
}

/// Whether a job's tasks need a secret, for a variable or for their image.
fn has_secrets(spec: &JobSpec) -> bool {
    let image = spec.image.as_ref();
    !spec.secrets.is_empty() || image.is_some_and(|image| !image.secret.is_empty())
}
