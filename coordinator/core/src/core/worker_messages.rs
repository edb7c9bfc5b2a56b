//! Routes the messages on a worker's stream.

use proto::v1::{WorkerMessage, worker_message::Message};

use super::parts::Parts;
use crate::messages::CallId;

impl Parts<'_> {
    /// A worker's message goes to the part of the core that it is for.
    pub(super) fn worker_message(&mut self, call: CallId, message: WorkerMessage) {
        let Self {
            context,
            sessions,
            history,
            specs,
            ..
        } = self;

        match (sessions.session_of(call), message.message) {
            (Some(session), Some(Message::LogData(data))) => {
                self.logs.data(context, history, session, data)
            }
            (Some(session), Some(Message::WantInput(want))) => {
                self.inputs.want(context, specs, sessions, session, want)
            }
            (Some(_), Some(Message::Exec(answer))) => self.execs.answered(context, call, answer),
            (session, Some(Message::Report(mut report))) => {
                self.inputs.take_counts(context, session, &mut report);
                sessions.message(context, call, Some(Message::Report(report)));
            }
            (_, message) => sessions.message(context, call, message),
        }
    }
}
