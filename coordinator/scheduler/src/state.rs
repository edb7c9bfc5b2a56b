//! The state and the one way to change it.
//!
//! The directory holds the results of an entry (`outcome`, `rejection`), what is derived (`indexes`, `digest`), and the
//! check of the invariants.

pub(crate) mod check;
mod digest;
pub(crate) mod indexes;
pub(crate) mod outcome;
pub(crate) mod rejection;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use proto::internal::{Command, Entry, command, state_header::Meter};

use self::indexes::Indexes;
use crate::{
    Applied, Feature, GangReservation, Outcome, Rejection,
    apply::Transition,
    job::Jobs,
    limits,
    resources::{
        licenses::Licenses,
        pools::Pool,
        session::{Absences, Sessions},
    },
    retention::{history::History, outbox::Outboxes},
    rules::OLDEST_RULES,
    sharing::{
        access::Access,
        budgets::Budgets,
        queue::{self, Queue},
    },
    submission::{
        blobs::Blobs, definitions::Definitions, requests::Requests, schedules::Schedules,
        streams::Streams,
    },
};

/// The grid's replicated state. A clone shares all that doesn't change afterwards, and costs microseconds.
#[derive(Debug, Clone)]
pub struct State {
    /// The active version of the rules.
    pub(crate) rules: u32,
    /// The last job that existed when the rules left version 2; 0 if that wasn't recorded.
    pub(crate) last_legacy_job: u64,
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
    pub(crate) wall_ms: i64,
    pub(crate) chain: [u8; 32],
    /// The marks, oldest first, at most [`limits::MARKS`].
    pub(crate) marks: Vec<(u64, [u8; 32])>,
    pub(crate) jobs: Jobs,
    pub(crate) sessions: Sessions,
    pub(crate) absences: Absences,
    pub(crate) queues: OrdMap<Arc<str>, Queue>,
    /// The half-life of fair-share usage, in log time.
    pub(crate) half_life_ms: u64,
    pub(crate) licenses: Licenses,
    pub(crate) pools: OrdMap<Arc<str>, Pool>,
    /// Deleted pools with stops that are still to be confirmed. Users don't see them.
    pub(crate) deleted_pools: OrdMap<Arc<str>, Pool>,
    /// The reservations, oldest first; empty before rules 9.
    pub(crate) reservations: Arc<Vec<proto::internal::Reservation>>,
    /// Before rules 9: the reservations for multi-node jobs, by pool.
    pub(crate) gang_reservations: OrdMap<Arc<str>, GangReservation>,
    /// Number of the next machine of a pool.
    pub(crate) next_machine: u64,
    pub(crate) access: Access,
    pub(crate) requests: Requests,
    pub(crate) streams: Streams,
    pub(crate) blobs: Blobs,
    pub(crate) history: History,
    /// The memory of the smallest voter, from which the limit of the state follows; 0: no limit.
    pub(crate) voter_memory_bytes: u64,
    pub(crate) outboxes: Outboxes,
    pub(crate) schedules: Schedules,
    pub(crate) budgets: Budgets,
    pub(crate) meter: Meter,
    pub(crate) definitions: Definitions,
    /// Derived: the unfinished jobs that wait for a start time, as wall-clock time and job.
    pub(crate) delays: OrdSet<(i64, u64)>,
    pub(crate) indexes: Indexes,
}

impl State {
    /// An empty grid, with the queue `default`.
    #[allow(clippy::new_without_default)]
    pub fn new() -> Self {
        Self {
            rules: OLDEST_RULES,
            last_legacy_job: 0,
            index: 0,
            time_ms: 0,
            wall_ms: 0,
            chain: [0; 32],
            marks: Vec::new(),
            jobs: Jobs::default(),
            sessions: Sessions::default(),
            absences: Absences::default(),
            queues: OrdMap::unit(queue::DEFAULT.into(), Queue::new()),
            half_life_ms: limits::HALF_LIFE_MS,
            licenses: Licenses::default(),
            pools: OrdMap::new(),
            deleted_pools: OrdMap::new(),
            reservations: Arc::default(),
            gang_reservations: OrdMap::new(),
            next_machine: 1,
            access: Access::default(),
            requests: Requests::default(),
            streams: Streams::default(),
            blobs: Blobs::default(),
            history: History::default(),
            voter_memory_bytes: 0,
            outboxes: Outboxes::default(),
            schedules: Schedules::default(),
            budgets: Budgets::default(),
            meter: Meter::default(),
            definitions: Definitions::default(),
            delays: OrdSet::new(),
            indexes: Indexes::default(),
        }
    }

