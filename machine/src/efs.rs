//! Mounts an Elastic File System: by its DNS name, or else by the address of the mount target in the machine's zone.
//!
//! The EFS API is called only after a mount has failed. A boot therefore needs neither the API nor a permission for it, and a
//! file system of another account, which the API doesn't show, still mounts.

use aws_config::SdkConfig;
use aws_sdk_efs::{
    Client,
    types::{LifeCycleState, MountTargetDescription},
};

use crate::{
    aws::AwsError,
    host::Host,
    metadata::InstanceIdentity,
    mounts::{self, MountError},
    user_data::Efs,
};

/// A failure to mount an Elastic File System.
#[derive(Debug, thiserror::Error)]
pub enum EfsError {
    /// The mount failed, although EFS reports nothing wrong.
    #[error(
        "{0}; check that the security groups let this machine reach the mount target on port 2049"
    )]
    Refused(MountError),
    /// The mount by name failed, and there is no address to fall back to.
    #[error("{mount}; {target}")]
    NoTarget {
        /// The failed mount.
        mount: Box<MountError>,
        /// The reason why there is no address.
        target: TargetError,
    },
    /// The mount point or the program `mount` is unusable.
    #[error(transparent)]
    Local(MountError),
}

/// The reason why a file system has no usable mount target.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// EFS can't be asked.
    #[error(transparent)]
    Aws(#[from] AwsError),
    /// A file system, access point or mount target isn't available.
    #[error("{id} is in the state `{state}`")]
    Unavailable {
        /// The resource's id.
        id: String,
        /// EFS's name of its state.
        state: String,
    },
    /// The access point doesn't belong to the file system.
    #[error("the access point {0} belongs to another file system")]
    ForeignAccessPoint(String),
    /// The machine's zone has no mount target.
    #[error("the file system has no mount target in {0}; create one there")]
    NoneInZone(String),
}

/// Mounts a file system, unless something is mounted at its mount point.
pub async fn mount(
    config: &SdkConfig,
    host: &Host,
    efs: &Efs,
    facts: &InstanceIdentity,
) -> Result<(), EfsError> {
    let failed = match mounts::efs(host, efs, &facts.region, None).await {
        Ok(()) => return Ok(()),
        Err(error @ MountError::NoPlace { .. }) => return Err(EfsError::Local(error)),
        Err(error) => error,
    };
    let address = match find_target(&Client::new(config), efs, &facts.zone).await {
        Ok(address) => address,
        Err(target) => {
            return Err(EfsError::NoTarget {
                mount: Box::new(failed),
                target,
            });
        }
    };
    tracing::warn!("{failed}; trying the mount target's address, {address}");
    mounts::efs(host, efs, &facts.region, Some(&address))
        .await
        .map_err(EfsError::Refused)
}

/// Checks the file system and its access point, and returns the address of the zone's mount target.
async fn find_target(client: &Client, efs: &Efs, zone: &str) -> Result<String, TargetError> {
    let id = &efs.file_system;
    let answer = client
        .describe_file_systems()
        .file_system_id(id)
        .send()
        .await;
    let answer =
        answer.map_err(|error| AwsError::new("elasticfilesystem:DescribeFileSystems", &error))?;
    for file_system in answer.file_systems() {
        check_state(id, file_system.life_cycle_state())?;
    }
    if let Some(point) = &efs.access_point {
        let answer = client
            .describe_access_points()
            .access_point_id(point)
            .send()
            .await;
        let answer = answer
            .map_err(|error| AwsError::new("elasticfilesystem:DescribeAccessPoints", &error))?;
        for found in answer.access_points() {
            if found.file_system_id() != Some(id.as_str()) {
                return Err(TargetError::ForeignAccessPoint(point.clone()));
            }
            found
                .life_cycle_state()
                .map_or(Ok(()), |state| check_state(point, state))?;
        }
    }
    let targets = client
        .describe_mount_targets()
        .file_system_id(id)
        .into_paginator()
        .items()
        .send()
        .try_collect()
        .await;
    let targets: Vec<MountTargetDescription> =
        targets.map_err(|error| AwsError::new("elasticfilesystem:DescribeMountTargets", &error))?;
    let none = || TargetError::NoneInZone(zone.to_owned());
    let target = targets
        .iter()
        .find(|target| target.availability_zone_name() == Some(zone))
        .ok_or_else(none)?;
    check_state(target.mount_target_id(), target.life_cycle_state())?;
    target.ip_address().map(str::to_owned).ok_or_else(none)
}

fn check_state(id: &str, state: &LifeCycleState) -> Result<(), TargetError> {
    match state {
        LifeCycleState::Available | LifeCycleState::Updating => Ok(()),
        _ => Err(TargetError::Unavailable {
            id: id.to_owned(),
            state: state.as_str().to_owned(),
        }),
    }
}
