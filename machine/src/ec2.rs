//! The calls of EC2 that a machine makes for its volumes.

use std::collections::BTreeMap;

use aws_config::SdkConfig;
use aws_sdk_ec2::{
    Client,
    types::{self, Filter, ResourceType, Tag, TagSpecification, VolumeAttachmentState},
};

use crate::aws::AwsError;

/// The volumes in one page of an answer; EC2 allows 500.
const PAGE_SIZE: i32 = 500;
/// The error codes of a state that is about to change, or that EC2's eventual consistency shows.
const NOT_YET: [&str; 5] = [
    "IncorrectState",
    "IncorrectInstanceState",
    "VolumeInUse",
    "InvalidVolume.NotFound",
    "InvalidInstanceID.NotFound",
];

/// An EC2 client with this machine's credentials.
#[derive(Debug, Clone)]
pub struct Ec2 {
    client: Client,
}

/// A volume of EBS.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Volume {
    /// The volume's id, `vol-...`.
    pub id: String,
    /// The volume's life cycle state.
    pub state: VolumeState,
    /// The volume's attachment to an instance, if any.
    pub attachment: Option<Attachment>,
    /// The volume's tags.
    pub tags: BTreeMap<String, String>,
}

/// EBS's states, as far as they make a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum VolumeState {
    /// The volume is being created.
    Creating,
    /// The volume is not attached.
    #[default]
    Available,
    /// The volume is attached.
    InUse,
    /// The volume is deleted, or its hardware failed and what was on it can't be had any more.
    Gone,
}

/// A volume's attachment to an instance.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attachment {
    /// The instance's id.
    pub instance: String,
    /// EC2's device name, which differs from the kernel's.
    pub device: String,
    /// Whether the status is `attached`, rather than attaching or detaching.
    pub settled: bool,
    /// Whether the volume is deleted with the instance.
    pub ends_with_it: bool,
}

/// An instance, as far as volumes depend on it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Instance {
    /// EC2's word: `running`, `stopped`, ...
    pub state: String,
    /// Names of devices that are taken.
    pub devices: Vec<String>,
}

/// A volume to be made; encrypted in any case.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewVolume {
    /// The availability zone.
    pub zone: String,
    /// The volume's size.
    pub size_gib: u32,
    /// The EBS volume type, e.g. `gp3`.
    pub kind: String,
    /// Provisioned I/O operations per second; EBS's default if absent.
    pub iops: Option<u32>,
    /// Provisioned MiB per second; EBS's default if absent.
    pub throughput: Option<u32>,
    /// The KMS key for encryption; the account's default for EBS if absent.
    pub kms_key: Option<String>,
    /// The volume's tags.
    pub tags: BTreeMap<String, String>,
    /// The idempotency token: repeating it creates no second volume.
    pub token: String,
}

/// Whether the same call may well succeed a little later.
pub fn is_transient(error: &AwsError) -> bool {
    error.is_transient() || NOT_YET.contains(&error.code())
}

impl Ec2 {
    /// EC2 in the region of this configuration.
    pub fn new(config: &SdkConfig) -> Self {
        Self {
            client: Client::new(config),
        }
    }

    /// A client of a fake EC2, for tests.
    #[cfg(test)]
    pub async fn at(url: &str) -> Self {
        let credentials = Some(("of-the-role".to_owned(), "secret".to_owned()));
        let region = Some("eu-central-1".to_owned());
        let config = millgrid_aws::load(millgrid_aws::Access {
            region,
            credentials,
            ..millgrid_aws::Access::default()
        })
        .await;
        Self::new(&config.into_builder().endpoint_url(url).build())
    }

    /// The volumes of a zone that have a tag.
    pub async fn volumes(
        &self,
        zone: &str,
        tag: &str,
        value: &str,
    ) -> Result<Vec<Volume>, AwsError> {
        self.describe_volumes(vec![
            filter("availability-zone", &[zone]),
            filter(&format!("tag:{tag}"), &[value]),
        ])
        .await
    }

    /// The volumes of a zone that have a tag, with any value, and are attached nowhere.
    pub async fn unattached_volumes(&self, zone: &str, tag: &str) -> Result<Vec<Volume>, AwsError> {
        let filters = [
            ("availability-zone", zone),
            ("tag-key", tag),
            ("status", "available"),
        ];
        self.describe_volumes(filters.map(|(name, value)| filter(name, &[value])).to_vec())
            .await
    }

    async fn describe_volumes(&self, filters: Vec<Filter>) -> Result<Vec<Volume>, AwsError> {
        let pages = self
            .client
            .describe_volumes()
            .set_filters(Some(filters))
            .into_paginator()
            .page_size(PAGE_SIZE);
        let found = pages.items().send().try_collect().await;
        Ok(found
            .map_err(|error| AwsError::new("ec2:DescribeVolumes", &error))?
            .iter()
            .map(read_volume)
            .collect())
    }

    /// Deletes a volume. EC2 refuses that while it is attached.
    pub async fn delete_volume(&self, volume: &str) -> Result<(), AwsError> {
        let answer = self.client.delete_volume().volume_id(volume).send().await;
        answer
            .map(drop)
            .map_err(|error| AwsError::new("ec2:DeleteVolume", &error))
    }

