//! The time until which no `restore` or `recover` can have replaced this cluster. Users' writes are refused after it.
//!
//! Both commands take the prefix lock only after [`prefix_lock::silence`] without a quorum that answers and without a
//! heartbeat on S3. The lease is shorter than that, and is extended in two ways:
//!
//! - A leader extends a lease that hasn't run out, because its quorum answers. So an S3 outage stops no running grid.
//! - A lease that has run out needs S3: a heartbeat, followed by a read of the lock. An admin can stand in for S3.
//!
//! Members learn the lease from each other's answers to probes, so a new leader inherits it. A pushed message would not
//! do: it may have waited in a socket while the receiver was frozen.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use proto::{
    ErrorReason,
    internal::{ProbeRequest, peer_service_client::PeerServiceClient},
};
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::{
    api::status,
    clock,
    cluster::{member::Running, prefix_lock},
    config::Config,
};

/// A member that doesn't answer a probe by then counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The lease. All times are [`clock::boot_ms`], which advances while the process is stopped or the machine suspended.
#[derive(Debug)]
pub struct ActiveLease {
    life_ms: u64,
    /// 0 before the first confirmation; `u64::MAX` for a grid without S3, which has no lock to lose.
    until_ms: AtomicU64,
}

impl ActiveLease {
    /// The lease of a coordinator that has just started, and so doesn't know how long its grid was down.
    pub fn new(config: &Config) -> Self {
        if config.grid_prefix.is_empty() {
            return Self::unlimited();
        }
        // The remaining fifth covers the time that a leader needs to notice that it has lost its quorum.
        let life_ms = prefix_lock::silence(config).as_millis() as u64 * 4 / 5;
        Self {
            life_ms,
            until_ms: AtomicU64::new(0),
        }
    }

    /// The lease of a grid without S3.
    pub fn unlimited() -> Self {
        Self {
            life_ms: 0,
            until_ms: AtomicU64::new(u64::MAX),
        }
    }

    /// The end of the lease.
    pub fn until_ms(&self) -> u64 {
        self.until_ms.load(Ordering::Relaxed)
    }

    /// Whether the lease holds now.
    pub fn holds(&self) -> bool {
        clock::boot_ms() < self.until_ms()
    }

    /// Records that the cluster was the active one at this time.
    pub fn confirm(&self, at_ms: u64) {
        self.learn(at_ms, 0);
    }

    /// The time since the cluster was last known to be active, for the answer to a probe.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        let until_ms = self.until_ms();
        (until_ms != 0 && until_ms != u64::MAX)
            .then(|| (now_ms + self.life_ms).saturating_sub(until_ms))
    }

    /// Adopts the answer to a probe that was sent at `asked_ms`. A late answer can only understate the lease.
    fn learn(&self, asked_ms: u64, age_ms: u64) {
        self.until_ms.fetch_max(
            (asked_ms + self.life_ms).saturating_sub(age_ms),
            Ordering::Relaxed,
        );
    }

    /// Extends the lease unless it has run out.
    fn extend(&self, now_ms: u64) {
        if now_ms < self.until_ms() {
            self.confirm(now_ms);
        }
    }
}

/// Extends the lease while this member leads, and probes the other members, for as long as the process lives.
pub async fn keep(running: Arc<Running>, pause: Duration) {
    let mut leadership = running.leadership();
    let extending = async {
        loop {
            if running.leadership().borrow().leading {
                running.lease.extend(clock::boot_ms());
            }
            sleep(pause / 4).await;
        }
    };
    let probing = async {
        loop {
            let probes = running
                .channels
                .others()
                .into_iter()
                .map(|peer| probe(&running, peer));
            let reachable: BTreeSet<u64> = join_all(probes).await.into_iter().flatten().collect();
            *running
                .reachable
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = reachable;
            // A new leader asks at once, in case it has only just started.
            if let Ok(Err(_)) = timeout(pause, leadership.changed()).await {
                return;
            }
        }
    };
    tokio::select! {
        () = extending => {}
        () = probing => {}
    }
}

/// Learns a member's lease. Returns the member's id if it answered.
async fn probe(running: &Running, peer: u64) -> Option<u64> {
    let mut client = PeerServiceClient::new(running.channels.relay(peer)?);
    let request = ProbeRequest {
        cluster_id: running.cluster_id().to_owned(),
        to: peer,
    };
    let asked_ms = clock::boot_ms();
    match timeout(PROBE_TIMEOUT, client.probe(request)).await.ok()? {
        Ok(answer) => {
            if let Some(age_ms) = answer.get_ref().active_age_ms {
                running.lease.learn(asked_ms, age_ms);
            }
            Some(peer)
        }
        // A release without probes refuses the method, as it does any unknown one.
        Err(refused) if refused.code() == Code::PermissionDenied => (status::reason(&refused)
            .is_some_and(|reason| reason == ErrorReason::PermissionDenied))
        .then_some(peer),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease() -> ActiveLease {
        ActiveLease {
            life_ms: 20_000,
            until_ms: AtomicU64::new(0),
        }
    }

    #[test]
    fn a_leader_keeps_its_lease_without_s3_but_not_across_a_gap() {
        let lease = lease();
        lease.extend(1_000);
        assert_eq!((lease.until_ms(), lease.age_ms(1_000)), (0, None));
        lease.confirm(1_000);
        (2..=600).for_each(|second| lease.extend(second * 1_000));
        assert_eq!(lease.until_ms(), 620_000);
        lease.extend(620_000);
        assert_eq!(lease.until_ms(), 620_000);
    }

    #[test]
    fn members_that_probe_each_other_never_prolong_a_lease() {
        let one = lease();
        let other = lease();
        one.confirm(1_000);
        for now_ms in (2_000..60_000).step_by(1_000) {
            other.learn(
                now_ms,
                one.age_ms(now_ms + 5).expect("the lease was confirmed"),
            );
            one.learn(
                now_ms,
                other.age_ms(now_ms + 5).expect("the lease was confirmed"),
            );
        }
        assert_eq!((one.until_ms(), other.until_ms()), (21_000, 20_995));
    }
}
