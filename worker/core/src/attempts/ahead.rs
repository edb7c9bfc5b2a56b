//! Ordering ahead: a waiting attempt is ordered to start when a running one ends, and inherits its capacity (its share
//! of the machine). The keeper starts it without a round trip to the agent. Tiny tasks form a chain, each behind the one
//! before, so that agent and keeper wake each other once for several of them.
//!
//! *Invariant*: an attempt that awaits capacity holds none; it is the only one that awaits that capacity, and gets it in
//! the step in which it is released.

use std::{collections::BTreeMap, sync::Arc};

use proto::v1::{Cause, Resources, Returned, report_item::Item};

use super::{Attempt, AttemptState, Attempts};
use crate::{AttemptError, Core, Effect, Key, Task};

/// An attempt's share of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResourceHold {
    /// No resources.
    None,
    /// The resources that the attempt asks for.
    Held,
    /// No resources yet: the attempt inherits this predecessor's capacity when the predecessor ends.
    Awaited(Key),
}

/// A process that was ordered to be killed and belongs to no attempt of ours.
#[derive(Debug)]
pub(crate) struct DyingProcess {
    pub(crate) hold: ResourceHold,
    pub(crate) resources: Resources,
}

/// Maps an attempt to the single successor that awaits its capacity.
#[derive(Debug, Default)]
pub(crate) struct Successors(BTreeMap<Key, Key>);

impl Successors {
    pub(crate) fn insert(&mut self, predecessor: Key, key: Key) {
        self.0.insert(predecessor, key);
    }

    fn remove(&mut self, predecessor: Key) -> Option<Key> {
        self.0.remove(&predecessor)
    }
}

impl AttemptState {
    pub(super) fn hold(&self) -> ResourceHold {
        match self {
            Self::Waiting { .. } | Self::Reported => ResourceHold::None,
            Self::PreparingAhead { after, .. }
            | Self::Ordered { after }
            | Self::Withdrawn { after } => ResourceHold::Awaited(*after),
            Self::Preparing { .. }
            | Self::Ready { .. }
            | Self::Spawning
            | Self::Running { .. }
            | Self::StagingOut { .. }
            | Self::Saving { .. }
            | Self::KeepingFiles { .. } => ResourceHold::Held,
        }
    }
}

impl Attempt {
    /// Whether this attempt's exit immediately frees exactly `resources`, so that a successor can start.
    fn precedes(&self, resources: &Resources) -> bool {
        matches!(
            self.stage,
            AttemptState::Ordered { .. } | AttemptState::Spawning | AttemptState::Running { .. }
        ) && self.kill.is_none()
            && !self.has_outputs
            && !self.is_node
            && self.checkpoint.is_none()
            && self.resources == *resources
    }

    /// Whether the attempt can be ordered ahead: it is cheap to prepare, and may start at any time.
    fn is_plain(&self, task: &Task) -> bool {
        // A time limit puts a deadline into the task's environment, which needs the start time.
        self.limit.milliseconds == 0
            && !self.is_node
            // An order names the task's GPUs, which must be free by then.
            && self.resources.gpus == 0
            && task.job.spec.as_ref().is_none_or(|spec| {
                // Whether the attempt was started must never be in doubt.
                spec.inputs.is_empty()
                    && spec.files.is_empty()
                    && spec.archives.is_empty()
                    && spec.python_environment.is_none()
                    && spec.image.is_none()
                    && spec.checkpoint.is_none()
                    && !spec.at_most_once
            })
    }
}

impl Attempts {
    /// The first waiting attempt that has no predecessor yet.
    fn next_in_line(&self) -> Option<(Key, &Attempt, &Arc<Task>)> {
        self.waiting
            .iter()
            .chain(self.ahead.iter().map(|(_, key)| key))
            .find_map(|key| {
                let attempt = self.all.get(key)?;
                let AttemptState::Waiting { task } = &attempt.stage else {
                    return None;
                };
                Some((*key, attempt, task))
            })
    }

    /// The attempt that this one is being prepared to follow.
    fn prepared_after(&self, key: &Key) -> Option<Key> {
        if let AttemptState::PreparingAhead { after, .. } = self.all.get(key)?.stage {
            Some(after)
        } else {
            None
        }
    }

    /// An attempt whose capacity nobody awaits, and behind which a chain would be no longer than `length`.
    fn predecessor(&self, resources: &Resources, length: usize) -> Option<Key> {
        let before = |key: &Key| match self.all.get(key)?.stage.hold() {
            ResourceHold::Awaited(before) => Some(before),
            ResourceHold::None | ResourceHold::Held => None,
        };
        let free = |(key, attempt): &(&Key, &Attempt)| {
            attempt.precedes(resources)
                && !self.successors.0.contains_key(key)
                && std::iter::successors(Some(**key), before)
                    .nth(length)
                    .is_none()
        };
        self.all.iter().find(free).map(|(key, _)| *key)
    }
}

impl Core {
    /// Prepares the attempts that are first in line, as long as each finds a predecessor.
    pub(super) fn prepare_ahead(&mut self) {
        while let Some((key, attempt, task)) = self.attempts.next_in_line() {
            let most = self.keeper.follows();
            let length = if self.attempts.tiny_job == Some(key.job) {
                most
            } else {
                most.min(1)
            };
            // Each chain begins at an attempt that holds capacity.
            if self.attempts.successors.0.len() >= self.slots.taken() * length
                || !attempt.is_plain(task)
            {
                return;
            }
            let Some(after) = self.attempts.predecessor(&attempt.resources, length) else {
                return;
            };
            let task = Arc::clone(task);
            self.attempts.successors.insert(after, key);
            if let Some(attempt) = self.attempts.all.get_mut(&key) {
                attempt.has_directory = true;
                attempt.stage = AttemptState::PreparingAhead {
                    task: Arc::clone(&task),
                    after,
                };
            }
            self.effects.push(Effect::Prepare { task });
        }
    }

