//! Attempts, from their grant to the acknowledgement of their end.

mod ahead;
mod bounds;
mod checkpoints;
mod ends;
mod failed_files;
mod limits;
mod nodes;
mod stops;

pub(crate) use ahead::{DyingProcess, ResourceHold, Successors};
pub use checkpoints::Checkpointing;
pub(crate) use ends::clip;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use proto::v1::{
    Cause, Ended, Grant, Instructions, ReportItem, Resources, StartNode, Started, report_item::Item,
};

use bounds::Bound;
use limits::Limit;

use crate::{
    Adopted, AttemptError, Core, Effect, Exit, Key, Task,
    timing::{AHEAD_TIMEOUT_MS, STARTED_AFTER_MS},
};

/// The stage of an attempt. After an agent crash, an attempt with a process is recovered from the keeper's list; an
/// attempt at an earlier stage is granted again by the coordinator.
#[derive(Debug)]
enum AttemptState {
    /// The attempt is granted; entered by an instruction, left when there is capacity, by a return or by a kill.
    Waiting { task: Arc<Task> },
    /// The attempt's directory and its inputs are being made.
    Preparing { task: Arc<Task> },
    /// Like `Preparing`, while the attempt waits for the slot of `after`.
    PreparingAhead { task: Arc<Task>, after: Key },
    /// A node of a multi-node job is staged, and waits for the other nodes; left by the grid's start, a return or a kill.
    Ready { task: Arc<Task> },
    /// The keeper will start the attempt when `after` has ended; left on that exit, or when another slot is free.
    Ordered { after: Key },
    /// The order was withdrawn. If that came too late, the exit of `after` arrives first and the attempt starts.
    Withdrawn { after: Key },
    /// The keeper was asked to start the attempt, or starts it by itself.
    Spawning,
    /// The attempt runs.
    Running { start_time_ms: i64 },
    /// The attempt succeeded and its outputs are being uploaded.
    StagingOut { exit: Exit },
    /// The attempt ended without success and its last checkpoint is being saved; `kill` is why it was told to stop. Left
    /// when the save ends, or the machine goes.
    Saving { exit: Exit, kill: Option<Cause> },
    /// The attempt has failed and its files are being uploaded. Left when that ends, by a kill, or when the machine goes.
    KeepingFiles { ended: Box<Ended>, unproven: bool },
    /// The attempt's end or its return is in the upstream; left by the acknowledgement.
    Reported,
}

#[derive(Debug)]
struct Attempt {
    stage: AttemptState,
    resources: Resources,
    has_outputs: bool,
    checkpoint: Option<Checkpointing>,
    limit: Limit,
    /// The reason why the attempt was told to stop; reported as the cause of its end.
    kill: Option<Cause>,
    /// The time that a stopping attempt has left.
    bound: Option<Bound>,
    /// Whether the attempt is a node of a multi-node job.
    is_node: bool,
    /// The grid's order to start the node.
    start: Option<Box<StartNode>>,
    /// Whether the keeper has an entry for the attempt.
    known_to_keeper: bool,
    /// The attempt has a directory.
    has_directory: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Attempts {
    all: BTreeMap<Key, Attempt>,
    /// Attempts granted for a free slot; they only wait for killed processes to exit.
    waiting: VecDeque<Key>,
    /// Attempts granted ahead of a free slot, each with the time at which it is returned.
    ahead: VecDeque<(u64, Key)>,
    /// Running attempts whose start is not reported yet, each with the time at which the report is due.
    young: VecDeque<(u64, Key)>,
    pub(crate) successors: Successors,
    /// The job of the task that ended last, if that task succeeded within [`crate::timing::TINY_MS`].
    tiny_job: Option<u64>,
    /// Ends that are held back until the proof of their long logs is computed.
    unproven: BTreeMap<Key, Ended>,
    /// The times at which the bounds of stopping attempts are checked.
    bounds: BTreeSet<(u64, Key)>,
}

impl Attempts {
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.all.keys().copied()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.all.contains_key(key)
    }

    /// Empties the wait queues; returns the attempts with no process ordered, or one ordered only for later.
    pub(crate) fn take_unstarted(&mut self) -> Vec<Key> {
        self.waiting.clear();
        self.ahead.clear();
        let unstarted = |attempt: &Attempt| {
            matches!(
                attempt.stage,
                AttemptState::Waiting { .. }
                    | AttemptState::Preparing { .. }
                    | AttemptState::PreparingAhead { .. }
                    | AttemptState::Ready { .. }
                    | AttemptState::Ordered { .. }
            )
        };
        self.all
            .iter()
            .filter(|(_, attempt)| unstarted(attempt))
            .map(|(key, _)| *key)
            .collect()
    }

    /// The attempts whose process was ordered from the keeper and has not exited.
    pub(crate) fn with_process(&self) -> impl Iterator<Item = Key> {
        self.all
            .iter()
            .filter(|(_, attempt)| attempt.stage.has_process())
            .map(|(key, _)| *key)
    }

