//! Tells the server what the core is working on, so that a stall can be attributed.

use std::fmt;

use crate::messages::CallId;

/// A piece of a core's work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A call, or a message of one.
    Call(CallId),
    /// The entry of the log at this index.
    Entry(u64),
    /// Background work that belongs to no call or entry.
    Upkeep,
}

/// The surroundings' function that is told of each piece of work before it begins. Nothing here depends on it.
#[derive(Default)]
pub(crate) struct Observer(Option<Box<dyn Fn(Work) + Send>>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

impl Observer {
    pub(crate) fn telling(tell: impl Fn(Work) + Send + 'static) -> Self {
        Self(Some(Box::new(tell)))
    }

    pub(crate) fn tell(&self, work: Work) {
        if let Some(tell) = &self.0 {
            tell(work);
        }
    }
}
