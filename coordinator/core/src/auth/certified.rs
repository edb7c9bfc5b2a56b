//! Pool, queue and labels of a worker whose certificate a coordinator issued: they are the certificate's.

use bytes::Bytes;
use proto::{
    internal::{Caller, Grant},
    labels::is_self_reported,
    v1::OpenSession,
};
use scheduler::{Feature, QUEUE_LABEL, State};

/// Replaces what a worker claims by what its certificate says.
pub(crate) fn impose(grant: &Grant, open: &mut OpenSession) {
    open.pool.clone_from(&grant.pool);
    open.labels.retain(|name, _| is_self_reported(name));
    open.labels.extend(grant.labels.clone());
    open.labels
        .extend(queue(grant).map(|queue| (QUEUE_LABEL.to_owned(), queue.clone())));
}

/// The record of a worker's certificate in a new session. The session's labels can't stand in for it: they include the
/// machine's facts and the labels that the pool had then.
pub(crate) fn record(state: &State, grant: Option<&Grant>) -> Bytes {
    let grant = grant.filter(|_| state.has(Feature::CertifiedSessions));
    grant
        .map(|grant| Bytes::copy_from_slice(&terms(grant)))
        .unwrap_or_default()
}

/// Whether a certificate entitles to a session. A worker's name comes from its key or its instance, so the session of
/// that name may have been opened by another token or role.
pub(crate) fn covers(state: &State, grant: Option<&Grant>, session: u64) -> bool {
    let Some(grant) = grant else { return true };
    if let Some(recorded) = state.certified(session) {
        return recorded == terms(grant).as_slice();
    }
    state
        .session(session)
        .and_then(|session| state.worker(&session.worker))
        .is_none_or(|known| {
            known.pool == grant.pool
                && queue(grant).is_none_or(|queue| known.labels.get(QUEUE_LABEL) == Some(queue))
        })
}

/// The session for whose attempts a worker may make calls.
pub(crate) fn session_of(state: &State, worker: &Caller) -> Option<u64> {
    let (session, _) = state.session_of(&worker.name)?;
    covers(state, worker.grant.as_ref(), session).then_some(session)
}

/// A hash of pool, queue and labels. Sessions outlive releases, so its form must not change.
fn terms(grant: &Grant) -> [u8; 32] {
    let labels = grant
        .labels
        .iter()
        .flat_map(|(name, value)| [name.as_str(), value.as_str()]);
    let mut hasher = blake3::Hasher::new();
    for text in [grant.pool.as_str(), queue(grant).map_or("", String::as_str)]
        .into_iter()
        .chain(labels)
    {
        hasher
            .update(&(text.len() as u64).to_le_bytes())
            .update(text.as_bytes());
    }
    *hasher.finalize().as_bytes()
}

/// The only queue that the worker serves.
fn queue(grant: &Grant) -> Option<&String> {
    grant
        .roles
        .first()
        .map(|bound| &bound.queue)
        .or(grant.labels.get(QUEUE_LABEL))
}
