//! The renewals that wait for a read round. They share rounds, so that many workers cause few of them.

use crate::{core::context::Context, limits, messages::CallId, raft::reads::Reader};

#[derive(Debug, Default)]
pub(super) struct Renewals {
    waiting: Vec<Renewal>,
    last_round_ms: u64,
}

#[derive(Debug)]
struct Renewal {
    call: CallId,
    session: u64,
    nonce: u64,
}

impl Renewals {
    pub(super) fn push(&mut self, call: CallId, session: u64, nonce: u64) {
        self.waiting.push(Renewal {
            call,
            session,
            nonce,
        });
    }

    /// Adds the waiting renewals to the next read round, at most once in [`limits::RENEWAL_ROUND_MS`].
    pub(super) fn begin_round(&mut self, context: &mut Context) {
        let is_due = context.now_ms() >= self.last_round_ms + limits::RENEWAL_ROUND_MS;
        if !is_due || self.waiting.is_empty() {
            return;
        }

        self.last_round_ms = context.now_ms();
        for renewal in std::mem::take(&mut self.waiting) {
            context.read(Reader::Renewal {
                call: renewal.call,
                session: renewal.session,
                nonce: renewal.nonce,
            });
        }
    }
}
