//! Status reports between members. Only the newest counts, and the next report makes up for a lost one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use proto::internal::{MemberReport, relay_service_client::RelayServiceClient};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tracing::debug;

use crate::{cluster::channels::Channels, threads::activity::CoreActivity};

/// Timeout of one report; it is not retried.
const ANSWER: Duration = Duration::from_secs(1);

/// Sends each report, with the current culprits, to every other member, until the sender of `reports` is dropped.
pub async fn tell(
    channels: Arc<Channels>,
    reports: watch::Receiver<MemberReport>,
    duty: Arc<CoreActivity>,
) {
    let mut changes = channels.roster().changes();
    let mut told: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    loop {
        let others = channels.others();
        told.retain(|peer, telling| {
            let stays = others.contains(peer);
            if !stays {
                telling.abort();
            }
            stays
        });
        for peer in others {
            told.entry(peer).or_insert_with(|| {
                tokio::spawn(tell_one(
                    peer,
                    Arc::clone(&channels),
                    reports.clone(),
                    Arc::clone(&duty),
                ))
            });
        }
        let mut words = reports.clone();
        let over = async { while words.changed().await.is_ok() {} };
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = over => return,
        }
    }
}

async fn tell_one(
    peer: u64,
    channels: Arc<Channels>,
    mut reports: watch::Receiver<MemberReport>,
    duty: Arc<CoreActivity>,
) {
    let mut news = duty.culprits.news();
    loop {
        // A stalled core makes no reports, so a new culprit triggers one too.
        tokio::select! {
            changed = reports.changed() => if changed.is_err() { return },
            Ok(()) = news.changed() => {}
        }
        let Some(channel) = channels.relay(peer) else {
            continue;
        };
        let mut client = RelayServiceClient::new(channel);
        let report = MemberReport {
            culprits: duty.culprits.told(),
            ..reports.borrow_and_update().clone()
        };
        match timeout(ANSWER, client.report(report)).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) => debug!(peer, %status, "a member refused a status report"),
            Err(_) => debug!(peer, "a member doesn't answer"),
        }
    }
}
