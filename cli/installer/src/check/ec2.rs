//! Questions to EC2, with the user's own credentials.

use aws_sdk_ec2::{
    Client,
    types::{Filter, Instance, InstanceAttributeName, Volume},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use cli_base::failure::{Failure, aws::failed};

use crate::account::Account;

/// A client of EC2. No request limits the size of its answer, so each gets all results at once.
pub struct Ec2(Client);

impl Ec2 {
    /// Makes no call yet.
    pub fn new(account: &Account) -> Self {
        Self(Client::new(&account.config))
    }

    /// The instances that pass all filters.
    pub async fn instances(&self, filters: Vec<Filter>) -> Result<Vec<Instance>, Failure> {
        let call = self.0.describe_instances().set_filters(Some(filters));
        let found = Box::pin(call.send())
            .await
            .map_err(|error| failed("ec2:DescribeInstances", &error))?;

        let mut instances = Vec::new();
        for reservation in found.reservations() {
            instances.extend_from_slice(reservation.instances());
        }
        Ok(instances)
    }

    /// The volumes that pass all filters.
    pub async fn volumes(&self, filters: Vec<Filter>) -> Result<Vec<Volume>, Failure> {
        let call = self.0.describe_volumes().set_filters(Some(filters));
        let found = Box::pin(call.send())
            .await
            .map_err(|error| failed("ec2:DescribeVolumes", &error))?;
        Ok(found.volumes.unwrap_or_default())
    }

    /// The allocation IDs of the Elastic IP addresses that pass a filter.
    pub async fn address_ids(&self, filter: Filter) -> Result<Vec<String>, Failure> {
        let call = self.0.describe_addresses().filters(filter);
        let found = Box::pin(call.send())
            .await
            .map_err(|error| failed("ec2:DescribeAddresses", &error))?;

        let addresses = found.addresses.unwrap_or_default().into_iter();
        Ok(addresses.filter_map(|one| one.allocation_id).collect())
    }

    /// The IDs of the VPCs that pass a filter.
    pub async fn vpc_ids(&self, filter: Filter) -> Result<Vec<String>, Failure> {
        let call = self.0.describe_vpcs().filters(filter);
        let found = Box::pin(call.send())
            .await
            .map_err(|error| failed("ec2:DescribeVpcs", &error))?;

        let vpcs = found.vpcs.unwrap_or_default().into_iter();
        Ok(vpcs.filter_map(|vpc| vpc.vpc_id).collect())
    }

    /// An instance's user data.
    pub async fn user_data(&self, instance: &str) -> Result<String, Failure> {
        let call = self
            .0
            .describe_instance_attribute()
            .instance_id(instance)
            .attribute(InstanceAttributeName::UserData);
        let found = Box::pin(call.send())
            .await
            .map_err(|error| failed("ec2:DescribeInstanceAttribute", &error))?;
        decoded(found.user_data().and_then(|data| data.value()))
    }

    /// The last 64 KB of an instance's console.
    pub async fn console(&self, instance: &str) -> Result<String, Failure> {
        let call = self
            .0
            .get_console_output()
            .instance_id(instance)
            .latest(true);
        let found = Box::pin(call.send())
            .await
            .map_err(|error| failed("ec2:GetConsoleOutput", &error))?;
        decoded(found.output())
    }
}

/// A filter that any of these values passes.
pub fn filter(name: &str, values: &[&str]) -> Filter {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    Filter::builder()
        .name(name)
        .set_values(Some(values))
        .build()
}

fn decoded(base64: Option<&str>) -> Result<String, Failure> {
    let encoded: String = base64.unwrap_or_default().split_whitespace().collect();
    let bytes = BASE64_STANDARD
        .decode(encoded)
        .map_err(|error| Failure::local(format!("EC2's answer isn't in Base64: {error}")))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
