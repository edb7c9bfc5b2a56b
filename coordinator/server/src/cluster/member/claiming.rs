//! Maintains the cluster's claim on its S3 prefix, and bootstraps a grid through S3 when coordinators know only each
//! other's names.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use proto::{
    ErrorReason,
    v1::{self, BootstrapRequest},
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tracing::{debug, error, info, warn};

use super::{Member, Running, joining::ask_who, start::draw_cluster_id};
use crate::{
    api::status,
    backup,
    bucket::BucketError,
    clock,
    cluster::prefix_lock::{self, Claim, MemberAddress},
    exit::Exit,
};

/// Pause between two steps of an automatic bootstrap.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for S3 requests. After it a manual bootstrap goes on, and the claim is checked later.
const ANSWER: Duration = Duration::from_secs(2);
/// Timeout of one check of the claim, so that a hanging request doesn't hide the end of an S3 outage.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which the addresses read from S3 are cached.
const HOLDS: Duration = Duration::from_secs(5);

/// The coordinators' addresses as published on S3, and the time at which they were read.
#[derive(Default)]
pub(super) struct MemberAddresses(tokio::sync::Mutex<Option<(Instant, Vec<MemberAddress>)>>);

impl Member {
    /// Keeps checking the claim on S3, and ends the process if another cluster has taken it. The leader also writes the
    /// heartbeat.
    pub async fn keep_claim(self: Arc<Self>) {
        if !self.bucket.is_set() {
            return;
        }
        let running = tokio::select! {
            running = self.wait_until_running() => running,
            () = self.look_for_backups() => None,
        };
        let Some(running) = running else { return };
        let mut leadership = running.leadership();
        let mut troubled = false;
        let mut published = false;
        let mut paused = false;
        let mut has_probed = false;
        while self.ending.decided().is_none() {
            let leads = leadership.borrow_and_update().leading;
            let checked = self.bucket.within(CHECK_TIMEOUT, async {
                let checked = self.check_claim(&running, leads).await;
                if !published {
                    MemberAddress::from(&self.record())
                        .write(&self.bucket)
                        .await?;
                    published = true;
                }
                checked
            });
            let checked = checked.await;
            match &checked {
                Err(trouble) if !troubled => {
                    warn!(%trouble, "can't read or write `grid_prefix` on S3")
                }
                Ok(()) if troubled => info!("`grid_prefix` on S3 is accessible again"),
                _ => {}
            }
            troubled = checked.is_err();

            let has_beaten = leads && !troubled && self.ending.decided().is_none();
            if has_beaten && !has_probed {
                has_probed = true;
                let cluster_id = running.cluster_id().to_owned();
                tokio::spawn(Arc::clone(&self).probe_conditional_writes(cluster_id));
            }

            match (
                std::mem::replace(&mut paused, troubled && running.is_unconfirmed()),
                paused,
            ) {
                (false, true) => error!(
                    "writes are paused until S3 confirms that this cluster is still the active one; to override, run \
                     `millgrid cluster confirm-active`"
                ),
                (true, false) if leads => info!("writes are no longer paused"),
                _ => {}
            }
            // A new leader checks the claim at once, and one that refuses writes does so often.
            let unconfirmed = async {
                sleep(prefix_lock::retry_pause(&self.config)).await;
                while !running.is_unconfirmed() {
                    sleep(STEP_INTERVAL).await;
                }
            };
            tokio::select! {
                () = sleep(prefix_lock::look(&self.config)) => {}
                () = unconfirmed => {}
                _ = leadership.wait_for(|now| now.leading && !leads) => {}
            }
        }
    }

    /// Warns if the store can't protect the claim.
    async fn probe_conditional_writes(self: Arc<Self>, cluster_id: String) {
        let probe = prefix_lock::is_enforced(&self.bucket, &cluster_id);
        match self.bucket.within(CHECK_TIMEOUT, probe).await {
            Ok(true) => {}
            Ok(false) => warn!(
                "the S3 store ignores conditional writes, so two clusters that claim `grid_prefix` at once can both accept \
                 jobs for some seconds; give each grid its own prefix, and run one `restore` or `recover` at a time"
            ),
            Err(trouble) => {
                warn!(%trouble, "can't check whether the S3 store has conditional writes")
            }
        }
    }

