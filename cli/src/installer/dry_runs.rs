//! Asks EC2 what the account's organization allows, with requests that create nothing.
//!
//! Only a denial by a service control policy counts, because that binds the grid's roles too. The caller's own permissions
//! say nothing about them, and any other answer may come from the made-up request.

use millgrid_aws::{
    denial,
    ec2::{self, Ec2Error},
};

use super::{account::Account, console::Console, obstacles::Obstacles, restrictions::BLOCKED};
use crate::failure::Failure;

/// An instance with the settings that policies commonly require, and that a grid's machines have.
const INSTANCE: [(&str, &str); 8] = [
    ("DryRun", "true"),
    (
        "ImageId",
        "resolve:ssm:/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-6.1-x86_64",
    ),
    ("InstanceType", "t3.micro"),
    ("MinCount", "1"),
    ("MaxCount", "1"),
    ("MetadataOptions.HttpTokens", "required"),
    ("BlockDeviceMapping.1.DeviceName", "/dev/xvda"),
    ("BlockDeviceMapping.1.Ebs.Encrypted", "true"),
];
const SPOT: (&str, &str) = ("InstanceMarketOptions.MarketType", "spot");
/// A fleet of one instance. A dry run doesn't need its launch template to exist.
const FLEET: [(&str, &str); 6] = [
    ("DryRun", "true"),
    ("Type", "instant"),
    (
        "LaunchTemplateConfigs.1.LaunchTemplateSpecification.LaunchTemplateId",
        "lt-0123456789abcdef0",
    ),
    (
        "LaunchTemplateConfigs.1.LaunchTemplateSpecification.Version",
        "1",
    ),
    ("TargetCapacitySpecification.TotalTargetCapacity", "1"),
    (
        "TargetCapacitySpecification.DefaultTargetCapacityType",
        "on-demand",
    ),
];

/// Fails if a policy denies the whole region, as it does when even the zones can't be listed.
pub async fn check_region(account: &Account) -> Result<(), Failure> {
    let error = ec2::error_of(&account.config, "DescribeAvailabilityZones", &[]).await;
    if !is_denied(error.as_ref()) {
        return Ok(());
    }

    let region = &account.region;
    let message = format!(
        "a service control policy of the account's organization denies the region {region}"
    );
    Err(Failure::denied(message).hint(
        "pass a `--region` that your organization allows; a project of AWS's new sign-up has one of us-east-2, eu-north-1 \
         and ap-southeast-2, which AWS Settings shows",
    ))
}

/// Dry-runs Fleet and Spot. Fails if the account can't launch anything.
pub async fn find_obstacles(account: &Account, console: Console) -> Result<Obstacles, Failure> {
    let spot_instance = [&INSTANCE[..], &[SPOT][..]].concat();
    let (fleet, on_demand, spot) = tokio::join!(
        ec2::error_of(&account.config, "CreateFleet", &FLEET),
        ec2::error_of(&account.config, "RunInstances", &INSTANCE),
        ec2::error_of(&account.config, "RunInstances", &spot_instance),
    );

    let mut errors = [&on_demand, &spot, &fleet].into_iter().flatten();
    if let Some(blocked) = errors.find(|error| BLOCKED.is_in(&error.message)) {
        let message = format!("AWS launches no instance: {}", blocked.message);
        return Err(
            Failure::denied(message).hint(format!("{}; nothing was changed", BLOCKED.advice))
        );
    }

    // The policy may object to something else in the request, such as its type or a missing tag.
    let denies_any_instance = is_denied(on_demand.as_ref());
    if denies_any_instance {
        console.warn(
            "a service control policy denies the dry run of a t3.micro without tags; unless it allows the grid's machines, \
             the grid will bill and run nothing",
        );
    }

    let denies_spot = is_denied(spot.as_ref()) && !denies_any_instance;
    Ok(Obstacles {
        fleet: fleet.as_ref().and_then(fleet_obstacle),
        spot: denies_spot.then(|| "a service control policy denies Spot instances".to_owned()),
    })
}

fn fleet_obstacle(error: &Ec2Error) -> Option<String> {
    if error.code == "MaxFleetCountExceeded" {
        return Some(format!("{}: {}", error.code, error.message));
    }

    let is_about_fleet = error.message.contains("ec2:CreateFleet");
    (is_denied(Some(error)) && is_about_fleet)
        .then(|| "a service control policy denies ec2:CreateFleet".to_owned())
}

fn is_denied(error: Option<&Ec2Error>) -> bool {
    error.is_some_and(|error| denial::is_by_organization(&error.message))
}
