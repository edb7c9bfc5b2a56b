//! The few calls of EC2 that a machine makes for its volumes
//! (docs.aws.amazon.com/AWSEC2/latest/APIReference).
//!
//! The calls are written by hand since AWS's own client for all of EC2 takes longer to compile than the rest of
//! Millgrid (`docs/design/aws.md`).

mod answers;

use std::{collections::BTreeMap, time::Duration};

use aws_config::SdkConfig;
use aws_smithy_xml::decode::XmlDecodeError;
use millgrid_aws::NotProven;

use crate::query::{self, Form};

/// The version of the EC2 API.
const VERSION: &str = "2016-11-15";
const PATIENCE: Duration = Duration::from_secs(20);
/// Transient error codes: throttling, server errors, and EC2's eventual consistency.
const PASSING: [&str; 9] = [
    "RequestLimitExceeded",
    "Throttling",
    "InternalError",
    "Unavailable",
    "ServiceUnavailable",
    "RequestExpired",
    "IncorrectState",
    "VolumeInUse",
    "InvalidVolume.NotFound",
];

/// An EC2 client with this machine's credentials.
#[derive(Debug, Clone)]
pub struct Ec2 {
    service: millgrid_aws::Service,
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
    /// The tags by which the volume is found again.
    pub tags: Vec<(String, String)>,
    /// The idempotency token: repeating it creates no second volume.
    pub token: String,
}

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The request can't be signed, e.g. for lack of credentials.
    #[error(transparent)]
    NotProven(#[from] NotProven),
    /// No answer.
    #[error("can't reach AWS EC2: {0}; the machine needs a route to it, through NAT or a VPC endpoint")]
    Unreachable(#[from] millgrid_http::Failure),
    /// The response doesn't have the documented form.
    #[error("unexpected response from AWS EC2 to {call}: {why}")]
    Unreadable {
        /// The call.
        call: &'static str,
        /// The parser's error.
        why: XmlDecodeError,
    },
    /// EC2 rejected the call.
    #[error("AWS EC2 refuses {call}: {message} ({code}){}", way_out(.code, .call))]
    Refused {
        /// The call.
        call: &'static str,
        /// EC2's error code.
        code: String,
        /// EC2's error message.
        message: String,
    },
}

fn way_out(code: &str, call: &str) -> String {
    let denied = ["UnauthorizedOperation", "AccessDenied"].contains(&code);
    if denied { format!("; allow ec2:{call} to the machine's role") } else { String::new() }
}

impl Failure {
    /// Whether the same call may well succeed a little later.
    pub fn passes(&self) -> bool {
        match self {
            Self::NotProven(why) => matches!(why, NotProven::Credentials { .. }),
            Self::Unreachable(_) => true,
            Self::Unreadable { .. } => false,
            Self::Refused { code, .. } => PASSING.contains(&code.as_str()),
        }
    }
}

impl Ec2 {
    /// EC2 in the region of this configuration.
    pub fn new(shared: SdkConfig) -> Result<Self, Failure> {
        Ok(Self { service: millgrid_aws::Service::new(shared, "ec2", "AWS_ENDPOINT_URL_EC2")? })
    }

    /// A client of a fake EC2, for tests.
    #[cfg(test)]
    pub async fn at(url: &str) -> Self {
        let credentials = Some(("of-the-role".to_owned(), "secret".to_owned()));
        let region = Some("eu-central-1".to_owned());
        let shared =
            millgrid_aws::load(millgrid_aws::Access { region, credentials, ..millgrid_aws::Access::default() }).await;
        Self { service: millgrid_aws::Service::at(shared, "ec2", url.to_owned()) }
    }

    /// The volumes of a zone that have a tag.
    pub async fn volumes(&self, zone: &str, tag: &str, value: &str) -> Result<Vec<Volume>, Failure> {
        let mut form = Form::new(VERSION, "DescribeVolumes");
        form.filter(1, "availability-zone", &[zone]).filter(2, &format!("tag:{tag}"), &[value]);
        self.ask(form, answers::volumes).await
    }

    /// The volumes of a zone that have a tag, with any value, and are attached nowhere.
    pub async fn unattached_volumes(&self, zone: &str, tag: &str) -> Result<Vec<Volume>, Failure> {
        let mut form = Form::new(VERSION, "DescribeVolumes");
        form.filter(1, "availability-zone", &[zone]).filter(2, "tag-key", &[tag]).filter(3, "status", &["available"]);
        self.ask(form, answers::volumes).await
    }

    /// Deletes a volume. EC2 refuses that while it is attached.
    pub async fn delete_volume(&self, volume: &str) -> Result<(), Failure> {
        let mut form = Form::new(VERSION, "DeleteVolume");
        form.add("VolumeId", volume);
        self.ask(form, answers::nothing).await
    }

    /// Describes these instances, leaving out those that EC2 doesn't know.
    pub async fn instances(&self, ids: &[&str]) -> Result<BTreeMap<String, Instance>, Failure> {
        let mut form = Form::new(VERSION, "DescribeInstances");
        form.filter(1, "instance-id", ids);
        self.ask(form, answers::instances).await
    }

    /// Creates a volume and returns its id.
    pub async fn create_volume(&self, new: &NewVolume) -> Result<String, Failure> {
        let mut form = Form::new(VERSION, "CreateVolume");
        form.add("AvailabilityZone", &new.zone).add("Size", new.size_gib).add("VolumeType", &new.kind);
        form.add("Encrypted", true).add("ClientToken", &new.token);
        let options = [("Iops", new.iops), ("Throughput", new.throughput)];
        for (key, value) in options.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            form.add(key, value);
        }
        if let Some(key) = &new.kms_key {
            form.add("KmsKeyId", key);
        }
        form.add("TagSpecification.1.ResourceType", "volume");
        for (index, (key, value)) in (1..).zip(&new.tags) {
            form.add(&format!("TagSpecification.1.Tag.{index}.Key"), key);
            form.add(&format!("TagSpecification.1.Tag.{index}.Value"), value);
        }
        self.ask(form, answers::volume_id).await
    }

    /// Attaches a volume to an instance.
    pub async fn attach_volume(&self, volume: &str, instance: &str, device: &str) -> Result<(), Failure> {
        let mut form = Form::new(VERSION, "AttachVolume");
        form.add("VolumeId", volume).add("InstanceId", instance).add("Device", device);
        self.ask(form, answers::nothing).await
    }

    /// Detaches a volume from an instance, never by force.
    pub async fn detach_volume(&self, volume: &str, instance: &str) -> Result<(), Failure> {
        let mut form = Form::new(VERSION, "DetachVolume");
        form.add("VolumeId", volume).add("InstanceId", instance);
        self.ask(form, answers::nothing).await
    }

    /// Adds a tag to a volume.
    pub async fn tag_volume(&self, volume: &str, key: &str, value: &str) -> Result<(), Failure> {
        let mut form = Form::new(VERSION, "CreateTags");
        form.add("ResourceId.1", volume).add("Tag.1.Key", key).add("Tag.1.Value", value);
        self.ask(form, answers::nothing).await
    }

    /// Has a volume deleted with the instance that it is attached to.
    pub async fn end_with_instance(&self, instance: &str, device: &str) -> Result<(), Failure> {
        let mut form = Form::new(VERSION, "ModifyInstanceAttribute");
        form.add("InstanceId", instance).add("BlockDeviceMapping.1.DeviceName", device);
        form.add("BlockDeviceMapping.1.Ebs.DeleteOnTermination", true);
        self.ask(form, answers::nothing).await
    }

    async fn ask<T>(&self, form: Form, read: fn(&[u8]) -> Result<T, XmlDecodeError>) -> Result<T, Failure> {
        let call = form.call;
        let answer = query::send::<Failure>(&self.service, form, PATIENCE).await?;
        if answer.status == millgrid_http::StatusCode::OK {
            return read(&answer.body).map_err(|why| Failure::Unreadable { call, why });
        }
        match answers::refusal(&answer.body) {
            Ok((code, message)) if !answer.status.is_server_error() => Err(Failure::Refused { call, code, message }),
            // A server error, or a gateway's response that isn't EC2's XML, counts as unreachable.
            Ok(_) | Err(_) => Err(answer.succeeded().expect_err("the status is not 200").into()),
        }
    }
}
