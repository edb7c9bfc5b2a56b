//! Maintains the cluster's claim on its S3 prefix, and bootstraps a grid through S3 when coordinators know only each
//! other's names.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use proto::v1::{self, BootstrapRequest};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tracing::{debug, error, info, warn};

use super::{Member, joining::ask_who, start::draw_cluster_id};
use crate::{
    api::status,
    backup,
    bucket::Trouble,
    cluster::prefix_lock::{self, Claim, MemberAddress},
    exit::Exit,
};

/// Pause between two steps of an automatic bootstrap.
const AGAIN: Duration = Duration::from_millis(500);
/// Timeout for S3 requests. After it a manual bootstrap goes on, and the claim is checked later.
const ANSWER: Duration = Duration::from_secs(2);
/// The time for which the addresses read from S3 are cached.
const HOLDS: Duration = Duration::from_secs(5);

/// The coordinators' addresses as published on S3, and the time at which they were read.
#[derive(Default)]
pub(super) struct MemberAddresses(tokio::sync::Mutex<Option<(Instant, Vec<MemberAddress>)>>);

impl Member {
    /// Keeps checking the claim on S3, and ends the process if another cluster has taken it. The leader also writes the
    /// heartbeat.
    pub async fn keep_claim(self: Arc<Self>) {
        let Some(running) = self.wait_until_running().await.filter(|_| self.bucket.is_set()) else { return };
        let (mut leadership, mut troubled) = (running.leadership(), false);
        let mut written = MemberAddress::from(&self.record()).write(&self.bucket).await;
        loop {
            let leads = leadership.borrow_and_update().leading;
            let looked = match Claim::read(&self.bucket).await {
                Ok(Some(claim)) if claim.cluster_id != running.cluster_id() => {
                    let place = self.bucket.url("cluster");
                    error!(place, cluster_id = claim.cluster_id, "another cluster has taken this one's place");
                    return self.ending.end(Exit::Superseded);
                }
                Ok(None) if leads => Claim::new(running.cluster_id(), &running.members()).begin(&self.bucket).await,
                Ok(_) if leads => prefix_lock::beat(&self.bucket, running.cluster_id()).await,
                Ok(_) => Ok(()),
                Err(trouble) => Err(trouble),
            };
            if written.is_err() {
                written = MemberAddress::from(&self.record()).write(&self.bucket).await;
            }
            match looked.as_ref().and(written.as_ref()) {
                Err(trouble) if !troubled => warn!(%trouble, "the grid's own objects on S3 can't be read or written"),
                Ok(()) if troubled => info!("the grid's own objects on S3 can be read and written again"),
                _ => {}
            }
            troubled = looked.is_err() || written.is_err();
            // A new leader checks the claim at once.
            let _ = timeout(prefix_lock::look(&self.config), leadership.wait_for(|now| now.leading && !leads)).await;
        }
    }

