//! Tries a series of retries on a copy of the state, so that a client learns of a refusal before it changes anything.

use std::panic::{AssertUnwindSafe, catch_unwind};

use proto::internal::{RetryTasks, command::Command};

use crate::{Rejection, State, apply::Transition};

/// A copy of the state to which only retries are applied. It is never replicated.
#[derive(Debug)]
pub struct Rehearsal {
    state: State,
}

impl Rehearsal {
    /// Copies the state.
    pub fn new(state: &State) -> Self {
        Self {
            state: state.clone(),
        }
    }

    /// The state after the retries so far.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies a retry, or refuses it as the rules would. After a panic it is refused too, and the copy must be dropped.
    pub fn retry(&mut self, retry: RetryTasks) -> Result<(), Rejection> {
        let command = Command::RetryTasks(retry);
        let obey = || Transition::new(&mut self.state).obey(&command).map(drop);

        // No entry is in the log that an operator could skip, and the client would repeat the call at the next leader.
        catch_unwind(AssertUnwindSafe(obey)).unwrap_or_else(|_| Err(Rejection::dropped()))
    }
}
