//! Connections to the other members, made when first used. Log, relays and snapshots have one each, so that neither
//! many bytes nor many calls delay a heartbeat.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use proto::v1::Member;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};
use tracing::warn;

use crate::cluster::address_book::Roster;

/// Bytes of one message between coordinators: a client's largest submit, or a batch of the log, and what is around it.
pub const MESSAGE_BYTES: usize = coordinator_core::limits::MAX_SUBMIT_BYTES + (4 << 20);

/// Returns the current TLS client configuration, and an edition number that rises when it changes.
pub type Dials = Box<dyn Fn() -> (u64, ClientTlsConfig) + Send + Sync>;

/// The connections to the other coordinators, at their addresses in the roster.
pub struct Channels {
    me: u64,
    roster: Arc<Roster>,
    dials: Dials,
    lines: Mutex<BTreeMap<u64, Lines>>,
}

struct Lines {
    address: String,
    /// The edition of the TLS configuration that these connections use.
    edition: u64,
    endpoint: Endpoint,
    /// The relay's channel, made at first use, since a channel runs on the runtime that makes it.
    relay: OnceLock<Channel>,
}

impl Channels {
    /// Channels to all other coordinators in `roster`, including those added later.
    pub fn new(roster: Arc<Roster>, me: u64, dials: Dials) -> Self {
        Self {
            me,
            roster,
            dials,
            lines: Mutex::default(),
        }
    }

    /// The connection for relayed calls, shared by all who ask.
    pub fn relay(&self, member: u64) -> Option<Channel> {
        self.line(member, |lines| {
            lines
                .relay
                .get_or_init(|| lines.endpoint.connect_lazy())
                .clone()
        })
    }

    /// A new connection that is not shared.
    pub fn own(&self, member: u64) -> Option<Channel> {
        self.line(member, |lines| lines.endpoint.connect_lazy())
    }

    /// The ids of the other members.
    pub fn others(&self) -> Vec<u64> {
        self.roster
            .members()
            .iter()
            .map(|member| member.id)
            .filter(|id| *id != self.me)
            .collect()
    }

    /// The roster of members.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    fn line(&self, member: u64, take: impl FnOnce(&Lines) -> Channel) -> Option<Channel> {
        let Member {
            peer_address: address,
            name,
            ..
        } = self.roster.find(member).filter(|_| member != self.me)?;
        let (edition, tls) = (self.dials)();
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lines) = lines
            .get(&member)
            .filter(|lines| lines.address == address && lines.edition == edition)
        {
            return Some(take(lines));
        }
        let endpoint = match endpoint(&address, &tls) {
            Ok(endpoint) => endpoint,
            Err(error) => {
                warn!(name, address, %error, "a member's address can't be used");
                return None;
            }
        };
        let new = Lines {
            address,
            edition,
            relay: OnceLock::new(),
            endpoint,
        };
        let channel = take(&new);
        // Connections to coordinators that left the roster are dropped whenever a new one is added.
        lines.retain(|id, _| self.roster.find(*id).is_some());
        lines.insert(member, new);
        Some(channel)
    }
}

/// The endpoint for a coordinator's peer port.
pub fn endpoint(address: &str, tls: &ClientTlsConfig) -> Result<Endpoint, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls.clone())?;
    Ok(endpoint
        .connect_timeout(Duration::from_secs(1))
        .tcp_nodelay(true)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(4))
        .keep_alive_while_idle(true))
}