    /// Whether the attempt should start now, even if the keeper still has it waiting behind another.
    pub(crate) fn begun(&self, key: &Key) -> bool {
        self.all
            .get(key)
            .is_some_and(|attempt| matches!(attempt.stage, AttemptState::Spawning))
    }

    /// Whether the keeper was asked not to start the attempt after all.
    pub(crate) fn withdrawn(&self, key: &Key) -> bool {
        self.all
            .get(key)
            .is_some_and(|attempt| matches!(attempt.stage, AttemptState::Withdrawn { .. }))
    }

    pub(crate) fn adopt(&mut self, process: &Adopted, now_ms: u64) {
        let stage = match process.after {
            None => AttemptState::Running {
                start_time_ms: process.start_time_ms,
            },
            Some(after) => AttemptState::Ordered { after },
        };
        let attempt = Attempt {
            stage,
            resources: process.resources,
            has_outputs: process.outputs,
            checkpoint: process.checkpoint,
            limit: Limit::default(),
            kill: process.is_lost().then_some(Cause::WorkerLost),
            bound: None,
            is_node: process.is_node,
            start: None,
            known_to_keeper: true,
            has_directory: true,
        };
        self.all.insert(process.key, attempt);
        match process.after {
            None => self
                .young
                .push_back((now_ms + STARTED_AFTER_MS, process.key)),
            // The original grant is lost, so the attempt is treated as granted ahead.
            Some(_) => self
                .ahead
                .push_back((now_ms + AHEAD_TIMEOUT_MS, process.key)),
        }
    }

    pub(crate) fn timer_ms(&self) -> Option<u64> {
        let ahead = self.ahead.front().map(|(at_ms, _)| *at_ms);
        let young = self.young.front().map(|(at_ms, _)| *at_ms);
        let bound = self.bounds.first().map(|(at_ms, _)| *at_ms);
        ahead.into_iter().chain(young).chain(bound).min()
    }

    /// The number of attempts that are queued to start as soon as there is capacity.
    pub(crate) fn backlog(&self) -> usize {
        self.waiting.len() + self.ahead.len()
    }

    /// Whether the attempt still waits for a slot.
    fn waits(&self, key: &Key) -> bool {
        self.all
            .get(key)
            .is_some_and(|attempt| match attempt.stage {
                AttemptState::Waiting { .. } | AttemptState::PreparingAhead { .. } => true,
                AttemptState::Ordered { .. } => attempt.kill.is_none(),
                AttemptState::Preparing { .. }
                | AttemptState::Ready { .. }
                | AttemptState::Withdrawn { .. }
                | AttemptState::Spawning
                | AttemptState::Running { .. }
                | AttemptState::StagingOut { .. }
                | AttemptState::Saving { .. }
                | AttemptState::KeepingFiles { .. }
                | AttemptState::Reported => false,
            })
    }
}

impl AttemptState {
    fn has_process(&self) -> bool {
        match self {
            Self::Ordered { .. }
            | Self::Withdrawn { .. }
            | Self::Spawning
            | Self::Running { .. } => true,
            Self::Waiting { .. }
            | Self::Preparing { .. }
            | Self::PreparingAhead { .. }
            | Self::Ready { .. }
            | Self::StagingOut { .. }
            | Self::Saving { .. }
            | Self::KeepingFiles { .. }
            | Self::Reported => false,
        }
    }
}

impl Core {
    pub(crate) fn instructed(&mut self, instructions: Instructions) {
        let Some(session) = &mut self.session else {
            return;
        };
        session.instructions_index = session.instructions_index.max(instructions.index);
        for job in instructions.jobs {
            self.specs.insert(job);
        }
        let mut unknown_job = false;
        for grant in instructions.grants {
            unknown_job |= !self.granted(grant);
        }
        for limit in instructions.time_limits {
            self.set_time_limit(limit);
        }
        for kill in instructions.kills {
            self.kill(kill);
        }
        for start in instructions.starts {
            self.start_node(start);
        }
        for publish in instructions.publications {
            self.publish(publish);
        }
        if unknown_job {
            // A new stream begins with a comparison: what isn't held is granted again, with its spec.
            self.reconnect(false, 0);
        }
    }

    /// Accepts a grant; returns false if the job's spec is unknown. A repeated grant changes nothing.
    fn granted(&mut self, grant: Grant) -> bool {
        let Some(key) = grant.attempt.map(Key::from) else {
            return true;
        };
        if self.attempts.contains(&key)
            || self.dying.contains_key(&key)
            || self.ended.contains(&key)
        {
            return true;
        }
        let Some(job) = self.specs.get(key.job) else {
            return false;
        };
        let spec = job.spec.as_ref();
        let asked = grant
            .resources
            .or(job.resources)
            .or_else(|| spec.and_then(|spec| spec.resources));
        let resources = asked.unwrap_or(Resources {
            cpu_milli: 1000,
            ..Default::default()
        });
        let has_outputs = spec.is_some_and(|spec| !spec.outputs.is_empty());
        let limit = Limit::granted(job.time_limit_ms);
        let is_node = spec.is_some_and(|spec| spec.nodes > 0);
        let task = Arc::new(Task {
            key,
            index: grant.task_index,
            row: grant.row,
            resources,
            job: Arc::clone(job),
        });
        let attempt = Attempt {
            resources,
            has_outputs,
            // Only node 0 saves the checkpoint of a multi-node job.
            checkpoint: spec
                .filter(|_| !is_node || key.ordinal == 0)
                .and_then(Checkpointing::of),
            limit,
            stage: AttemptState::Waiting { task },
            kill: None,
            bound: None,
            is_node,
            start: None,
            known_to_keeper: false,
            has_directory: false,
        };
        self.attempts.all.insert(key, attempt);
        if grant.ahead {
            self.attempts
                .ahead
                .push_back((self.now_ms + AHEAD_TIMEOUT_MS, key));
        } else {
            self.attempts.waiting.push_back(key);
        }
        true
    }

