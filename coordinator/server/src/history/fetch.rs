//! Segments that the other members have.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use proto::internal::{FetchSegmentRequest, peer_service_client::PeerServiceClient};
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};
use tonic::Code;
use tracing::{debug, warn};

use super::format::Expected;
use crate::cluster::channels::{self, Channels};

/// Timeout for fetching a segment from one member.
const ANSWER: Duration = Duration::from_secs(10);
/// The delay before the next member is asked too, so that a hanging member doesn't keep a reader waiting.
const NEXT: Duration = Duration::from_millis(500);

/// Asks the other members, one after the other.
#[derive(Clone)]
pub struct Fetcher {
    runtime: Handle,
    cluster_id: String,
    channels: Arc<Channels>,
    /// The member that gave the last segment, and is asked first.
    first: Arc<AtomicU64>,
}

impl Fetcher {
    /// The fetcher uses separate connections, so that neither heartbeats nor calls wait behind a segment.
    pub fn new(channels: Arc<Channels>, cluster_id: String, runtime: Handle) -> Self {
        Self {
            runtime,
            cluster_id,
            channels,
            first: Arc::default(),
        }
    }

    /// Fetches each of `wanted` and hands the outcomes to `then`, in the same order: the bytes, verified, or `None`
    /// when nobody gives them now. After the runtime's end, `then` isn't called any more.
    pub fn fetch(
        &self,
        wanted: Vec<(u32, Expected)>,
        then: impl FnOnce(Vec<Option<Bytes>>) + Send + 'static,
    ) {
        let fetcher = self.clone();
        self.runtime.spawn(async move {
            let mut fetched = Vec::with_capacity(wanted.len());
            for (number, expected) in wanted {
                fetched.push(fetcher.one(number, &expected).await);
            }
            then(fetched);
        });
    }

    async fn one(&self, number: u32, expected: &Expected) -> Option<Bytes> {
        let first = self.first.load(Ordering::Relaxed);
        let mut peers = self.channels.others();
        peers.sort_by_key(|peer| *peer != first);
        let turns = peers.into_iter().zip(0..).map(|(peer, turn)| async move {
            sleep(NEXT * turn).await;
            (peer, self.ask(peer, number, expected).await)
        });
        let mut turns: FuturesUnordered<_> = turns.collect();
        while let Some((peer, data)) = turns.next().await {
            if data.is_some() {
                self.first.store(peer, Ordering::Relaxed);
                return data;
            }
        }
        None
    }

    async fn ask(&self, peer: u64, number: u32, expected: &Expected) -> Option<Bytes> {
        let client = PeerServiceClient::new(self.channels.own(peer)?);
        let mut client = client.max_decoding_message_size(channels::MESSAGE_BYTES);
        let request = FetchSegmentRequest {
            cluster_id: self.cluster_id.clone(),
            number,
        };
        match timeout(ANSWER, client.fetch_segment(request)).await {
            Ok(Ok(response)) => {
                let data = response.into_inner().data;
                if Expected::of(&data) == *expected {
                    return Some(data);
                }
                warn!(
                    peer,
                    number, "a member gave another segment than the one that the state knows"
                );
            }
            Ok(Err(status)) if status.code() == Code::NotFound => {
                debug!(peer, number, "a member hasn't the segment")
            }
            Ok(Err(status)) => debug!(peer, number, %status, "a member doesn't give a segment"),
            Err(_) => debug!(peer, number, "a member doesn't answer"),
        }
        None
    }
}