    /// Checks the claim once. A leader writes its heartbeat, and regains its lease if that has run out.
    async fn check_claim(&self, running: &Running, leads: bool) -> Result<(), BucketError> {
        match self.own_claim(running).await? {
            None if leads => {
                Claim::new(running.cluster_id(), &running.members())
                    .begin(&self.bucket)
                    .await?
            }
            Some(true) if leads => {}
            _ => return Ok(()),
        }
        // The heartbeat stops a restore that is still waiting, and the read after it reveals one that has finished.
        let beat_ms = clock::boot_ms();
        prefix_lock::beat(&self.bucket, running.cluster_id()).await?;
        if !running.lease.holds() && self.own_claim(running).await? == Some(true) {
            running.lease.confirm(beat_ms);
        }
        Ok(())
    }

    /// Whether the claim is this cluster's; `None` if there is no claim. Ends the process if it is another cluster's.
    async fn own_claim(&self, running: &Running) -> Result<Option<bool>, BucketError> {
        let Some(Claim { cluster_id, .. }) = Claim::read(&self.bucket).await? else {
            return Ok(None);
        };
        let is_own = cluster_id == running.cluster_id();
        if !is_own {
            error!(
                place = self.bucket.url("cluster"),
                cluster_id, "another cluster has taken over `grid_prefix`"
            );
            self.ending.end(Exit::Superseded);
        }
        Ok(Some(is_own))
    }

    /// Keeps looking for backups of an earlier cluster, so that a coordinator with an empty disk gives the right advice.
    async fn look_for_backups(&self) {
        loop {
            let found = self.bucket.within(CHECK_TIMEOUT, async {
                let Some(claim) = Claim::read(&self.bucket).await? else {
                    return Ok(None);
                };
                Ok(backup::newest_of(&self.bucket, &claim.cluster_id)
                    .await?
                    .map(|newest| newest.cluster_id))
            });
            if let Ok(cluster_id) = found.await {
                self.backed_up_cluster.send_replace(cluster_id);
            }
            sleep(prefix_lock::look(&self.config)).await;
        }
    }

    /// Claims the S3 prefix for a manual bootstrap. Refused if its present owner is alive or has backups.
    pub(super) async fn take_place(&self, request: &BootstrapRequest) -> Result<(), Status> {
        if !self.bucket.is_set() {
            return Ok(());
        }
        let seen = timeout(ANSWER, async {
            let present = Claim::read(&self.bucket)
                .await?
                .filter(|present| present.cluster_id != request.cluster_id);
            let Some(present) = present else {
                return Ok(None);
            };
            let is_backed_up = backup::newest_of(&self.bucket, &present.cluster_id)
                .await?
                .is_some();
            Ok::<_, BucketError>(Some((present, is_backed_up)))
        });
        let later = |trouble: &dyn std::fmt::Display| {
            // The claim is checked again as soon as the grid runs.
            warn!(%trouble, "can't check which cluster owns `grid_prefix`");
            Ok(())
        };
        match seen.await {
            Ok(Ok(None)) => {}
            Ok(Ok(Some((present, is_backed_up)))) => {
                let place = self.bucket.url("");
                let cluster = &present.cluster_id;
                let refused = |why: &str, hint| {
                    let message = format!("{place} belongs to cluster {cluster}, {why}");
                    Err(status::refused(
                        Code::FailedPrecondition,
                        ErrorReason::PrefixInUse,
                        &message,
                        hint,
                        "",
                    ))
                };
                if let Some(member) = self.living_member(&present).await {
                    let hint = "give the new grid another `grid_prefix`, or stop the old one first";
                    return refused(&format!("whose member `{member}` answers"), hint);
                }
                if is_backed_up {
                    let hint = "`millgrid-coordinator restore --from latest` restores it; for an empty grid, \
                                use another `grid_prefix`";
                    return refused("which has backups", hint);
                }
            }
            Ok(Err(trouble)) => return later(&trouble),
            Err(_) => return later(&"S3 doesn't answer"),
        }
        match timeout(
            ANSWER,
            Claim::new(&request.cluster_id, &request.members).take(&self.bucket),
        )
        .await
        {
            Ok(Ok(())) => Ok(()),
            Ok(Err(trouble)) => later(&trouble),
            Err(_) => later(&"S3 doesn't answer"),
        }
    }