    /// Describes these instances, leaving out those that EC2 doesn't know.
    pub async fn instances(&self, ids: &[&str]) -> Result<BTreeMap<String, Instance>, AwsError> {
        let pages = self
            .client
            .describe_instances()
            .filters(filter("instance-id", ids))
            .into_paginator();
        let found = pages.items().send().try_collect().await;
        let reservations = found.map_err(|error| AwsError::new("ec2:DescribeInstances", &error))?;
        Ok(reservations
            .iter()
            .flat_map(types::Reservation::instances)
            .filter_map(read_instance)
            .collect())
    }

    /// Creates a volume and returns its id.
    pub async fn create_volume(&self, new: &NewVolume) -> Result<String, AwsError> {
        let signed = |number: u32| i32::try_from(number).unwrap_or(i32::MAX);
        let tags = new
            .tags
            .iter()
            .map(|(key, value)| Tag::builder().key(key).value(value).build())
            .collect();
        let answer = self
            .client
            .create_volume()
            .availability_zone(&new.zone)
            .size(signed(new.size_gib))
            .volume_type(new.kind.as_str().into())
            .set_iops(new.iops.map(signed))
            .set_throughput(new.throughput.map(signed))
            .encrypted(true)
            .set_kms_key_id(new.kms_key.clone())
            .client_token(&new.token)
            .tag_specifications(
                TagSpecification::builder()
                    .resource_type(ResourceType::Volume)
                    .set_tags(Some(tags))
                    .build(),
            )
            .send()
            .await;
        Ok(answer
            .map_err(|error| AwsError::new("ec2:CreateVolume", &error))?
            .volume_id
            .unwrap_or_default())
    }

    /// Attaches a volume to an instance.
    pub async fn attach_volume(
        &self,
        volume: &str,
        instance: &str,
        device: &str,
    ) -> Result<(), AwsError> {
        let answer = self
            .client
            .attach_volume()
            .volume_id(volume)
            .instance_id(instance)
            .device(device)
            .send()
            .await;
        answer
            .map(drop)
            .map_err(|error| AwsError::new("ec2:AttachVolume", &error))
    }

    /// Detaches a volume from an instance, never by force.
    pub async fn detach_volume(&self, volume: &str, instance: &str) -> Result<(), AwsError> {
        let answer = self
            .client
            .detach_volume()
            .volume_id(volume)
            .instance_id(instance)
            .send()
            .await;
        answer
            .map(drop)
            .map_err(|error| AwsError::new("ec2:DetachVolume", &error))
    }

    /// Adds a tag to a volume.
    pub async fn tag_volume(&self, volume: &str, key: &str, value: &str) -> Result<(), AwsError> {
        let tag = Tag::builder().key(key).value(value).build();
        let answer = self
            .client
            .create_tags()
            .resources(volume)
            .tags(tag)
            .send()
            .await;
        answer
            .map(drop)
            .map_err(|error| AwsError::new("ec2:CreateTags", &error))
    }

    /// Has a volume deleted with the instance that it is attached to.
    pub async fn end_with_instance(&self, instance: &str, device: &str) -> Result<(), AwsError> {
        let ebs = types::EbsInstanceBlockDeviceSpecification::builder()
            .delete_on_termination(true)
            .build();
        let mapping = types::InstanceBlockDeviceMappingSpecification::builder()
            .device_name(device)
            .ebs(ebs)
            .build();
        let answer = self
            .client
            .modify_instance_attribute()
            .instance_id(instance)
            .block_device_mappings(mapping)
            .send()
            .await;
        answer
            .map(drop)
            .map_err(|error| AwsError::new("ec2:ModifyInstanceAttribute", &error))
    }
}

fn filter(name: &str, values: &[&str]) -> Filter {
    values
        .iter()
        .fold(Filter::builder().name(name), |filter, value| {
            filter.values(*value)
        })
        .build()
}

fn read_volume(volume: &types::Volume) -> Volume {
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    let state = match volume.state() {
        Some(types::VolumeState::Available) => VolumeState::Available,
        Some(types::VolumeState::InUse) => VolumeState::InUse,
        Some(
            types::VolumeState::Deleting | types::VolumeState::Deleted | types::VolumeState::Error,
        ) => VolumeState::Gone,
        // A volume in a state that isn't known here may hold data, so it is waited for.
        _ => VolumeState::Creating,
    };
    // EC2 may still list the attachment to a previous machine after it has ended.
    let attachment = volume
        .attachments()
        .iter()
        .find(|one| one.state() != Some(&VolumeAttachmentState::Detached));
    Volume {
        id: text(volume.volume_id()),
        state,
        attachment: attachment.map(|one| Attachment {
            instance: text(one.instance_id()),
            device: text(one.device()),
            settled: one.state() == Some(&VolumeAttachmentState::Attached),
            ends_with_it: one.delete_on_termination() == Some(true),
        }),
        tags: volume
            .tags()
            .iter()
            .map(|tag| (text(tag.key()), text(tag.value())))
            .collect(),
    }
}

fn read_instance(instance: &types::Instance) -> Option<(String, Instance)> {
    let state = instance
        .state()
        .and_then(|state| state.name())
        .map_or("unknown", |name| name.as_str())
        .to_owned();
    let devices = instance
        .block_device_mappings()
        .iter()
        .filter_map(|mapping| mapping.device_name.clone())
        .collect();
    Some((instance.instance_id.clone()?, Instance { state, devices }))
}