    /// Claims the S3 prefix for a manual bootstrap. Refused if its present owner is alive or has backups.
    pub(super) async fn take_place(&self, request: &BootstrapRequest) -> Result<(), Status> {
        if !self.bucket.is_set() {
            return Ok(());
        }
        let seen = timeout(ANSWER, async {
            let present = Claim::read(&self.bucket).await?.filter(|present| present.cluster_id != request.cluster_id);
            let Some(present) = present else { return Ok(None) };
            let is_backed_up = backup::newest_of(&self.bucket, &present.cluster_id).await?.is_some();
            Ok::<_, Trouble>(Some((present, is_backed_up)))
        });
        let later = |trouble: &dyn std::fmt::Display| {
            // The claim is checked again as soon as the grid runs.
            warn!(%trouble, "whose place on S3 it is can't be seen");
            Ok(())
        };
        match seen.await {
            Ok(Ok(None)) => {}
            Ok(Ok(Some((present, is_backed_up)))) => {
                let (place, cluster) = (self.bucket.url(""), &present.cluster_id);
                let refused = |why: &str, hint| {
                    let message = format!("{place} belongs to cluster {cluster}, {why}");
                    Err(status::refused(Code::FailedPrecondition, "PREFIX_IN_USE", &message, hint, ""))
                };
                if let Some(member) = self.living_member(&present).await {
                    let hint = "give the new grid another `grid_prefix`, or stop the old one first";
                    return refused(&format!("and `{member}` of it answers"), hint);
                }
                if is_backed_up {
                    let hint = "`millgrid-coordinator restore --from latest` begins with it; for an empty grid take another `grid_prefix`";
                    return refused("of which there are backups", hint);
                }
            }
            Ok(Err(trouble)) => return later(&trouble),
            Err(_) => return later(&"S3 doesn't answer"),
        }
        match timeout(ANSWER, Claim::new(&request.cluster_id, &request.members).take(&self.bucket)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(trouble)) => later(&trouble),
            Err(_) => later(&"S3 doesn't answer"),
        }
    }

    /// The name of a coordinator that answers as a member of the cluster.
    async fn living_member(&self, claim: &Claim) -> Option<String> {
        let places = MemberAddress::read_all(&self.bucket).await.unwrap_or_default();
        let tls = self.tls.client();
        let asked = claim.members.iter().chain(&places).map(|place| ask_who(&place.address, &tls));
        let answers = join_all(asked).await.into_iter().flatten();
        answers.filter(|member| member.cluster_id == claim.cluster_id).map(|member| member.name).next()
    }

    /// Bootstraps a grid automatically with the coordinators that `bootstrap` names, or finds the grid that they have
    /// bootstrapped.
    pub async fn keep_founding(self: Arc<Self>) {
        let mut said = String::new();
        while !self.config.bootstrap.is_empty() && self.running().is_err() {
            match self.found_together().await {
                Err(trouble) if trouble.to_string() != said => {
                    said = trouble.to_string();
                    warn!(%trouble, "no grid is begun");
                }
                _ => {}
            }
            sleep(AGAIN).await;
        }
    }

    /// One step of the automatic bootstrap. A crash at any step is safe, since the progress is recorded on S3.
    async fn found_together(&self) -> Result<(), Trouble> {
        let mine = MemberAddress::from(&self.record());
        if let Some(claim) = Claim::read(&self.bucket).await? {
            if claim.members.iter().all(|place| place.id != mine.id) {
                return Err(Trouble::Refused(format!(
                    "cluster {} has begun here, and this disk is new to it: it asks to join. If all its disks are lost, `restore` a backup",
                    claim.cluster_id
                )));
            }
            info!(cluster_id = claim.cluster_id, "begins a grid together with the others");
            let told = self.tell_members(&claim.bootstrap()).await;
            return told.map(drop).map_err(|refused| Trouble::Refused(refused.message().to_owned()));
        }
        mine.write(&self.bucket).await?;
        let places = MemberAddress::read_all(&self.bucket).await?;
        let named = |name: &String| places.iter().find(|place| place.name == *name);
        let Some(places) = self.config.bootstrap.iter().map(named).collect::<Option<Vec<_>>>() else {
            debug!("not all coordinators of `bootstrap` are there yet");
            return Ok(());
        };
        // Each coordinator is asked directly: its record on S3 may describe a disk that is gone.
        let tls = self.tls.client();
        let answers = join_all(places.iter().map(|place| ask_who(&place.address, &tls))).await;
        let is_there = |(place, answer): (&&MemberAddress, &Option<v1::Member>)| {
            **place == mine || answer.as_ref().is_some_and(|one| one.id == place.id && one.cluster_id.is_empty())
        };
        if places.iter().zip(&answers).all(is_there) {
            let cluster_id = draw_cluster_id();
            let members: Vec<v1::Member> = places.into_iter().cloned().map(v1::Member::from).collect();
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
        if places.as_ref().is_none_or(|(read, _)| read.elapsed() > HOLDS) {
            let found = timeout(ANSWER, MemberAddress::read_all(&self.bucket)).await.ok().and_then(Result::ok);
            *places = Some((Instant::now(), found.unwrap_or_default()));
        }
        let known = places.iter().flat_map(|(_, places)| places).filter(|place| place.id != self.id());
        known.map(|place| place.address.clone()).collect()
    }
}
