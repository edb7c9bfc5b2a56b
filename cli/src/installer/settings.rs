//! A grid's settings: the syntax of the options, and the Terraform variables that follow from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::Ipv4Addr,
};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    COORDINATORS,
    addons::Addon,
    pools::{DEFAULT_LIMIT, Pool},
};
use crate::{connection::config::DEV_CONTEXT, grammar::Malformed};

/// The most networks of `--allow`; a security group holds 60 rules.
pub const MAX_NETWORKS: usize = 50;
/// The most addresses of `--email`.
pub const MAX_EMAILS: usize = 10;
/// The longest address of `--email`.
const MAX_EMAIL_BYTES: usize = 254;
/// A zone of us-east-1 that lacks the coordinators' instance types.
const EXCLUDED_ZONE_ID: &str = "use1-az3";

/// The settings of a grid. A field that an older record lacks defaults to the behaviour of that release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The AWS region.
    pub region: String,
    /// The networks that reach the public load balancer; empty if there is none.
    pub allow: Vec<String>,
    /// The pools by name.
    pub pools: BTreeMap<String, Pool>,
    /// The architecture of all machines but those of pools that have their own release.
    pub architecture: Architecture,
    /// What the machines run.
    pub software: Software,
    /// The number of coordinators, and the network around them.
    #[serde(default)]
    pub size: Size,
    /// The coordinators' instance type, unless it is the module's default.
    pub coordinator_type: Option<String>,
    /// The availability zones of the first plan. Their order decides where each coordinator's volume is.
    pub zones: Option<Vec<String>>,
    /// The limit on the total vCPUs of the default pools, if the grid has any.
    pub max_cpus: Option<u32>,
    /// Whether pools get their prices from AWS.
    #[serde(default)]
    pub auto_prices: bool,
    /// Whether each owner has a prefix in the bucket, and credentials for it.
    #[serde(default)]
    pub owner_folders: bool,
    /// The subscribers of alarms.
    #[serde(default)]
    pub emails: Vec<String>,
    /// The optional services that are on.
    #[serde(default)]
    pub with: BTreeSet<Addon>,
    /// Whether the grid has ever had an accelerator, which leaves a security group in the VPC.
    #[serde(default)]
    pub had_accelerator: bool,
}

/// The source of the machines' programs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Software {
    /// Stock Amazon Linux, which installs the release archive with this SHA-256.
    Release(String),
    /// A machine image that Packer has built.
    Image(String),
}

/// A processor architecture, named as in Terraform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    /// Intel and AMD (x86-64)
    #[value(aliases = ["x86_64", "x86-64"])]
    Amd64,
    /// Graviton
    #[value(alias = "aarch64")]
    Arm64,
}

impl Architecture {
    /// The architecture of an EC2 instance type. Graviton has a `g` after the generation, as in `m7g` and `c6gn`.
    pub fn of_type(instance_type: &str) -> Self {
        let family = instance_type.split('.').next().unwrap_or_default();
        let options = family
            .trim_start_matches(char::is_alphabetic)
            .trim_start_matches(char::is_numeric);
        // `a1` is the first Graviton, and `-gb200` is NVIDIA's Grace.
        if options.starts_with('g') || family == "a1" || family.contains("-gb") {
            Self::Arm64
        } else {
            Self::Amd64
        }
    }

    /// The other of the two.
    pub fn other(self) -> Self {
        match self {
            Self::Amd64 => Self::Arm64,
            Self::Arm64 => Self::Amd64,
        }
    }
}

/// The size of a grid, named as in Terraform.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Size {
    /// One coordinator and no failover, for about $50 a month
    Small,
    /// Three coordinators in three zones, for about $240 a month
    #[default]
    Standard,
}

impl Size {
    /// The names of the coordinators.
    pub fn coordinators(self) -> &'static [&'static str] {
        match self {
            Self::Small => &COORDINATORS[..1],
            Self::Standard => &COORDINATORS,
        }
    }
}

