//! A cluster's claim on the grid's S3 prefix, and its coordinators' published addresses.
//!
//! The object `cluster` names the live cluster. It is only written conditionally, so that one of two clusters starting
//! at once wins; a superseded cluster reads it and stops. The object `leads` is the leader's heartbeat. Below
//! `members/` each coordinator publishes its address, so that the members find each other even if all of them moved.

use std::time::Duration;

use bytes::Bytes;
use proto::v1::{BootstrapRequest, Member};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    bucket::{Bucket, BucketError, Precondition},
    cluster::member::random,
    config::{Config, Election},
};

const CLUSTER: &str = "cluster";
/// The key of the leader's heartbeat object.
pub const LEADS: &str = "leads";
const MEMBERS: &str = "members/";
/// Tries of a conditional write that keeps losing to other writers.
const MAX_TRIES: u32 = 10;
/// The most former clusters that a claim remembers.
const MAX_FORMER_CLUSTERS: usize = 16;

/// The record of which cluster owns the grid's prefix on S3.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The cluster's id.
    pub cluster_id: String,
    /// The cluster's first members.
    pub members: Vec<MemberAddress>,
    /// The first job id of a restored cluster. Another restore of the same state starts above it.
    #[serde(default)]
    pub first_job: u64,
    /// The first session id of a restored cluster, used in the same way.
    #[serde(default)]
    pub first_session: u64,
    /// URLs of backups with writes that this cluster lacks, because it was created from an older state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_backups: Vec<String>,
    /// The ids of the clusters from which this one was restored, oldest first. A job id means the same job in all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_clusters: Vec<String>,
}

/// A coordinator, and where it is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddress {
    /// The member id, which identifies its disk.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// URL for clients and workers.
    pub address: String,
    /// `host:port` for the other coordinators.
    pub peer_address: String,
}

impl From<&Member> for MemberAddress {
    fn from(member: &Member) -> Self {
        let Member {
            id,
            name,
            address,
            peer_address,
            ..
        } = member.clone();
        Self {
            id,
            name,
            address,
            peer_address,
        }
    }
}

impl From<MemberAddress> for Member {
    fn from(place: MemberAddress) -> Self {
        let MemberAddress {
            id,
            name,
            address,
            peer_address,
        } = place;
        Self {
            id,
            name,
            address,
            peer_address,
            ..Self::default()
        }
    }
}

impl Claim {
    /// A claim for a cluster with these members.
    pub fn new(cluster_id: &str, members: &[Member]) -> Self {
        let members = members.iter().map(MemberAddress::from).collect();
        Self {
            cluster_id: cluster_id.to_owned(),
            members,
            first_job: 0,
            first_session: 0,
            skipped_backups: Vec::new(),
            former_clusters: Vec::new(),
        }
    }

    /// The former clusters of one that takes over the claim `present`, and begins with the state of the cluster `source`.
    pub fn lineage(present: Option<&Self>, source: &str) -> Vec<String> {
        let mut lineage = Vec::new();
        if let Some(present) = present {
            lineage.clone_from(&present.former_clusters);
            lineage.push(present.cluster_id.clone());
        }

        // An unrelated grid has given the same ids to other jobs.
        if !lineage.iter().any(|cluster| cluster == source) {
            return vec![source.to_owned()];
        }
        lineage.split_off(lineage.len().saturating_sub(MAX_FORMER_CLUSTERS))
    }

    /// Reads the former clusters of the one that has the claim.
    pub async fn read_former_clusters(bucket: &Bucket) -> Result<Vec<String>, BucketError> {
        let claim = Self::read(bucket).await?;
        Ok(claim.map(|claim| claim.former_clusters).unwrap_or_default())
    }

    /// The bootstrap request for the claim's members.
    pub fn bootstrap(self) -> BootstrapRequest {
        let members: Vec<Member> = self.members.into_iter().map(Member::from).collect();
        BootstrapRequest {
            cluster_id: self.cluster_id,
            single: members.len() == 1,
            members,
        }
    }

    /// Reads the current claim, if there is one.
    pub async fn read(bucket: &Bucket) -> Result<Option<Self>, BucketError> {
        Ok(read(bucket, CLUSTER).await?.map(|(claim, _)| claim))
    }

    /// Writes this claim unless one exists; the first writer wins.
    pub async fn begin(&self, bucket: &Bucket) -> Result<(), BucketError> {
        match bucket
            .put(CLUSTER, encoded(self), Precondition::IfAbsent)
            .await
        {
            Err(BucketError::Changed) => Ok(()),
            written => written,
        }
    }

