//! The stamp of a write, by which the rules recognize its repeat.

use bytes::Bytes;
use proto::{
    internal::{Caller, Request},
    wire::Wire,
};

use crate::calls::CallOrigin;

/// The caller, request id and payload hash by which a repeat is recognized. The id is taken out of the request.
pub(crate) fn stamp<M: Wire>(
    origin: &CallOrigin,
    asked: &mut M,
    id: fn(&mut M) -> &mut String,
) -> Option<Request> {
    let id = std::mem::take(id(asked));
    Some(stamp_as(origin, id, asked))
}

/// The stamp of a request with this id and content.
pub(crate) fn stamp_as(origin: &CallOrigin, id: String, content: &impl Wire) -> Request {
    let hash = blake3::hash(&content.encode_to_vec());
    let Caller { name, address, .. } = &origin.caller;
    Request {
        owner: name.clone(),
        id,
        payload_hash: Bytes::copy_from_slice(hash.as_bytes()),
        from: address.clone(),
    }
}
