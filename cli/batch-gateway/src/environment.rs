//! The environment of the command of `millgrid batch exec`.
//!
//! The AWS SDKs send nothing without a region and credentials, though the gateway needs neither. The command's other AWS
//! clients share these settings, so the user's own are never replaced.

use std::{collections::BTreeMap, env};

use aws_sdk_sts::config::ProvideCredentials;

use super::{Address, http::CREDENTIALS_PATH};

const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const CREDENTIALS_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";

/// The variables to set, so that a command's AWS SDK reaches the gateway at `address`.
pub async fn command_variables(address: &Address) -> BTreeMap<&'static str, String> {
    let mut variables = address.variables();
    variables.extend(proxy_exceptions());
    let has_profile_region = has_profile_region().await;
    // Naming any region keeps the SDK from looking for one on the network.
    let region = first_set(&REGIONS)
        .or_else(|| has_profile_region.then(|| super::http::DEFAULT_REGION.to_owned()));
    let config = millgrid_aws::load(millgrid_aws::Access {
        region,
        ..Default::default()
    })
    .await;
    if let Some(region) = config.region().filter(|_| !has_profile_region) {
        variables.extend(REGIONS.map(|name| {
            (
                name,
                first_set(&[name]).unwrap_or_else(|| region.to_string()),
            )
        }));
    }
    // Unlike keys in variables, this source ranks below every profile, even one that the command selects later.
    if first_set(&[
        "AWS_PROFILE",
        CREDENTIALS_URI,
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    ])
    .is_none()
        && !may_have_instance_role()
        && let Some(provider) = config.credentials_provider()
        && provider.provide_credentials().await.is_err()
    {
        variables.insert(
            CREDENTIALS_URI,
            format!("{}/{CREDENTIALS_PATH}", address.url()),
        );
    }
    variables
}

/// Placeholders would hide an instance's role for the whole run, so one failed lookup isn't reason enough for them.
fn may_have_instance_role() -> bool {
    millgrid_aws::is_ec2()
        && !env::var("AWS_EC2_METADATA_DISABLED")
            .is_ok_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Whether any profile has a region, which a variable would override.
async fn has_profile_region() -> bool {
    let all = aws_config::profile::load(
        &Default::default(),
        &Default::default(),
        &Default::default(),
        None,
    )
    .await;
    all.is_ok_and(|all| {
        all.profiles()
            .filter_map(|name| all.get_profile(name))
            .any(|one| one.get("region").is_some())
    })
}

/// Keeps requests from an HTTP proxy, which couldn't reach the gateway and would learn its secret.
fn proxy_exceptions() -> Vec<(&'static str, String)> {
    if first_set(&[
        "http_proxy",
        "HTTP_PROXY",
        "https_proxy",
        "HTTPS_PROXY",
        "all_proxy",
        "ALL_PROXY",
    ])
    .is_none()
    {
        return Vec::new();
    }
    let extended = |names: [&'static str; 2]| match first_set(&names) {
        Some(hosts) if hosts == "*" => (names[0], hosts),
        Some(hosts) => (names[0], format!("{hosts},127.0.0.1")),
        None => (names[0], "127.0.0.1".to_owned()),
    };
    vec![
        extended(["no_proxy", "NO_PROXY"]),
        extended(["NO_PROXY", "no_proxy"]),
    ]
}

fn first_set(names: &[&str]) -> Option<String> {
    names
        .iter()
        .find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}