    /// Starts the waiting attempts that fit: first those granted a slot, then those granted ahead. The next attempts in
    /// line are ordered to start behind running ones.
    pub(crate) fn start_waiting(&mut self) {
        while let Some(key) = self.attempts.waiting.front().copied() {
            if !self.begin(key) {
                return self.prepare_ahead();
            }
            self.attempts.waiting.pop_front();
        }
        while let Some((at_ms, key)) = self.attempts.ahead.front().copied() {
            if at_ms <= self.now_ms {
                return;
            }
            if !self.begin(key) {
                return self.prepare_ahead();
            }
            self.attempts.ahead.pop_front();
        }
    }

    /// Begins an attempt; false when there is no capacity.
    fn begin(&mut self, key: Key) -> bool {
        let waits = self.attempts.waits(&key);
        let Some(attempt) = self.attempts.all.get_mut(&key).filter(|_| waits) else {
            return true;
        };
        if !self.slots.fits(&attempt.resources) {
            return false;
        }
        let AttemptState::Waiting { task } = &attempt.stage else {
            self.start_now(key);
            return true;
        };
        let task = Arc::clone(task);
        self.slots.take(&attempt.resources);
        attempt.has_directory = true;
        attempt.stage = AttemptState::Preparing {
            task: Arc::clone(&task),
        };
        self.effects.push(Effect::Prepare { task });
        true
    }

    /// Gives back the attempts that were granted ahead and found no slot in time.
    pub(crate) fn return_overdue(&mut self) {
        while let Some((at_ms, key)) = self.attempts.ahead.front().copied() {
            let waits = self.attempts.waits(&key);
            if waits && self.now_ms < at_ms {
                return;
            }
            self.attempts.ahead.pop_front();
            if waits {
                self.give_back(key);
            }
        }
    }

    pub(crate) fn prepared(&mut self, key: Key, result: Result<(), AttemptError>) {
        // The keeper may have dropped the predecessor from its chain already, and would then start this attempt at once.
        if self.follows_dropped_predecessor(&key) {
            return self.give_back(key);
        }
        let Some(attempt) = self.attempts.all.get(&key) else {
            return;
        };
        let (task, after) = match &attempt.stage {
            AttemptState::Preparing { task } => (Arc::clone(task), None),
            AttemptState::PreparingAhead { task, after } => (Arc::clone(task), Some(*after)),
            _ => return,
        };
        match result {
            Ok(()) => self.spawn(task, after),
            Err(failure) => self.end_with(key, failure),
        }
    }

    /// Orders the process of a prepared attempt.
    fn spawn(&mut self, task: Arc<Task>, after: Option<Key>) {
        // Without a session there is no attempt: `lose_session` took them all.
        let (Some(attempt), Some(session)) = (self.attempts.all.get_mut(&task.key), &self.session)
        else {
            return;
        };
        attempt.stage = after.map_or(AttemptState::Spawning, |after| AttemptState::Ordered {
            after,
        });
        attempt.known_to_keeper = true;
        let time_limit_ms = attempt.limit.milliseconds;
        self.effects.push(Effect::Spawn {
            task,
            session: session.id,
            time_limit_ms,
            after,
        });
    }

    pub(crate) fn started(&mut self, key: Key, start_time_ms: i64) {
        self.note_start(key);
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        if matches!(attempt.stage, AttemptState::Spawning) {
            attempt.stage = AttemptState::Running { start_time_ms };
            self.attempts
                .young
                .push_back((self.now_ms + STARTED_AFTER_MS, key));
        }
    }

    /// Reports the starts of attempts that have run for [`STARTED_AFTER_MS`].
    pub(crate) fn report_starts(&mut self) {
        while let Some((at_ms, key)) = self.attempts.young.front().copied() {
            let running = match self.attempts.all.get(&key).map(|attempt| &attempt.stage) {
                Some(AttemptState::Running { start_time_ms }) => Some(*start_time_ms),
                _ => None,
            };
            if running.is_some() && self.now_ms < at_ms {
                return;
            }
            self.attempts.young.pop_front();
            if let Some(start_time_ms) = running {
                let item = Some(Item::Started(Started {
                    start_time_ms,
                    ..Default::default()
                }));
                self.upstream.push(
                    ReportItem {
                        attempt: Some(key.into()),
                        item,
                    },
                    self.now_ms,
                );
            }
        }
    }
}