    /// Applies the entry at `index` of the log: sets the time, then obeys its commands in order.
    ///
    /// # Panics
    /// When the index doesn't rise, or a command is absent, which strict decoding excludes.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.apply_with(index, entry, |transition| {
            commands_of(entry)
                .map(|command| transition.obey(command))
                .collect()
        })
    }

    /// Applies an entry whose commands `obey_all` carries out.
    pub(crate) fn apply_with(
        &mut self,
        index: u64,
        entry: &Entry,
        obey_all: impl FnOnce(&mut Transition<'_>) -> Vec<Result<Outcome, Rejection>>,
    ) -> Applied {
        assert!(
            index > self.index,
            "entry {index} was applied before: the state is at {}",
            self.index
        );
        self.index = index;
        // Log time never goes back, whatever a leader says. The wall clock does, when it was wrong.
        self.time_ms = self.time_ms.max(entry.time_ms);
        self.wall_ms = if self.has(Feature::LogTime) {
            entry.wall_ms
        } else {
            self.wall_ms.max(entry.wall_ms)
        };
        let mut transition = Transition::new(self);
        let marked = commands_of(entry).any(|command| matches!(command, command::Command::Mark(_)));
        let outcomes = obey_all(&mut transition);
        let applied = Applied {
            outcomes,
            events: transition.finish(),
        };
        self.chain = digest::next(
            &self.chain,
            index,
            self.time_ms,
            self.wall_ms,
            &applied,
            &self.jobs,
        );
        if marked {
            self.marks.push((index, self.chain));
            if self.marks.len() > limits::MARKS {
                self.marks.remove(0);
            }
        }
        applied
    }

    /// Index of the last entry that was applied; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.index
    }

    /// Log time: milliseconds since the first entry, not counting time without a leader.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The leader's wall clock at the last entry, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> i64 {
        self.wall_ms
    }

    /// The digest after the last entry: a chain over the outcomes and events of all entries.
    pub fn digest(&self) -> [u8; 32] {
        self.chain
    }

    /// The digest after an entry that held a `Mark`; the last [`limits::MARKS`] are kept.
    pub fn mark(&self, index: u64) -> Option<[u8; 32]> {
        self.marks
            .iter()
            .find(|(marked, _)| *marked == index)
            .map(|(_, digest)| *digest)
    }

    /// The newest mark: its index and digest.
    pub fn last_mark(&self) -> Option<(u64, [u8; 32])> {
        self.marks.last().copied()
    }

    /// Log time at which a `Tick` has something to do: a back-off or a time limit is over, something is to be forgotten.
    pub fn next_timer_ms(&self) -> Option<u64> {
        let backoff = self.indexes.timers.get_min().map(|(due, _, _)| *due);
        let deadline = self.indexes.deadlines.get_min().map(|(due, _, _)| *due);
        let review = self.sessions.next_review_ms();
        [
            backoff,
            deadline,
            review,
            self.indexes.pauses.next_review().map(|(due, _)| due),
            self.requests.next_timer_ms(),
            self.streams.next_timer_ms(),
            self.blobs.next_timer_ms(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Refuses what `apply` would refuse if this were the next command. A repeat of an accepted request is not refused.
    pub fn check_command(&self, command: &Command) -> Result<(), Rejection> {
        match &command.command {
            None => Err(Rejection::invalid("command", "there is no command")),
            Some(command) => self.admit(command),
        }
    }

    /// The outcome of a request that was accepted before under the same id: the answer to its repeat.
    pub fn answered(&self, command: &Command) -> Option<Outcome> {
        let command = command.command.as_ref()?;
        self.answered_before(command).ok()?
    }
}

/// An entry's commands, in order.
pub(crate) fn commands_of(entry: &Entry) -> impl Iterator<Item = &command::Command> {
    entry.commands.iter().map(|command| {
        command
            .command
            .as_ref()
            .expect("an entry without a command is not decoded")
    })
}
