//! Only the leader takes samples. Every member copies those that it lacks from the others, so that the series survive a
//! failover and the loss of a disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use coordinator_core::series::{COARSE_STEP_S, FINE_STEP_S};
use proto::internal::{
    FetchSamplesRequest, FetchSamplesResponse, Sample, peer_service_client::PeerServiceClient,
};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tonic::Status;
use tracing::debug;

use super::Series;
use crate::{
    api::status,
    clock,
    cluster::{channels::Channels, member::Running},
};

/// A page ends with the sample that reaches this size.
const PAGE_BYTES: usize = 256 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Twice per sample, so that a failover loses one at most.
const POLL_INTERVAL: Duration = Duration::from_secs(FINE_STEP_S as u64 / 2);

/// A page of this member's samples.
pub async fn page(
    running: &Running,
    request: FetchSamplesRequest,
) -> Result<FetchSamplesResponse, Status> {
    if request.cluster_id != running.cluster_id() {
        return Err(status::wrong_peer("samples of another cluster"));
    }
    let series = running.series.clone();
    let read = move || {
        let mut samples = Vec::new();
        let mut bytes = 0;
        let stored = series.read();
        // A sample from a time when the clock was ahead would move the caller's position past those still to come.
        let latest_s = clock::wall_ms() / 1_000 + i64::from(COARSE_STEP_S);
        for (time_s, encoded) in stored.0.after(request.step_s, request.after_s) {
            if bytes >= PAGE_BYTES || time_s > latest_s {
                break;
            }
            bytes += encoded.len();
            samples.extend(Sample::decode(encoded.clone()));
        }
        FetchSamplesResponse { samples }
    };
    spawn_blocking(read)
        .await
        .map_err(|_| Status::internal("the reader ended"))
}

/// Copies samples for as long as the process runs.
pub async fn copy(channels: Arc<Channels>, cluster_id: String, series: Series) {
    // By member and resolution: the newest sample that it gave.
    let mut positions: BTreeMap<(u64, u32), i64> = BTreeMap::new();
    loop {
        let others = channels.others();
        positions.retain(|(peer, _), _| others.contains(peer));
        for peer in others {
            // Each member folds new samples by itself, so the older ones are copied only once.
            let is_known = positions.contains_key(&(peer, FINE_STEP_S));
            for step_s in [COARSE_STEP_S, FINE_STEP_S]
                .into_iter()
                .skip(usize::from(is_known))
            {
                let after_s = positions.entry((peer, step_s)).or_insert(-1);
                if let Err(status) =
                    copy_from(&channels, peer, &cluster_id, step_s, after_s, &series).await
                {
                    debug!(peer, %status, "a member doesn't give its samples");
                    break;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Copies a member's samples of one resolution from `after_s` on, and advances that position.
async fn copy_from(
    channels: &Channels,
    peer: u64,
    cluster_id: &str,
    step_s: u32,
    after_s: &mut i64,
    series: &Series,
) -> Result<(), Status> {
    let mut client = PeerServiceClient::new(
        channels
            .relay(peer)
            .ok_or_else(|| Status::unavailable("no address"))?,
    );
    loop {
        let request = FetchSamplesRequest {
            cluster_id: cluster_id.to_owned(),
            step_s,
            after_s: *after_s,
        };
        let answer = timeout(ANSWER_TIMEOUT, client.fetch_samples(request)).await;
        let samples = answer
            .map_err(|_| Status::deadline_exceeded("no answer"))??
            .into_inner()
            .samples;
        let Some(newest_s) = samples
            .last()
            .map(|sample| sample.time_s)
            .filter(|time_s| *time_s > *after_s)
        else {
            return Ok(());
        };
        let series = series.clone();
        spawn_blocking(move || series.add(&samples))
            .await
            .map_err(|_| Status::internal("the writer ended"))?;
        *after_s = newest_s;
    }
}