impl Settings {
    /// The settings of a new grid, which has no pools yet.
    pub fn new(region: String, architecture: Architecture, software: Software) -> Self {
        Self {
            region,
            allow: Vec::new(),
            pools: BTreeMap::new(),
            architecture,
            software,
            size: Size::Standard,
            coordinator_type: None,
            zones: None,
            max_cpus: None,
            auto_prices: true,
            owner_folders: true,
            emails: Vec::new(),
            with: BTreeSet::new(),
            had_accelerator: false,
        }
    }

    /// The release archive of the pools whose architecture isn't the grid's, if there are any.
    pub fn pool_release(&self) -> Option<String> {
        self.pools.values().find_map(|pool| pool.release.clone())
    }

    /// The paths of the release archives in use, relative to the root module's directory.
    pub fn release_files(&self) -> Vec<String> {
        match &self.software {
            Software::Release(sha256) => [release_file(sha256)]
                .into_iter()
                .chain(self.pool_release())
                .collect(),
            Software::Image(_) => Vec::new(),
        }
    }

    /// The variables of the root module. Paths are relative to its directory.
    pub fn variables(&self, name: &str) -> Value {
        let (release, image) = match &self.software {
            Software::Release(sha256) => (Some(release_file(sha256)), None),
            Software::Image(id) => (None, Some(id)),
        };
        json!({
            "name": name,
            "region": self.region,
            "authority_file": "ca.pem",
            "architecture": self.architecture,
            "release": release,
            "image": image,
            "allow": self.allow,
            "pools": self.pools,
            "declare_pools": true,
            "network": { "exclude_zone_ids": [EXCLUDED_ZONE_ID] },
            "size": self.size,
            "coordinator_type": self.coordinator_type,
            "zones": self.zones,
            "shared_limits": BTreeMap::from_iter(self.max_cpus.map(|cpus| (DEFAULT_LIMIT, cpus))),
            "auto_prices": self.auto_prices,
            "owner_folders": self.owner_folders.then(|| json!({})),
            "emails": self.emails,
            "with": self.with,
            "wait_for_coordinators": false,
        })
    }
}

/// The path of a release archive in the root module's directory.
pub fn release_file(sha256: &str) -> String {
    format!("releases/{sha256}.tar.gz")
}

/// Parses the name of a grid.
pub fn name(text: &str) -> Result<String, Malformed> {
    if !is_name(text, 16) || text.len() < 2 || text.ends_with('-') {
        return Err(Malformed::new(
            "use 2 to 16 lower-case letters, digits and `-`, beginning with a letter",
        ));
    }
    if text.starts_with("aws") || text.starts_with("ssm") {
        return Err(Malformed::new(
            "AWS reserves names that begin with `aws` or `ssm`",
        ));
    }
    if text == DEV_CONTEXT {
        return Err(Malformed::new(
            "the context `dev` belongs to `millgrid dev`; choose another name",
        ));
    }
    Ok(text.to_owned())
}

/// Parses a region.
pub fn region(text: &str) -> Result<String, Malformed> {
    let is_region = is_name(text, 32)
        && text.split('-').count() >= 3
        && text.ends_with(|last: char| last.is_ascii_digit());
    is_region
        .then(|| text.to_owned())
        .ok_or_else(|| Malformed::new("expected an AWS region, such as `eu-central-1`"))
}

/// Parses the ID of a machine image.
pub fn image(text: &str) -> Result<String, Malformed> {
    let is_id = |id: &str| {
        (8..=17).contains(&id.len())
            && id
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let id = text
        .strip_prefix("ami-")
        .is_some_and(is_id)
        .then(|| text.to_owned());
    id.ok_or_else(|| Malformed::new("expected the ID of an image, such as `ami-0123456789abcdef0`"))
}

/// A value of `--allow`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allow {
    /// No public load balancer.
    None,
    /// A network that may connect to it.
    Network(Ipv4Net),
}