    /// Frees the capacity of an attempt that has ended or won't start, or passes it to the successor.
    pub(crate) fn release_capacity(&mut self, key: Key, hold: ResourceHold, resources: &Resources) {
        match hold {
            ResourceHold::None => {}
            ResourceHold::Awaited(predecessor) => {
                self.attempts.successors.remove(predecessor);
                if let Some(successor) = self.attempts.successors.remove(key) {
                    self.move_up(successor, predecessor);
                }
            }
            ResourceHold::Held => {
                self.slots.give(resources);
                if let Some(successor) = self.attempts.successors.remove(key) {
                    self.slots.take(resources);
                    self.mark_as_holding(successor);
                }
            }
        }
    }

    /// Whether an attempt is being prepared to follow one that was withdrawn or stopped before its turn.
    pub(super) fn follows_dropped_predecessor(&self, key: &Key) -> bool {
        self.attempts
            .prepared_after(key)
            .is_some_and(|after| match self.attempts.all.get(&after) {
                Some(attempt) => {
                    attempt.stage.hold() != ResourceHold::Held && !self.attempts.waits(&after)
                }
                None => self
                    .dying
                    .get(&after)
                    .is_some_and(|dying| dying.hold != ResourceHold::Held),
            })
    }

    /// Closes a gap in a chain, as the keeper does.
    fn move_up(&mut self, key: Key, predecessor: Key) {
        self.attempts.successors.insert(predecessor, key);
        if let Some(
            AttemptState::PreparingAhead { after, .. }
            | AttemptState::Ordered { after }
            | AttemptState::Withdrawn { after },
        ) = self
            .attempts
            .all
            .get_mut(&key)
            .map(|attempt| &mut attempt.stage)
        {
            *after = predecessor;
        } else if let Some(dying) = self.dying.get_mut(&key) {
            dying.hold = ResourceHold::Awaited(predecessor);
        }
    }

    /// Marks a successor as holding the capacity that it awaited.
    fn mark_as_holding(&mut self, key: Key) {
        if let Some(attempt) = self.attempts.all.get_mut(&key) {
            attempt.stage = match std::mem::replace(&mut attempt.stage, AttemptState::Reported) {
                AttemptState::PreparingAhead { task, .. } => AttemptState::Preparing { task },
                AttemptState::Ordered { .. } | AttemptState::Withdrawn { .. } => {
                    AttemptState::Spawning
                }
                stage => unreachable!("{key} awaits no room: {stage:?}"),
            };
        } else if let Some(dying) = self.dying.get_mut(&key) {
            dying.hold = ResourceHold::Held;
        }
    }

    /// Gives free capacity to an attempt that was waiting for its predecessor's.
    pub(super) fn start_now(&mut self, key: Key) {
        let ordered = self
            .attempts
            .all
            .get(&key)
            .is_some_and(|attempt| matches!(attempt.stage, AttemptState::Ordered { .. }));
        self.take_own_capacity(key);
        if ordered {
            self.order_now(key);
        }
    }

    /// Notes that the keeper has started an attempt, even if the end of its predecessor is not known here.
    pub(super) fn note_start(&mut self, key: Key) {
        if self
            .attempts
            .all
            .get(&key)
            .is_some_and(|attempt| attempt.stage.has_process())
        {
            self.take_own_capacity(key);
        }
    }

    /// Lets an attempt that awaits its predecessor's capacity take free capacity instead.
    fn take_own_capacity(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get(&key) else {
            return;
        };
        let ResourceHold::Awaited(predecessor) = attempt.stage.hold() else {
            return;
        };
        self.slots.take(&attempt.resources);
        self.attempts.successors.remove(predecessor);
        self.mark_as_holding(key);
    }

    /// Tells the keeper to start an attempt now that was ordered for later.
    pub(crate) fn order_now(&mut self, key: Key) {
        if let Some(session) = &self.session {
            self.effects.push(Effect::SpawnNow {
                key,
                session: session.id,
            });
        }
    }

    /// Returns an unstarted attempt to the grid. If it was ordered ahead, the keeper must confirm the withdrawal.
    pub(crate) fn give_back(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        match &attempt.stage {
            AttemptState::Waiting { .. } | AttemptState::Ready { .. } => {}
            AttemptState::Preparing { .. } | AttemptState::PreparingAhead { .. } => {
                self.effects.push(Effect::BreakOff { key })
            }
            AttemptState::Ordered { after } => {
                attempt.stage = AttemptState::Withdrawn { after: *after };
                self.effects.push(Effect::Withdraw { key });
                return;
            }
            AttemptState::Withdrawn { .. }
            | AttemptState::Spawning
            | AttemptState::Running { .. }
            | AttemptState::StagingOut { .. }
            | AttemptState::Saving { .. }
            | AttemptState::KeepingFiles { .. }
            | AttemptState::Reported => return,
        }
        if attempt.is_node && self.reclaim.is_some() {
            // The other nodes are stopped because of this one, and the job's owner should learn why.
            return self.end_with(
                key,
                AttemptError {
                    cause: Cause::SpotReclaimed,
                    detail: String::new(),
                    retryable: true,
                },
            );
        }
        self.report(key, Item::Returned(Returned {}));
    }
}
