//! The calls that a core answers: where their answers go, and what they asked for.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use coordinator_core::{CallId, Work};
use proto::internal::Refusal;

use crate::{
    api::calls::{Delivery, Sink},
    threads::poison_requests::RequestRecord,
};

/// The open calls, shared by the core's thread and the watchdog, which ends calls when the core is stalled.
///
/// No answer is delivered under this lock. That could deadlock with a relay, which opens calls under its own lock.
#[derive(Default)]
pub struct OpenCalls(Mutex<HashMap<CallId, Arc<OpenCall>>>);

struct OpenCall {
    sink: Sink,
    asked: RequestRecord,
}

impl OpenCalls {
    /// A call arrives.
    pub fn insert(&self, call: CallId, sink: Sink, asked: RequestRecord) {
        self.lock().insert(call, Arc::new(OpenCall { sink, asked }));
    }

    /// Whether a call waits for an answer still.
    pub fn has(&self, call: CallId) -> bool {
        self.lock().contains_key(&call)
    }

    /// Delivers an answer; false if the caller is gone or too far behind.
    pub fn deliver(&self, call: CallId, delivery: Delivery) -> bool {
        let last = matches!(delivery, Delivery::End(_));
        let open = if last {
            self.lock().remove(&call)
        } else {
            self.lock().get(&call).cloned()
        };
        let delivered = open.is_some_and(|open| open.sink.deliver(delivery));
        if !delivered && !last {
            self.remove(call);
        }
        delivered
    }

    /// A call is over.
    pub fn remove(&self, call: CallId) {
        let open = self.lock().remove(&call);
        drop(open);
    }

    /// Ends a call on the core's behalf, and passes its request to `tell`. Returns false if the call is already over.
    pub fn end(&self, call: CallId, refusal: Refusal, tell: impl FnOnce(&RequestRecord)) -> bool {
        let Some(open) = self.lock().remove(&call) else {
            return false;
        };
        tell(&open.asked);
        // Delivery may fail if the caller has gone.
        open.sink.deliver(Delivery::End(Some(Box::new(refusal))));
        true
    }

    /// Ends all calls on the core's behalf, except the call that the core is working on.
    pub fn end_others(&self, work: Work, refusal: &Refusal) {
        let others: Vec<_> = self
            .lock()
            .extract_if(|call, _| work != Work::Call(*call))
            .collect();
        for (_, open) in others {
            open.sink
                .deliver(Delivery::End(Some(Box::new(refusal.clone()))));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<CallId, Arc<OpenCall>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
