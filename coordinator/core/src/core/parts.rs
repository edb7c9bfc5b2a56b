//! The parts of the core, borrowed together for work that involves several of them.

use super::{context::Context, pacing::Pacing};
use crate::{
    history::History,
    jobs::{
        answers::AnswerCache, inputs::Inputs, logs::Logs, progress::Progress,
        rate_limit::SubmitRateLimiter, streams::Streams,
    },
    pools::Pools,
    raft::consistency::ConsistencyChecker,
    schedules::Schedules,
    watches::Watches,
    workers::{
        execs::Execs, grants::InstructionBatch, planning::Planning, sessions::Sessions,
        specs::Specs,
    },
};

/// The parts of the core, lent for one call, entry or outcome. Each part keeps its own state private.
pub(super) struct Parts<'a> {
    pub context: &'a mut Context,
    pub specs: &'a mut Specs,
    pub sessions: &'a mut Sessions,
    pub history: &'a mut History,
    pub consistency: &'a mut ConsistencyChecker,
    pub inputs: &'a mut Inputs,
    pub execs: &'a mut Execs,
    pub logs: &'a mut Logs,
    pub watches: &'a mut Watches,
    pub streams: &'a mut Streams,
    pub rate_limiter: &'a mut SubmitRateLimiter,
    pub pools: &'a mut Pools,
    pub progress: &'a mut Progress,
    pub schedules: &'a mut Schedules,
    pub answers: &'a mut AnswerCache,
    pub planning: &'a mut Planning,
    pub pacing: &'a mut Pacing,
}

impl Parts<'_> {
    /// Sends instructions to a session's worker, if it is connected. Otherwise it gets them when it resumes the session.
    pub(super) fn instruct(&mut self, session: u64, index: u64, batch: &InstructionBatch) {
        if let Some((call, sent_specs)) = self.sessions.attachment(session) {
            batch.send(self.context, self.specs, call, sent_specs, index);
        }
    }
}