    /// Replaces another cluster's claim with this one.
    pub async fn take(&self, bucket: &Bucket) -> Result<(), BucketError> {
        for _ in 0..MAX_TRIES {
            let written = match read::<Self>(bucket, CLUSTER).await? {
                Some((present, _)) if present.cluster_id == self.cluster_id => return Ok(()),
                Some((_, tag)) => {
                    bucket
                        .put(CLUSTER, encoded(self), Precondition::IfTagged(&tag))
                        .await
                }
                None => {
                    bucket
                        .put(CLUSTER, encoded(self), Precondition::IfAbsent)
                        .await
                }
            };
            match written {
                Err(BucketError::Changed) => {}
                written => return written,
            }
        }
        Err(BucketError::Changed)
    }
}

/// Interval between a coordinator's checks of the claim, and between a leader's heartbeats on S3.
pub fn look(config: &Config) -> Duration {
    match config.election {
        Election::Default => Duration::from_secs(10),
        Election::Fast => Duration::from_secs(2),
    }
}

/// Interval between checks that a refused caller may be waiting for.
pub fn retry_pause(config: &Config) -> Duration {
    look(config) / 5
}

/// The time for which a cluster must show no sign of life before `restore` or `recover` takes its claim.
pub fn silence(config: &Config) -> Duration {
    look(config) * 5 / 2
}

/// Writes the leader's heartbeat to S3.
pub async fn beat(bucket: &Bucket, cluster_id: &str) -> Result<(), BucketError> {
    bucket
        .put(LEADS, new_beat(cluster_id), Precondition::Always)
        .await
}

/// Whether the store refuses writes whose condition is false, as the claim needs. Only a leader that has written its
/// heartbeat may ask: a write that gets through is one more.
pub async fn is_enforced(bucket: &Bucket, cluster_id: &str) -> Result<bool, BucketError> {
    let stale_tag = "\"00000000000000000000000000000000\"";
    for condition in [Precondition::IfAbsent, Precondition::IfTagged(stale_tag)] {
        match bucket.put(LEADS, new_beat(cluster_id), condition).await {
            Ok(()) => return Ok(false),
            Err(BucketError::Changed) => {}
            Err(trouble) => return Err(trouble),
        }
    }
    Ok(true)
}

fn new_beat(cluster_id: &str) -> Bytes {
    format!("{cluster_id} {:016x}\n", random()).into()
}

/// The heartbeat object's content. Contents are compared instead of times, so clock skew doesn't matter.
pub async fn heartbeat(bucket: &Bucket) -> Result<Option<Bytes>, BucketError> {
    match bucket.get(LEADS).await {
        Err(BucketError::Absent) => Ok(None),
        object => Ok(Some(object?.bytes)),
    }
}

impl MemberAddress {
    /// Publishes this coordinator's address, unless S3 already has it.
    pub async fn write(&self, bucket: &Bucket) -> Result<(), BucketError> {
        let key = format!("{MEMBERS}{}", self.name);
        match read::<Self>(bucket, &key).await? {
            Some((known, _)) if known == *self => Ok(()),
            _ => bucket.put(&key, encoded(self), Precondition::Always).await,
        }
    }

    /// Reads the published addresses of all coordinators.
    pub async fn read_all(bucket: &Bucket) -> Result<Vec<Self>, BucketError> {
        let mut places = Vec::new();
        for (name, _) in bucket.list(MEMBERS).await? {
            places.extend(
                read(bucket, &format!("{MEMBERS}{name}"))
                    .await?
                    .map(|(place, _)| place),
            );
        }
        Ok(places)
    }
}

/// An object and its tag, if it is there.
async fn read<T: DeserializeOwned>(
    bucket: &Bucket,
    key: &str,
) -> Result<Option<(T, String)>, BucketError> {
    let object = match bucket.get(key).await {
        Err(BucketError::Absent) => return Ok(None),
        object => object?,
    };
    match serde_json::from_slice(&object.bytes) {
        Ok(read) => Ok(Some((read, object.tag))),
        Err(error) => Err(BucketError::Foreign(format!(
            "{} is not what the grid writes: {error}",
            bucket.url(key)
        ))),
    }
}

fn encoded(object: &impl Serialize) -> Bytes {
    serde_json::to_vec_pretty(object)
        .expect("texts and numbers can be written")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_inherits_only_the_clusters_that_share_its_jobs() {
        let present = Claim {
            former_clusters: vec!["a".to_owned()],
            ..Claim::new("b", &[])
        };

        assert_eq!(Claim::lineage(Some(&present), "b"), ["a", "b"]);
        assert_eq!(Claim::lineage(Some(&present), "a"), ["a", "b"]);
        assert_eq!(Claim::lineage(Some(&present), "other"), ["other"]);
        assert_eq!(Claim::lineage(None, "a"), ["a"]);
    }
}