/// Parses a network, a single address or `none`.
pub fn allow(text: &str) -> Result<Allow, Malformed> {
    if text == "none" {
        return Ok(Allow::None);
    }
    let network = text
        .parse::<Ipv4Net>()
        .ok()
        .or_else(|| text.parse::<Ipv4Addr>().ok().map(Ipv4Net::from));
    let network = network.ok_or_else(|| {
        Malformed::new("expected an IPv4 address, a network such as `203.0.113.0/24`, or `none`")
    })?;
    if network != network.trunc() {
        let whole = network.trunc();
        let address = network.addr();
        return Err(Malformed::new(format!(
            "write `{whole}` for the network, or `{address}` for that address alone"
        )));
    }
    Ok(Allow::Network(network))
}

/// Parses an instance type.
pub fn instance_type(text: &str) -> Result<String, Malformed> {
    let is_size = |size: &str| is_name(&format!("x{size}"), 32) && !size.is_empty();
    if text
        .split_once('.')
        .is_some_and(|(family, size)| is_name(family, 32) && is_size(size))
    {
        return Ok(text.to_owned());
    }
    Err(Malformed::new(format!(
        "`{text}` is not an instance type, such as `m7i.xlarge`"
    )))
}

/// Parses an email address or `none`.
pub fn email(text: &str) -> Result<String, Malformed> {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"@,;<>".contains(&byte))
    };
    let is_address = text
        .split_once('@')
        .is_some_and(|(user, host)| is_part(user) && is_part(host) && host.contains('.'));
    if text == "none" || (is_address && text.len() <= MAX_EMAIL_BYTES) {
        return Ok(text.to_owned());
    }
    Err(Malformed::new(
        "expected one email address, such as `ops@example.com`, or `none`",
    ))
}

/// Whether the text has only lower-case letters, digits and `-`, and begins with a letter.
pub fn is_name(text: &str, max_bytes: usize) -> bool {
    text.len() <= max_bytes
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Small => "small",
            Self::Standard => "standard",
        })
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Amd64 => "x86-64",
            Self::Arm64 => "arm64",
        })
    }
}

impl fmt::Display for Software {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Release(sha256) => write!(f, "Amazon Linux 2023 with the release {sha256:.12}"),
            Self::Image(id) => write!(f, "the image {id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_of_an_older_grid_turn_nothing_new_on() {
        let pools = json!({ "cpu": { "instance_types": ["m7i.xlarge"], "min_size": 0, "max_size": 10, "spot": true } });
        let stored = json!({
            "region": "eu-west-1", "allow": [], "pools": pools, "architecture": "amd64", "software": { "release": "0" },
        });
        let variables = Settings::deserialize(stored).unwrap().variables("lab");
        let kept = [
            "size",
            "pools",
            "auto_prices",
            "owner_folders",
            "coordinator_type",
        ]
        .map(|name| &variables[name]);
        assert_eq!(json!(kept), json!(["standard", pools, false, null, null]));
    }

    #[test]
    fn the_name_of_an_instance_type_tells_its_architecture() {
        for name in [
            "m7g.large",
            "c6gn.metal",
            "g5g.xlarge",
            "is4gen.large",
            "a1.large",
            "p6e-gb200.36xlarge",
        ] {
            assert_eq!(Architecture::of_type(name), Architecture::Arm64, "{name}");
        }
        for name in [
            "m7i-flex.large",
            "g5.xlarge",
            "g4dn.xlarge",
            "gr6.4xlarge",
            "p6-b200.48xlarge",
            "u-6tb1.metal",
        ] {
            assert_eq!(Architecture::of_type(name), Architecture::Amd64, "{name}");
        }
    }

    #[test]
    fn a_network_is_never_widened_silently() {
        assert_eq!(allow("203.0.113.7"), allow("203.0.113.7/32"));
        assert_eq!(allow("none"), Ok(Allow::None));
        assert!(
            allow("203.0.113.7/0")
                .unwrap_err()
                .to_string()
                .contains("`0.0.0.0/0` for the network")
        );
        assert!(allow("2001:db8::/32").is_err());
    }
}
