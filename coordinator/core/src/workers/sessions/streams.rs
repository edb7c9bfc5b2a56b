//! The open streams of workers, from the connection until a session is attached, and their certificates.

use std::collections::BTreeMap;

use proto::Timestamp;

use super::opening::{Opening, WorkerIdentity};
use crate::{calls::CallOrigin, messages::CallId};

/// Streams of workers, attached to a session or about to be.
#[derive(Debug, Default)]
pub(super) struct WorkerStreams {
    streams: BTreeMap<CallId, Stream>,
    /// The expiry of the certificate of each stream's worker, for display.
    certificates: BTreeMap<CallId, CertificateDetails>,
}

/// One stream of a worker.
#[derive(Debug)]
pub(super) enum Stream {
    /// The stream is open, but its first message has not arrived.
    New(WorkerIdentity),
    /// A session is being opened or taken up.
    Opening(Opening),
    Attached {
        session: u64,
    },
}

/// The details of a worker's certificate.
#[derive(Debug)]
struct CertificateDetails {
    /// The certificate's expiry, in seconds since the Unix epoch.
    expires_s: i64,
    /// Whether a coordinator issued the certificate, and so renews it before it expires.
    is_renewed: bool,
    /// The id of the token for which it was issued.
    token: Option<String>,
}

impl WorkerStreams {
    pub(super) fn len(&self) -> usize {
        self.streams.len()
    }

    pub(super) fn get(&self, call: CallId) -> Option<&Stream> {
        self.streams.get(&call)
    }

    pub(super) fn session_of(&self, call: CallId) -> Option<u64> {
        match self.streams.get(&call) {
            Some(Stream::Attached { session }) => Some(*session),
            _ => None,
        }
    }

    /// The expiry of a stream's certificate, if known, and whether the certificate is renewed automatically.
    pub(super) fn certificate(&self, call: CallId) -> Option<(Timestamp, bool)> {
        let CertificateDetails {
            expires_s: seconds,
            is_renewed,
            ..
        } = *self.certificates.get(&call)?;
        (seconds != 0).then_some((Timestamp { seconds, nanos: 0 }, is_renewed))
    }

    /// The id of the token with which a stream's worker has joined.
    pub(super) fn token(&self, call: CallId) -> Option<&str> {
        self.certificates.get(&call)?.token.as_deref()
    }

    /// The same for all streams.
    pub(super) fn tokens(&self) -> impl Iterator<Item = &str> {
        self.certificates
            .values()
            .filter_map(|certificate| certificate.token.as_deref())
    }

    pub(super) fn add(&mut self, origin: CallOrigin, certificate_expire_s: i64) {
        let CallOrigin { call, caller, .. } = origin;

        let source = caller.grant.as_ref().map_or("", |grant| &grant.source);
        let certificate = CertificateDetails {
            expires_s: certificate_expire_s,
            is_renewed: caller.grant.is_some(),
            token: source.strip_prefix(scheduler::TOKEN).map(str::to_owned),
        };
        self.certificates.insert(call, certificate);

        let worker = WorkerIdentity::of(caller);
        self.streams.insert(call, Stream::New(worker));
    }

    pub(super) fn set_opening(&mut self, call: CallId, opening: Opening) {
        self.streams.insert(call, Stream::Opening(opening));
    }

    /// Attaches a stream to a session, and returns the request with which it asked for one.
    pub(super) fn attach(&mut self, call: CallId, session: u64) -> Option<Opening> {
        match self.streams.insert(call, Stream::Attached { session }) {
            Some(Stream::Opening(opening)) => Some(opening),
            _ => None,
        }
    }

    /// Forgets a stream, and returns the session to which it was attached.
    pub(super) fn remove(&mut self, call: CallId) -> Option<u64> {
        self.certificates.remove(&call);
        match self.streams.remove(&call) {
            Some(Stream::Attached { session }) => Some(session),
            _ => None,
        }
    }
}
