//! Passes the outcome of each proposed command to whatever waits for it: a caller, a worker or a part of the core.

use proto::{ErrorReason, internal::Refusal};
use scheduler::{Applied, Outcome, Rejection};

use super::parts::Parts;
use crate::{
    jobs::streams,
    messages::CallId,
    raft::proposals::Waiter,
    refusal,
    workers::{grants::InstructionBatch, reports},
};

impl Parts<'_> {
    /// Answers the waiters of this entry, and fails the waiters of earlier proposals, which were lost.
    pub(super) fn settle(&mut self, sequence: u64, applied: Applied) {
        let (waiters, lost) = self.context.settle(sequence);
        for waiter in lost {
            self.abandon(waiter, refusal::leader_changed());
        }
        for (waiter, outcome) in waiters.into_iter().zip(applied.outcomes) {
            match outcome {
                Err(rejection) if rejection.is_of_panic() => self.panicked(waiter, rejection),
                outcome => self.decided(waiter, outcome),
            }
        }
    }

    /// Fails the waiter of a command that was dropped because it panics. Workers and the leader itself will repeat theirs,
    /// so the next entry waits.
    fn panicked(&mut self, waiter: Waiter, rejection: Rejection) {
        let is_of_user = matches!(
            waiter,
            Waiter::Write(_)
                | Waiter::Jobs(_)
                | Waiter::Removal(_)
                | Waiter::Exec(_)
                | Waiter::Stream { .. }
        );
        if is_of_user {
            return self.abandon(waiter, rejection.into());
        }

        self.pacing.panicked(self.context.now_ms());
        self.abandon(waiter, refusal::leader_changed());
    }

    /// Passes an applied command's outcome to its waiter.
    fn decided(&mut self, waiter: Waiter, outcome: Result<Outcome, Rejection>) {
        match waiter {
            Waiter::Nobody | Waiter::Expiry(_) | Waiter::Reclaim(_) => {}
            Waiter::Plan => self.planning.settled(),
            Waiter::Timetable(id) => self.schedules.settled(id),
            Waiter::Upkeep => self.history.upkeep_ended(self.context.now_ms(), false),
            Waiter::Exec(call) => match outcome {
                Ok(_) => self.execs.send(self.context, call),
                Err(rejection) => self.context.finish(call, Err(rejection.into())),
            },
            Waiter::OpenSession(call) => self.sessions.opened(self.context, call, outcome),
            Waiter::Resume(call) => self.resume_session(call, outcome.err()),
            Waiter::Report { call, answers } => {
                reports::decided(self.context, self.answers, call, answers, outcome);
            }
            Waiter::Stream { call, closing } => {
                streams::decided(self.context, call, closing, outcome)
            }
            Waiter::Renewal {
                call,
                session,
                nonce,
            } => {
                self.sessions
                    .silence_cleared(self.context, call, session, nonce);
            }
            Waiter::Write(call)
            | Waiter::Jobs(call)
            | Waiter::Removal(call)
            | Waiter::Mark(call) => self.write_decided(call, waiter, outcome),
        }
    }

    /// Attaches a worker that has reconnected, and sends it the instructions that it has missed.
    fn resume_session(&mut self, call: CallId, rejection: Option<Rejection>) {
        let Some(resume) = self.sessions.resumed(self.context, call, rejection) else {
            return;
        };
        self.logs.ask_again(resume.session);

        let state = self.context.state();
        self.planning.session_resumed(state, resume.session);

        let batch = InstructionBatch::for_resumed_session(state, &resume);
        let index = state.applied_index();
        self.instruct(resume.session, index, &batch);
    }

    /// Answers a unary call with the outcome of its command.
    fn write_decided(&mut self, call: CallId, waiter: Waiter, outcome: Result<Outcome, Rejection>) {
        match outcome {
            Ok(Outcome::Schedule(outcome)) if matches!(waiter, Waiter::Write(_)) => {
                self.schedules
                    .handlers()
                    .answer_write(self.context, call, &outcome);
            }
            Ok(outcome) => self.answer_write(call, waiter, outcome),
            // The submit's parts were lost in a change of leader: the client sends the whole submit again.
            Err(rejection) if rejection.reason == ErrorReason::PartNotFound => {
                self.context.finish(call, Err(refusal::leader_changed()));
            }
            Err(rejection) => self.context.finish(call, Err(rejection.into())),
        }
    }

    /// Fails the waiter of a command that was dropped, or whose outcome is unknown here.
    pub(super) fn abandon(&mut self, waiter: Waiter, why: Refusal) {
        match waiter {
            Waiter::Nobody | Waiter::Renewal { .. } => {}
            Waiter::Expiry(session) => self.sessions.expiry_lost(session),
            Waiter::Reclaim(session) => self.sessions.reclaim_lost(session),
            Waiter::Timetable(id) => self.schedules.settled(id),
            Waiter::Plan => self.planning.dropped(self.context.now_ms()),
            Waiter::Upkeep => self.history.upkeep_ended(self.context.now_ms(), true),
            Waiter::Write(call) | Waiter::Jobs(call) | Waiter::Removal(call) | Waiter::Mark(call)
            | Waiter::Exec(call)
            | Waiter::OpenSession(call)
            | Waiter::Resume(call)
            // The worker comes back and is told from where to send again.
            | Waiter::Report { call, .. }
            // The client reconnects too, and resends its unanswered jobs.
            | Waiter::Stream { call, .. } => self.context.finish(call, Err(why)),
        }
    }
}
