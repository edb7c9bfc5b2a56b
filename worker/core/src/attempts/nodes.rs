//! Nodes of multi-node jobs. A node stages like any attempt, reports that it is ready, and starts when the grid says that all
//! nodes are.

use std::sync::Arc;

use proto::v1::{NodeReady, StartNode, report_item::Item};

use super::AttemptState;
use crate::{Adopted, Core, End, Key};

/// The detail of a node that ends because of [`Adopted::lost_command`].
pub(super) const LOST_COMMAND: &str =
    "a restart of the worker's agent killed a command that the job ran on this node";

impl Adopted {
    /// Whether the node can't go on, or may have failed, for lack of a command that the previous agent ran.
    pub(super) fn is_lost(&self) -> bool {
        let has_succeeded = self
            .exit
            .as_ref()
            .is_some_and(|exit| exit.end == End::ExitCode && exit.exit_code == 0);
        self.lost_command && !has_succeeded
    }
}

impl Core {
    /// The addresses and the port of a node's job, once the grid has started it.
    pub fn start_of(&self, key: &Key) -> Option<&StartNode> {
        self.attempts.all.get(key)?.start.as_deref()
    }

    /// Whether the attempt is a node whose process is still to come. Other nodes may be running already.
    pub fn is_starting_node(&self, key: &Key) -> bool {
        let Some(attempt) = self.attempts.all.get(key) else {
            return false;
        };

        let is_starting = matches!(
            attempt.stage,
            AttemptState::Waiting { .. }
                | AttemptState::Preparing { .. }
                | AttemptState::Ready { .. }
                | AttemptState::Spawning
        );
        attempt.is_node && is_starting
    }

    /// Reports that a node is prepared, or starts it if the grid has already ordered that.
    pub(crate) fn node_ready(&mut self, key: Key, ready: NodeReady) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let AttemptState::Preparing { task } = &attempt.stage else {
            return;
        };
        let task = Arc::clone(task);

        // A restarted agent gets the start together with the grant.
        if attempt.start.is_some() {
            return self.spawn(task, None);
        }

        attempt.stage = AttemptState::Ready { task };
        self.queue_report(key, Item::Ready(ready));
    }

    /// Takes the grid's order to start; a repeat changes nothing.
    pub(super) fn start_node(&mut self, start: StartNode) {
        let Some(key) = start.attempt.map(Key::from) else {
            return;
        };
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };

        attempt.start = Some(Box::new(start));
        if let AttemptState::Ready { task } = &attempt.stage {
            let task = Arc::clone(task);
            self.spawn(task, None);
        }
    }
}
