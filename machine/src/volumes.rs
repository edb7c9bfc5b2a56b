//! Volumes of EBS: that of a coordinator's slot, which goes from machine to machine, and a worker's own.
//!
//! [`next`] chooses a step from the current state; [`settle`] does it and looks again. A machine that dies anywhere in
//! between leaves a volume that the next one finds by its tag.

mod orphans;
mod step;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::{Instant, sleep};

pub use orphans::delete_orphans;
pub use step::{USED, VolumeStep, next};

use crate::{
    aws::AwsError,
    ec2::{self, Ec2, NewVolume, Volume, VolumeState},
};

/// The tag by which a slot's volume is found.
pub const SLOT: &str = "millgrid:slot";
/// The tag by which a worker's own volume is found; its value is the instance.
pub const SCRATCH: &str = "millgrid:scratch";
/// The tag that AWS's console shows as the name.
const NAME: &str = "Name";
/// The most volumes that one search creates before it gives up.
const MAX_CREATED_VOLUMES: usize = 3;
/// EC2 may not list yet what it has just made; what it hasn't listed after so long was deleted.
const UNLISTED: Duration = Duration::from_secs(60);
/// While calls fail, the polling interval doubles up to this multiple.
const MAX_BACKOFF: u32 = 16;
/// Names that EC2 recommends for volumes of EBS: `/dev/sdf` to `/dev/sdp`.
const DEVICES: std::ops::RangeInclusive<char> = 'f'..='p';

/// The purpose of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purpose {
    /// The key of the volume's tag.
    pub tag: &'static str,
    /// The value of that tag.
    pub value: String,
    /// Whether the volume is deleted with the machine.
    pub ends_with_machine: bool,
}

/// The timing of the wait for a volume.
#[derive(Debug, Clone, Copy)]
pub struct WaitTiming {
    /// The total timeout, mostly spent waiting for a previous machine to release the volume.
    pub limit: Duration,
    /// The polling interval.
    pub pause: Duration,
}

/// A failure to obtain a volume.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// A call to EC2 failed.
    #[error(transparent)]
    Failed(#[from] AwsError),
    /// Several volumes may hold the data; an operator has to choose.
    #[error(
        "the volumes {} are both tagged {tag}={value} and both were in use; check which one has the newest files, and \
         delete the tag {tag} of the other", .volumes.join(" and ")
    )]
    Ambiguous {
        /// The tag that the volumes have in common.
        tag: &'static str,
        /// The tag's value.
        value: String,
        /// The volumes' ids.
        volumes: Vec<String>,
    },
    /// The wait timed out.
    #[error("no volume for {tag}={value} after {} s: {reason}", .limit.as_secs())]
    Late {
        /// The tag of the awaited volume.
        tag: &'static str,
        /// The tag's value.
        value: String,
        /// The timeout.
        limit: Duration,
        /// The last reason for waiting.
        reason: String,
    },
    /// Every newly created volume has failed.
    #[error(
        "{MAX_CREATED_VOLUMES} new volumes have failed, the last one is {0}; if `kms_key` is set, allow the machine's role to use it"
    )]
    Failing(String),
    /// All device names are taken.
    #[error(
        "this machine has no free device name for another volume: /dev/sdf to /dev/sdp are taken; detach one"
    )]
    Full,
}

/// Attaches the volume of this purpose to the instance `me`, creating `new` if there is none; returns its id.
pub async fn settle(
    ec2: &Ec2,
    me: &str,
    purpose: &Purpose,
    new: &NewVolume,
    patience: WaitTiming,
) -> Result<String, VolumeError> {
    let mut search = Search {
        ec2,
        me,
        purpose,
        new,
        made: Vec::new(),
        devices_tried: 0,
    };
    let since = Instant::now();
    let mut said = String::new();
    let mut backoff = 1;
    loop {
        let progress = search.advance().await;
        backoff = if progress.is_ok() {
            1
        } else {
            (2 * backoff).min(MAX_BACKOFF)
        };
        let reason = match progress {
            Ok(Progress::Found(volume)) => return Ok(volume),
            Ok(Progress::Waits(reason)) => reason,
            Err(VolumeError::Failed(failure)) if ec2::is_transient(&failure) => failure.to_string(),
            Err(error) => return Err(error),
        };
        if reason != said {
            tracing::info!("{}={}: {reason}", purpose.tag, purpose.value);
            said.clone_from(&reason);
        }
        if since.elapsed() >= patience.limit {
            let tag = purpose.tag;
            let value = purpose.value.clone();
            return Err(VolumeError::Late {
                tag,
                value,
                limit: patience.limit,
                reason,
            });
        }
        sleep(patience.pause * backoff).await;
    }
}

