//! Recalls of parked tasks. Each plan derives them from the state again, so a new leader needs no record of them.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{AttemptKey, Instructions, coordinator_message::Message as ToWorker};
use scheduler::Recall;

use crate::{core::context::Context, workers::sessions::Sessions};

/// The recalls of the last plan. A recall is sent once, although plans repeat it until its task is returned or starts.
#[derive(Debug, Default)]
pub(crate) struct Recalls {
    known: BTreeSet<RecalledAttempt>,
    /// By session.
    unsent: BTreeMap<u64, Vec<AttemptKey>>,
}

/// The fields of an `AttemptKey`, which has no order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RecalledAttempt {
    job_id: u64,
    ordinal: u32,
    attempt: u32,
}

impl Recalls {
    /// Replaces the recalls with those of a finished plan.
    pub(crate) fn set(&mut self, recalls: &[Recall]) {
        let known_before = std::mem::take(&mut self.known);

        for &Recall { session, key } in recalls {
            let attempt = RecalledAttempt {
                job_id: key.job_id,
                ordinal: key.ordinal,
                attempt: key.attempt,
            };
            self.known.insert(attempt);
            if !known_before.contains(&attempt) {
                self.unsent.entry(session).or_default().push(key);
            }
        }
    }

    /// Has the next plan's recalls sent again, because a worker that has connected may have missed some.
    pub(crate) fn forget_sent(&mut self) {
        self.known.clear();
    }

    /// Sends the new recalls to those workers that are connected.
    pub(crate) fn send(&mut self, context: &mut Context, sessions: &Sessions) {
        for (session, recalls) in std::mem::take(&mut self.unsent) {
            let Some(call) = sessions.stream_of(session) else {
                continue;
            };

            let instructions = Instructions {
                recalls,
                ..Instructions::default()
            };
            context.send_worker(call, ToWorker::Instructions(instructions));
        }
    }
}
