//! Reconciles the agent's state with what the keeper reports on a new connection.

use std::collections::BTreeSet;

use crate::{
    Adopted, Core, Effect, KeptSession, Key,
    attempts::{DyingProcess, ResourceHold},
    session::Session,
};

/// Whether there is a keeper to talk to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    /// This agent has not connected yet: whatever the keeper holds comes from the previous agent.
    NotYet,
    /// The keeper is connected.
    Here {
        /// The number of processes the keeper can hold behind a running one.
        follows: usize,
    },
    /// The connection was lost; the agent waits for the same keeper or a new one.
    Gone,
}

impl Contact {
    pub(crate) fn here(self) -> bool {
        matches!(self, Self::Here { .. })
    }

    pub(crate) fn follows(self) -> usize {
        if let Self::Here { follows } = self {
            follows
        } else {
            0
        }
    }

    pub(crate) fn lost(self) -> Self {
        match self {
            Self::NotYet => Self::NotYet,
            Self::Here { .. } | Self::Gone => Self::Gone,
        }
    }
}

impl Core {
    /// Takes over the session and the processes of a previous agent, or else catches up with what has happened to this
    /// agent's processes while the keeper was not connected.
    pub(crate) fn keeper_connected(
        &mut self,
        standing: Option<KeptSession>,
        mut processes: Vec<Adopted>,
        follows: usize,
    ) {
        let inherited_session = self.inheritable_session(standing);
        self.keeper = Contact::Here { follows };
        if let Some(session) = inherited_session {
            self.session = Some(Session::adopt(session, self.now_ms));
        }

        let listed: BTreeSet<Key> = processes.iter().map(|process| process.key).collect();

        // Ended processes come first, as their exits would have: a successor may have their capacity by now.
        processes.sort_by_key(|process| process.exit.is_none());
        for process in processes {
            if inherited_session.is_some() {
                self.adopt_process(&process);
            } else if !self.is_tracked(&process.key) {
                self.track_stray_process(&process);
            }
            self.catch_up_with(process);
        }
        self.end_missing_processes(&listed);

        if let Some(reclaim) = &mut self.reclaim {
            reclaim.order_again();
        }

        if self.session.is_some() {
            self.tell_keeper();
        } else {
            self.clear_keeper_session();
        }
    }

    /// The keeper's session, if it comes from a previous agent and its deadline lies ahead.
    fn inheritable_session(&self, standing: Option<KeptSession>) -> Option<KeptSession> {
        let is_first_contact = self.keeper == Contact::NotYet;
        if !is_first_contact {
            return None;
        }
        standing.filter(|session| self.now_ms < session.deadline_ms)
    }

    /// Whether the key belongs to an attempt that is held, or to a process that is being killed.
    pub(crate) fn is_tracked(&self, key: &Key) -> bool {
        self.attempts.contains(key) || self.dying.contains_key(key)
    }

    /// Makes a process of the inherited session an attempt of this agent.
    fn adopt_process(&mut self, process: &Adopted) {
        self.claim_capacity(process);
        self.attempts.adopt(process, self.now_ms);
    }

    /// Counts a process that belongs to no attempt as dying, so that its capacity stays taken until it has exited.
    fn track_stray_process(&mut self, process: &Adopted) {
        self.claim_capacity(process);

        let hold = match process.after {
            None => ResourceHold::Held,
            Some(predecessor) => ResourceHold::Awaited(predecessor),
        };
        let dying = DyingProcess {
            hold,
            resources: process.resources,
        };
        self.dying.insert(process.key, dying);
    }

    /// Takes capacity for a listed process, or registers it for its predecessor's capacity.
    fn claim_capacity(&mut self, process: &Adopted) {
        match process.after {
            None => self.slots.take(&process.resources),
            Some(predecessor) => self.attempts.successors.insert(predecessor, process.key),
        }
    }

    /// Handles a listed process's exit or start, and repeats the orders that may have been lost with the old connection.
    fn catch_up_with(&mut self, process: Adopted) {
        let key = process.key;
        if let Some(exit) = process.exit {
            return self.exited(key, exit);
        }
        if self.dying.contains_key(&key) {
            self.effects.push(Effect::Stop {
                key,
                immediately: true,
            });
            return;
        }

        let waits_for_predecessor = process.after.is_some();
        if !waits_for_predecessor {
            self.started(key, process.start_time_ms);
        } else if self.attempts.begun(&key) {
            self.order_now(key);
        } else if self.attempts.withdrawn(&key) {
            self.effects.push(Effect::Withdraw { key });
        }

        self.repeat_time_limit(key);
        self.repeat_stall_stop(key);
        self.repeat_stop(key);
    }

    /// Ends the processes that the keeper doesn't list: they have died with an earlier keeper, or were never started.
    fn end_missing_processes(&mut self, listed: &BTreeSet<Key>) {
        let lost: Vec<Key> = self
            .attempts
            .with_process()
            .filter(|key| !listed.contains(key))
            .collect();
        for key in lost {
            self.process_lost(key);
        }

        let dead: Vec<Key> = self
            .dying
            .keys()
            .filter(|key| !listed.contains(key))
            .copied()
            .collect();
        for key in dead {
            if let Some(DyingProcess { hold, resources }) = self.dying.remove(&key) {
                self.release_capacity(key, hold, &resources);
                self.effects.push(Effect::Discard { key, logs: false });
            }
        }
    }
}