struct Search<'a> {
    ec2: &'a Ec2,
    me: &'a str,
    purpose: &'a Purpose,
    new: &'a NewVolume,
    /// Volumes that were made here and when, the newest last.
    made: Vec<(String, Instant)>,
    /// Rotates the device names between tries, since a name that EC2 lists as free may be in use.
    devices_tried: usize,
}

enum Progress {
    /// The volume is attached to this instance.
    Found(String),
    /// The volume is not ready yet, for this reason.
    Waits(String),
}

impl Search<'_> {
    /// Reads the state from EC2 and takes the next step.
    async fn advance(&mut self) -> Result<Progress, VolumeError> {
        let ec2 = self.ec2;
        let me = self.me;
        let purpose = self.purpose;
        let mut volumes = ec2
            .volumes(&self.new.zone, purpose.tag, &purpose.value)
            .await?;
        let unlisted = self.made.last().filter(|(id, at)| {
            at.elapsed() < UNLISTED && volumes.iter().all(|volume| volume.id != *id)
        });
        let made = unlisted.map(|(id, _)| Volume {
            id: id.clone(),
            state: VolumeState::Creating,
            ..Volume::default()
        });
        volumes.extend(made);
        let holders = volumes
            .iter()
            .filter_map(|volume| Some(volume.attachment.as_ref()?.instance.as_str()));
        let asked: BTreeSet<&str> = holders.chain([me]).collect();
        let instances = ec2
            .instances(&asked.into_iter().collect::<Vec<_>>())
            .await?;
        let reason = match next(&volumes, &instances, me, purpose.ends_with_machine) {
            VolumeStep::Use(volume) => return Ok(Progress::Found(volume)),
            VolumeStep::Wait(reason) => reason,
            VolumeStep::Ambiguous(volumes) => {
                return Err(VolumeError::Ambiguous {
                    tag: purpose.tag,
                    value: purpose.value.clone(),
                    volumes,
                });
            }
            VolumeStep::Create => {
                if let Some((last, _)) = self.made.get(MAX_CREATED_VOLUMES - 1) {
                    return Err(VolumeError::Failing(last.clone()));
                }
                // The token is the same for the same try, even after a restart, so that a lost response creates no
                // second volume.
                let token = format!("{}-{}", self.new.token, self.made.len());
                let id = ec2
                    .create_volume(&NewVolume {
                        token,
                        tags: self.tags(),
                        ..self.new.clone()
                    })
                    .await?;
                self.made.push((id.clone(), Instant::now()));
                format!("made {id}")
            }
            VolumeStep::Mark(volume) => {
                ec2.tag_volume(&volume, USED, "true").await?;
                format!("takes {volume}")
            }
            VolumeStep::Detach { volume, instance } => {
                ec2.detach_volume(&volume, &instance).await?;
                format!("detaching {volume} from {instance}, which is stopped")
            }
            VolumeStep::Attach(volume) => {
                let taken = instances
                    .get(me)
                    .map(|instance| instance.devices.as_slice())
                    .unwrap_or_default();
                let free: Vec<String> = DEVICES
                    .map(|letter| format!("/dev/sd{letter}"))
                    .filter(|device| !taken.contains(device))
                    .collect();
                let device = free
                    .get(self.devices_tried % free.len().max(1))
                    .ok_or(VolumeError::Full)?;
                self.devices_tried += 1;
                ec2.attach_volume(&volume, me, device).await?;
                format!("attaching {volume} as {device}")
            }
            VolumeStep::EndWithMachine { volume, device } => {
                ec2.end_with_instance(me, &device).await?;
                format!("{volume} will be deleted when this machine terminates")
            }
        };
        Ok(Progress::Waits(reason))
    }

    fn tags(&self) -> BTreeMap<String, String> {
        let mut tags = self.new.tags.clone();
        tags.entry(NAME.to_owned())
            .or_insert_with(|| format!("millgrid {}", self.purpose.value));
        tags.insert(self.purpose.tag.to_owned(), self.purpose.value.clone());
        tags
    }
}

#[cfg(test)]
mod tests;
