//! Parked attempts: staged tasks that are granted ahead, and wait until there is capacity or the grid recalls them.
//!
//! A slot works on three attempts at once. One is prepared, one runs, and one uploads its outputs. Only the running one
//! holds the slot; the other two hold their scratch space.
//!
//! *Invariant*: an upload gives up its slot only for a prepared attempt with the same resources. The grid counts the
//! upload as running until its end is reported, and so agrees with the worker on the capacity that is free.

use std::sync::Arc;

use proto::v1::Resources;

use super::{Attempt, AttemptState, Attempts, NoCapacity, ResourceHold};
use crate::{AttemptError, Core, Effect, Key};

impl Attempt {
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

    /// The number of slots whose attempts have all their inputs.
    fn staged_slots(&self) -> usize {
        let is_staged = |attempt: &&Attempt| {
            let is_preparing = matches!(attempt.stage, AttemptState::Preparing { .. });
            attempt.stage.hold() == ResourceHold::Held && !is_preparing
        };

        let staged = self.all.values().filter(is_staged).count();
        staged.saturating_sub(self.trailing.len())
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
    /// Starts the parked attempts that have capacity, in the order of their grants, and prepares the next ones.
    pub(super) fn start_parked(&mut self) {
        while let Some(key) = self.attempts.parked.front().copied() {
            self.take_slot_from_upload(key);
            if let Err(NoCapacity) = self.unpark(key) {
                return self.prepare_parked();
            }
            self.attempts.parked.pop_front();
        }
    }

    /// Frees the slot of an upload if a prepared attempt needs it. At most one upload for each slot goes on without its
    /// slot, so slow uploads hold up the next tasks instead of filling the disk.
    fn take_slot_from_upload(&mut self, parked: Key) {
        let Some(AttemptState::Parked {
            task,
            is_prepared: true,
        }) = self.attempts.stage(&parked)
        else {
            return;
        };
        let resources = task.resources;

        let are_uploads_behind = self.attempts.trailing.len() >= self.slots.taken();
        if are_uploads_behind || self.slots.fits_without_scratch(&resources) {
            return;
        }
        let Some(upload) = self.attempts.find_upload(&resources) else {
            return;
        };

        self.attempts.trailing.insert(upload);
        self.slots.give(&resources);
        self.slots.take_scratch(&resources);
    }

    /// Gives free capacity to a parked attempt, and orders its process if it is prepared.
    fn unpark(&mut self, key: Key) -> Result<(), NoCapacity> {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return Ok(());
        };
        let AttemptState::Parked { task, is_prepared } = &attempt.stage else {
            return self.begin(key);
        };
        let task = Arc::clone(task);
        let is_prepared = *is_prepared;

        if !self.slots.fits_without_scratch(&attempt.resources) {
            return Err(NoCapacity);
        }
        self.slots.give_scratch(&attempt.resources);
        self.slots.take(&attempt.resources);

        if is_prepared {
            self.spawn(task, None);
        } else {
            attempt.stage = AttemptState::Preparing { task };
        }
        Ok(())
    }

    /// Prepares one parked attempt for each slot, as far as scratch space allows. A slot that still waits for its own
    /// inputs doesn't count, because the downloads would slow each other down.
    fn prepare_parked(&mut self) {
        let count = self.attempts.staged_slots();

        for key in self.attempts.parked.iter().take(count) {
            let Some(attempt) = self.attempts.all.get_mut(key) else {
                continue;
            };
            let AttemptState::Waiting { task } = &attempt.stage else {
                continue;
            };
            if !self.slots.has_scratch_for(&attempt.resources) {
                return;
            }
            let task = Arc::clone(task);

            self.slots.take_scratch(&attempt.resources);
            attempt.has_directory = true;
            attempt.stage = AttemptState::Parked {
                task: Arc::clone(&task),
                is_prepared: false,
            };
            self.effects.push(Effect::Prepare { task });
        }
    }

    /// Notes that the preparation of a parked attempt is over. A failure ends the attempt, unless a full disk may be
    /// to blame: the attempt might have fitted at its turn.
    pub(super) fn parked_prepared(&mut self, key: Key, result: Result<(), AttemptError>) {
        match result {
            Err(_) if self.disks.is_full() => self.give_back(key),
            Err(failure) => self.end_with(key, failure),
            Ok(()) => {
                if let Some(attempt) = self.attempts.all.get_mut(&key)
                    && let AttemptState::Parked { is_prepared, .. } = &mut attempt.stage
                {
                    *is_prepared = true;
                }
            }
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
        let next_in_line = self.attempts.parked.len().min(self.slots.taken());
        self.attempts.backlog() - next_in_line
    }
}
