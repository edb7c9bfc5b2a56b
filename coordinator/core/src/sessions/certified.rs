//! Pool, queue and labels of a worker whose certificate a coordinator issued: they are the certificate's.

use proto::{internal::Grant, labels::is_self_reported, v1::OpenSession};
use scheduler::{QUEUE_LABEL, State};

/// Replaces what a worker claims by what its certificate says.
pub(super) fn impose(grant: &Grant, open: &mut OpenSession) {
    open.pool.clone_from(&grant.pool);
    open.labels.retain(|name, _| is_self_reported(name));
    open.labels.extend(grant.labels.clone());
    open.labels.extend(queue(grant).map(|queue| (QUEUE_LABEL.to_owned(), queue.clone())));
}

/// Whether the worker may resume its session. Its name comes from its key, so the session may be that of another token.
pub(super) fn covers(grant: &Grant, state: &State, worker: &str) -> bool {
    state.worker(worker).is_none_or(|known| {
        known.pool == grant.pool && queue(grant).is_none_or(|queue| known.labels.get(QUEUE_LABEL) == Some(queue))
    })
}

/// The only queue that the worker serves.
fn queue(grant: &Grant) -> Option<&String> {
    grant.roles.first().map(|bound| &bound.queue).or(grant.labels.get(QUEUE_LABEL))
}
