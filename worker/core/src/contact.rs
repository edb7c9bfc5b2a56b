//! Reconciles the agent's state with what the keeper reports on a new connection.

use std::collections::BTreeMap;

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
    pub(crate) fn keeper_connected(
        &mut self,
        standing: Option<KeptSession>,
        mut processes: Vec<Adopted>,
        follows: usize,
    ) {
        let first = self.keeper == Contact::NotYet;
        self.keeper = Contact::Here { follows };
        let inherited = standing.filter(|standing| first && self.now_ms < standing.deadline_ms);
        if let Some(standing) = inherited {
            self.session = Some(Session::adopt(standing, self.now_ms));
        }
        let present: BTreeMap<Key, ()> =
            processes.iter().map(|process| (process.key, ())).collect();
        // Ended processes come first, as their exits would have: a successor may have their capacity by now.
        processes.sort_by_key(|process| process.exit.is_none());
        for process in processes {
            self.meet_process(process, inherited.is_some());
        }
        self.end_missing_processes(&present);
        if let Some(reclaim) = &mut self.reclaim {
            reclaim.order_again();
        }
        if self.session.is_some() {
            self.tell_keeper();
        } else {
            self.effects.push(Effect::SetSession {
                session: 0,
                connection: 0,
                deadline_ms: 0,
            });
        }
    }

    fn meet_process(&mut self, process: Adopted, inherited: bool) {
        let key = process.key;
        let known = !inherited && (self.attempts.contains(&key) || self.dying.contains_key(&key));
        if !known {
            match process.after {
                None => self.slots.take(&process.resources),
                Some(after) => self.attempts.successors.insert(after, key),
            }
        }
        if inherited {
            self.attempts.adopt(&process, self.now_ms);
        } else if !known {
            let hold = process
                .after
                .map_or(ResourceHold::Held, ResourceHold::Awaited);
            self.dying.insert(
                key,
                DyingProcess {
                    hold,
                    resources: process.resources,
                },
            );
        }
        match process.exit {
            Some(exit) => self.exited(key, exit),
            // Orders sent on the old connection may have been lost.
            None if self.dying.contains_key(&key) => self.effects.push(Effect::Stop {
                key,
                immediately: true,
            }),
            None => {
                if process.after.is_none() {
                    self.started(key, process.start_time_ms);
                } else if self.attempts.begun(&key) {
                    self.order_now(key);
                } else if self.attempts.withdrawn(&key) {
                    self.effects.push(Effect::Withdraw { key });
                }
                self.repeat_time_limit(key);
                self.repeat_stop(key);
            }
        }
    }

    /// A keeper takes its processes with it: those it doesn't list are dead, or were never started.
    fn end_missing_processes(&mut self, present: &BTreeMap<Key, ()>) {
        for key in self
            .attempts
            .with_process()
            .filter(|key| !present.contains_key(key))
            .collect::<Vec<_>>()
        {
            self.process_lost(key);
        }
        let dead: Vec<Key> = self
            .dying
            .keys()
            .filter(|key| !present.contains_key(key))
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
