//! The open calls and their callers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::{
    ErrorReason,
    internal::{Caller, Refusal},
    v1::{ParentTask, Role},
};

use crate::{limits, messages::CallId, refusal};

/// The origin of a call: its caller, and the id that its answer is sent to.
#[derive(Debug)]
pub(crate) struct CallOrigin {
    pub call: CallId,
    pub caller: Caller,
    /// The task that makes the call, in its owner's name.
    pub parent: Option<ParentTask>,
}

/// The open calls. A call that is not in here gets no further message.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    open: BTreeMap<CallId, Arc<str>>,
    /// The number of open calls of each caller.
    callers: BTreeMap<Arc<str>, usize>,
    /// The calls of clients and tasks whose rights may change.
    bound: BTreeSet<CallId>,
}

/// One caller's limit on a resource of size `most`, of which other callers use `others`. A caller gets no more than it
/// leaves free, so that the next caller finds room.
pub fn share(most: usize, others: usize) -> usize {
    scheduler::share(most as u64, others as u64) as usize
}

/// Removes a call from the set under `key`, and drops the set if it is then empty.
pub(crate) fn leave<K: Ord>(lists: &mut BTreeMap<K, BTreeSet<CallId>>, key: &K, call: CallId) {
    if let Some(calls) = lists.get_mut(key) {
        calls.remove(&call);
        if calls.is_empty() {
            lists.remove(key);
        }
    }
}

impl Calls {
    /// Opens a call, unless its caller has too many. A task's call counts against its worker.
    pub(crate) fn add(
        &mut self,
        call: CallId,
        caller: &Caller,
        of_task: bool,
    ) -> Result<(), Refusal> {
        self.take(call, &caller.name)?;
        if of_task || (caller.grant.is_some() && caller.role() == Role::Client) {
            self.bound.insert(call);
        }
        Ok(())
    }

    /// The open calls of clients whose rights may change.
    pub(crate) fn bound(&self) -> Vec<CallId> {
        self.bound.iter().copied().collect()
    }

    /// Counts a call against its caller's share of all open calls, or refuses it.
    fn take(&mut self, call: CallId, caller: &str) -> Result<(), Refusal> {
        // All calls of a caller share one copy of its name.
        let (name, own_calls) = match self.callers.get_key_value(caller) {
            Some((name, count)) => (name.clone(), *count),
            None => (caller.into(), 0),
        };

        let limit = share(limits::MAX_OPEN_CALLS, self.open.len() - own_calls);
        if own_calls >= limit {
            let message =
                format!("`{caller}` has {own_calls} open calls, and the current limit is {limit}");
            let hint = "close some; one watch can cover many jobs, by ID or by label";
            return Err(refusal::refusal(
                refusal::Code::ResourceExhausted,
                ErrorReason::OwnerShare,
                message,
                hint,
            ));
        }

        self.callers.insert(name.clone(), own_calls + 1);
        self.open.insert(call, name);
        Ok(())
    }

    pub(crate) fn contains(&self, call: CallId) -> bool {
        self.open.contains_key(&call)
    }

    /// The name of the call's caller.
    pub(crate) fn caller(&self, call: CallId) -> Option<&Arc<str>> {
        self.open.get(&call)
    }

    pub(crate) fn remove(&mut self, call: CallId) -> bool {
        let Some(caller) = self.open.remove(&call) else {
            return false;
        };
        self.bound.remove(&call);
        if let Some(count) = self.callers.get_mut(&caller) {
            *count -= 1;
            if *count == 0 {
                self.callers.remove(&caller);
            }
        }
        true
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn all(&self) -> Vec<CallId> {
        self.open.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_leaves_capacity_for_others_and_has_it_again() {
        let mut calls = Calls::default();
        let mut next = 0;
        let mut fill = |calls: &mut Calls, caller: &str| {
            let first = next;
            while calls.take(CallId(next), caller).is_ok() {
                next += 1;
            }
            next - first
        };
        assert_eq!(fill(&mut calls, "eve"), limits::MAX_OPEN_CALLS as u64 / 2);
        assert_eq!(fill(&mut calls, "bob"), limits::MAX_OPEN_CALLS as u64 / 4);
        assert!(calls.remove(CallId(0)));
        assert!(!calls.remove(CallId(0)));
        assert_eq!(
            (
                fill(&mut calls, "eve"),
                calls.take(CallId(u64::MAX), "ann").is_ok()
            ),
            (0, true)
        );
        calls
            .all()
            .into_iter()
            .for_each(|call| assert!(calls.remove(call)));
        assert!(calls.callers.is_empty());
    }
}
