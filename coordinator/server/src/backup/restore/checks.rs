//! The checks that keep `restore` and `recover` from ending a live cluster or dropping a newer backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use proto::v1::Member;
use tokio::time::{Instant, sleep};
use tonic::transport::ClientTlsConfig;

use super::{RestoreError, summary::listed};
use crate::{
    backup,
    bucket::{Bucket, BucketError},
    cluster::{
        member::ask_who,
        prefix_lock::{self, Claim, MemberAddress},
    },
};

/// The number of checks for a running cluster during the wait.
const LIVENESS_CHECKS: u32 = 10;

/// The last log entry of the state that a new cluster starts from.
pub(super) struct Position<'a> {
    pub cluster_id: &'a str,
    pub index: u64,
    pub term: u64,
}

/// The URLs of the backups with writes that `source` lacks: a later one of its own cluster, and the newest one of the
/// cluster that holds the prefix lock, if that is another.
pub(super) async fn newer_backups(
    bucket: &Bucket,
    source: &Position<'_>,
) -> Result<Vec<String>, BucketError> {
    if !bucket.is_set() {
        return Ok(Vec::new());
    }
    let successor = match Claim::read(bucket)
        .await?
        .filter(|claim| claim.cluster_id != source.cluster_id)
    {
        Some(claim) => backup::newest_of(bucket, &claim.cluster_id).await?,
        None => None,
    };
    // A deposed leader's log can be longer than the backup's and still lack entries of a later term.
    let own = backup::newest_of(bucket, source.cluster_id).await?;
    let own = own.filter(|own| own.index > source.index || own.term > source.term);
    Ok(successor
        .iter()
        .chain(&own)
        .map(|newer| bucket.url(&newer.key()))
        .collect())
}

/// The cluster that holds the prefix lock, watched for signs of life. `cluster::active_lease` relies on this watch.
pub(super) struct Predecessor<'a> {
    bucket: &'a Bucket,
    tls: &'a ClientTlsConfig,
    cluster_id: String,
    members: Vec<Member>,
    heartbeat: Option<Bytes>,
}

impl<'a> Predecessor<'a> {
    /// Refuses unless the cluster shows no sign of life for all of `silence`.
    pub(super) async fn watch(
        bucket: &'a Bucket,
        tls: &'a ClientTlsConfig,
        claim: &Claim,
        silence: Duration,
    ) -> Result<Self, RestoreError> {
        let failed = |trouble| RestoreError::Bucket {
            place: bucket.url(""),
            trouble,
        };
        let published = MemberAddress::read_all(bucket).await.map_err(failed)?;
        let members = claim
            .members
            .iter()
            .cloned()
            .chain(published)
            .map(Member::from)
            .collect();
        let heartbeat = prefix_lock::heartbeat(bucket).await.map_err(failed)?;
        let watched = Self {
            bucket,
            tls,
            cluster_id: claim.cluster_id.clone(),
            members,
            heartbeat,
        };
        let end = Instant::now() + silence;
        watched.check().await?;
        millgrid_config::log::print(format_args!(
            "waiting {} s to make sure that cluster {} is down ...",
            silence.as_secs(),
            claim.cluster_id
        ));
        while Instant::now() < end {
            sleep(silence / LIVENESS_CHECKS).await;
            watched.check().await?;
        }
        Ok(watched)
    }

    /// Refuses if a quorum answers, or the heartbeat has changed since the watch began.
    pub(super) async fn check(&self) -> Result<(), RestoreError> {
        refuse_living(&self.cluster_id, None, &self.members, self.tls).await?;
        let place = self.bucket.url(prefix_lock::LEADS);
        match prefix_lock::heartbeat(self.bucket).await {
            Ok(Some(now)) if Some(&now) != self.heartbeat.as_ref() => {
                Err(RestoreError::Refused(format!(
                    "cluster {} is still running: its leader writes to {place}; stop it first, or give the new cluster \
                 another `grid_prefix`",
                    self.cluster_id
                )))
            }
            Ok(_) => Ok(()),
            Err(trouble) => Err(RestoreError::Bucket { place, trouble }),
        }
    }
}

/// Refuses if a quorum of the old cluster is alive, counting the disk `own`: a successor would stop it needlessly.
pub(super) async fn refuse_living(
    cluster_id: &str,
    own: Option<u64>,
    members: &[Member],
    tls: &ClientTlsConfig,
) -> Result<(), RestoreError> {
    let asked = members
        .iter()
        .filter(|member| own != Some(member.id))
        .map(|member| ask_who(&member.address, tls));
    let answers = join_all(asked).await.into_iter().flatten();
    let living: BTreeMap<String, usize> = answers
        .filter(|one| one.cluster_id == cluster_id)
        .map(|one| (one.name, count_places(&one.members)))
        .collect();
    // Live members know the current number of members best.
    let of = living
        .values()
        .copied()
        .max()
        .unwrap_or(count_places(members));
    if living.len() + usize::from(own.is_some()) <= of / 2 {
        return Ok(());
    }
    let names = listed(&living.into_keys().collect::<Vec<_>>());
    Err(RestoreError::Refused(match (own, names.as_str()) {
        (Some(_), "") => {
            "this coordinator is its cluster's only member, so nothing is lost; start it as usual"
                .to_owned()
        }
        (Some(_), names) => {
            format!(
                "{names} of this cluster can answer and form a quorum with this coordinator; start it as usual"
            )
        }
        (None, names) => format!(
            "cluster {cluster_id} is still running on {names}; stop them first, or give the new cluster another \
             `grid_prefix`"
        ),
    }))
}

/// The number of places in a cluster. During a replacement two disks share a name, and only one of them votes.
fn count_places(members: &[Member]) -> usize {
    let names: BTreeSet<&str> = members.iter().map(|member| member.name.as_str()).collect();
    names.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_does_not_raise_the_quorum() {
        let members = ["c1", "c2", "c3", "c2"].map(|name| Member {
            name: name.to_owned(),
            ..Member::default()
        });
        assert_eq!(count_places(&members), 3);
    }
}