    /// The name of a coordinator that answers as a member of the cluster.
    async fn living_member(&self, claim: &Claim) -> Option<String> {
        let places = MemberAddress::read_all(&self.bucket)
            .await
            .unwrap_or_default();
        let tls = self.tls.client();
        let asked = claim
            .members
            .iter()
            .chain(&places)
            .map(|place| ask_who(&place.address, &tls));
        let answers = join_all(asked).await.into_iter().flatten();
        answers
            .filter(|member| member.cluster_id == claim.cluster_id)
            .map(|member| member.name)
            .next()
    }

    /// Bootstraps a grid automatically with the coordinators that `bootstrap` names, or finds the grid that they have
    /// bootstrapped.
    pub async fn keep_founding(self: Arc<Self>) {
        let mut said = String::new();
        while !self.config.bootstrap.is_empty() && self.running().is_err() {
            match self.found_together().await {
                Err(trouble) if trouble.to_string() != said => {
                    said = trouble.to_string();
                    warn!(%trouble, "can't bootstrap yet");
                }
                _ => {}
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    /// One step of the automatic bootstrap. A crash at any step is safe, since the progress is recorded on S3.
    async fn found_together(&self) -> Result<(), BucketError> {
        let mine = MemberAddress::from(&self.record());
        if let Some(claim) = Claim::read(&self.bucket).await? {
            if claim.members.iter().all(|place| place.id != mine.id) {
                return Err(BucketError::Refused(format!(
                    "cluster {} already owns `grid_prefix`, so this coordinator asks to join it; if most of its disks \
                     are lost, run `recover` on a surviving one, or else `restore`",
                    claim.cluster_id
                )));
            }
            info!(
                cluster_id = claim.cluster_id,
                "bootstrapping a grid with the other coordinators"
            );
            let told = self.set_first_members(&claim.bootstrap()).await;
            return told
                .map(drop)
                .map_err(|refused| BucketError::Refused(refused.message().to_owned()));
        }
        mine.write(&self.bucket).await?;
        let places = MemberAddress::read_all(&self.bucket).await?;
        let named = |name: &String| places.iter().find(|place| place.name == *name);
        let Some(places) = self
            .config
            .bootstrap
            .iter()
            .map(named)
            .collect::<Option<Vec<_>>>()
        else {
            debug!("not all coordinators of `bootstrap` are there yet");
            return Ok(());
        };
        // Only one coordinator writes the claim: a store that ignores conditions would let each found its own cluster.
        let is_founder = places.iter().all(|place| place.id >= mine.id);
        if !is_founder {
            return Ok(());
        }

        // Each coordinator is asked directly: its record on S3 may describe a disk that is gone.
        let tls = self.tls.client();
        let answers = join_all(places.iter().map(|place| ask_who(&place.address, &tls))).await;
        let is_there = |(place, answer): (&&MemberAddress, &Option<v1::Member>)| {
            **place == mine
                || answer
                    .as_ref()
                    .is_some_and(|one| one.id == place.id && one.cluster_id.is_empty())
        };
        if places.iter().zip(&answers).all(is_there) {
            let cluster_id = draw_cluster_id();
            let members: Vec<v1::Member> =
                places.into_iter().cloned().map(v1::Member::from).collect();
            let claim = Claim::new(&cluster_id, &members);
            claim.begin(&self.bucket).await?;
        }
        Ok(())
    }

    /// The other coordinators' addresses as published on S3, cached for a few seconds.
    pub(super) async fn addresses_on_bucket(&self) -> Vec<String> {
        if !self.bucket.is_set() {
            return Vec::new();
        }
        let mut places = self.places.0.lock().await;
        if places
            .as_ref()
            .is_none_or(|(read, _)| read.elapsed() > HOLDS)
        {
            let found = timeout(ANSWER, MemberAddress::read_all(&self.bucket))
                .await
                .ok()
                .and_then(Result::ok);
            *places = Some((Instant::now(), found.unwrap_or_default()));
        }
        let known = places
            .iter()
            .flat_map(|(_, places)| places)
            .filter(|place| place.id != self.id());
        known.map(|place| place.address.clone()).collect()
    }
}
