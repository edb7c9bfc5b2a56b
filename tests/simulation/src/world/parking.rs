//! The workers' half of the planted bug `parking`: a staged task that is granted ahead waits until a process ends.

use proto::v1::{CoordinatorMessage, Grant, Instructions, coordinator_message::Message};
use worker_core::Input;

use super::{World, workers::SOCKET_US};

impl World {
    /// Takes such grants out of a coordinator's message.
    pub(super) fn park_grants(&mut self, worker: usize, input: &mut Input) {
        let Input::Received { message, .. } = input else {
            return;
        };
        let Some(Message::Instructions(instructions)) = &mut message.message else {
            return;
        };

        let state = &self.oracle.state;
        let is_parked = |grant: &mut Grant| {
            grant.ahead && grant.attempt.is_some_and(|key| state.parks(key.job_id))
        };
        let parked = instructions.grants.extract_if(.., is_parked);
        self.workers[worker].parked.extend(parked);
    }

    /// Gives the agent one of them as an ordinary grant, just after it has heard of a process's end.
    pub(super) fn unpark_grant(&mut self, worker: usize) {
        let Some((stream, _)) = self.workers[worker].stream else {
            return;
        };
        let Some(grant) = self.workers[worker].parked.pop() else {
            return;
        };

        let instructions = Instructions {
            grants: vec![Grant {
                ahead: false,
                ..grant
            }],
            ..Instructions::default()
        };
        let message = CoordinatorMessage {
            message: Some(Message::Instructions(instructions)),
        };
        self.tell_after(2 * SOCKET_US, worker, Input::Received { stream, message });
    }
}
