//! A grid's settings: the syntax of the options, and the Terraform variables that follow from them.

use std::{collections::BTreeMap, fmt, net::Ipv4Addr, ops::Not};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{connection::config::DEV_CONTEXT, grammar::Malformed};

/// The most machines of a pool, as the coordinators limit them.
const MAX_MACHINES: u32 = 10_000;
/// The most instance types that an Auto Scaling group takes.
const MAX_INSTANCE_TYPES: usize = 40;
/// The most networks of `--allow`; a security group holds 60 rules.
pub const MAX_NETWORKS: usize = 50;
/// A zone of us-east-1 that lacks the coordinators' instance types.
const EXCLUDED_ZONE_ID: &str = "use1-az3";

/// The settings of a grid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The AWS region.
    pub region: String,
    /// The networks that reach the public load balancer; empty if there is none.
    pub allow: Vec<String>,
    /// The pools by name.
    pub pools: BTreeMap<String, Pool>,
    /// The architecture of all machines.
    pub architecture: Architecture,
    /// What the machines run.
    pub software: Software,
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    /// x86-64.
    Amd64,
    /// Graviton.
    Arm64,
}

/// A pool, with the field names of Terraform's variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The instance types, which should have the same size.
    pub instance_types: Vec<String>,
    /// The machines that run even when the grid is idle.
    pub min_size: u32,
    /// The most machines.
    pub max_size: u32,
    /// Whether the machines are Spot instances.
    pub spot: bool,
    /// Whether the pool runs multi-node jobs.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub gangs: bool,
    /// Whether the machines are in a cluster placement group.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub placement_group: bool,
    /// Whether the machines have an Elastic Fabric Adapter.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub efa: bool,
    /// The only zone of the machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl Settings {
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
        })
    }
}

/// The path of a release archive in the root module's directory.
pub fn release_file(sha256: &str) -> String {
    format!("releases/{sha256}.tar.gz")
}

/// The pools of a grid for which none is given.
pub fn default_pools(architecture: Architecture) -> BTreeMap<String, Pool> {
    let families: &[&str] = match architecture {
        Architecture::Amd64 => &["m7i", "m7a", "m6i", "m6a"],
        Architecture::Arm64 => &["m7g", "m6g"],
    };
    let instance_types = families.iter().map(|family| format!("{family}.xlarge")).collect();
    BTreeMap::from([("cpu".to_owned(), Pool { instance_types, max_size: 10, spot: true, ..Pool::default() })])
}

/// Parses the name of a grid.
pub fn name(text: &str) -> Result<String, Malformed> {
    if !is_name(text, 16) || text.len() < 2 || text.ends_with('-') {
        return Err(Malformed::new("use 2 to 16 lower-case letters, digits and `-`, beginning with a letter"));
    }
    if text.starts_with("aws") || text.starts_with("ssm") {
        return Err(Malformed::new("AWS reserves names that begin with `aws` or `ssm`"));
    }
    if text == DEV_CONTEXT {
        return Err(Malformed::new("the context `dev` belongs to `millgrid dev`; choose another name"));
    }
    Ok(text.to_owned())
}

/// Parses a region.
pub fn region(text: &str) -> Result<String, Malformed> {
    let is_region =
        is_name(text, 32) && text.split('-').count() >= 3 && text.ends_with(|last: char| last.is_ascii_digit());
    is_region.then(|| text.to_owned()).ok_or_else(|| Malformed::new("expected an AWS region, such as `eu-central-1`"))
}

/// Parses the ID of a machine image.
pub fn image(text: &str) -> Result<String, Malformed> {
    let is_id =
        |id: &str| (8..=17).contains(&id.len()) && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let id = text.strip_prefix("ami-").is_some_and(is_id).then(|| text.to_owned());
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
    let network = text.parse::<Ipv4Net>().ok().or_else(|| text.parse::<Ipv4Addr>().ok().map(Ipv4Net::from));
    let network = network
        .ok_or_else(|| Malformed::new("expected an IPv4 address, a network such as `203.0.113.0/24`, or `none`"))?;
    if network != network.trunc() {
        let (whole, address) = (network.trunc(), network.addr());
        return Err(Malformed::new(format!("write `{whole}` for the network, or `{address}` for that address alone")));
    }
    Ok(Allow::Network(network))
}

/// Parses `NAME=TYPE[,TYPE...]:MIN..MAX[:OPTION]...`.
pub fn pool(text: &str) -> Result<(String, Pool), Malformed> {
    let syntax = || Malformed::new("expected NAME=TYPE:MIN..MAX[:OPTION]..., such as `cpu=m7i.xlarge:0..10:spot`");
    let (name, rest) = text.split_once('=').ok_or_else(syntax)?;
    let mut parts = rest.split(':');
    let (types, sizes) = parts.next().zip(parts.next()).ok_or_else(syntax)?;
    let options = pool_options(parts)?;
    if !is_name(name, 31) || matches!(name.as_bytes(), [b'c', b'0'..=b'9']) {
        return Err(Malformed::new(
            "name a pool with up to 31 lower-case letters, digits and `-`; `c0` to `c9` are reserved for coordinators",
        ));
    }
    let (min, max) = sizes.split_once("..").ok_or_else(syntax)?;
    let (min_size, max_size): (u32, u32) = (min.parse().map_err(|_| syntax())?, max.parse().map_err(|_| syntax())?);
    if min_size > max_size || !(1..=MAX_MACHINES).contains(&max_size) {
        return Err(Malformed::new(format!("MAX must be between 1 and {MAX_MACHINES}, and at least MIN")));
    }
    let mut instance_types: Vec<String> = Vec::new();
    for name in types.split(',') {
        let is_size = |size: &str| is_name(&format!("x{size}"), 32) && !size.is_empty();
        if !name.split_once('.').is_some_and(|(family, size)| is_name(family, 32) && is_size(size)) {
            return Err(Malformed::new(format!("`{name}` is not an instance type, such as `m7i.xlarge`")));
        }
        if !instance_types.iter().any(|known| known == name) {
            instance_types.push(name.to_owned());
        }
    }
    if instance_types.len() > MAX_INSTANCE_TYPES {
        return Err(Malformed::new(format!("a pool can have at most {MAX_INSTANCE_TYPES} instance types")));
    }
    Ok((name.to_owned(), Pool { instance_types, min_size, max_size, ..options }))
}

fn pool_options<'a>(options: impl Iterator<Item = &'a str>) -> Result<Pool, Malformed> {
    let mut pool = Pool::default();
    for option in options {
        match (option, option.strip_prefix("zone=")) {
            ("spot", _) => pool.spot = true,
            ("gangs", _) => pool.gangs = true,
            ("placement_group" | "placement-group", _) => pool.placement_group = true,
            ("efa", _) => pool.efa = true,
            (_, Some(zone)) if is_name(zone, 64) => pool.zone = Some(zone.to_owned()),
            _ => {
                return Err(Malformed::new(format!(
                    "invalid option `{option}`; expected spot, gangs, placement_group, efa or zone=ZONE"
                )));
            }
        }
    }
    Ok(pool)
}

fn is_name(text: &str, max_bytes: usize) -> bool {
    text.len() <= max_bytes
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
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
    fn a_pool_has_types_sizes_and_a_market() {
        let instance_types = vec!["g5.2xlarge".to_owned(), "g6.2xlarge".to_owned()];
        let expected = Pool { instance_types, min_size: 1, max_size: 4, spot: true, ..Pool::default() };
        assert_eq!(pool("gpu=g5.2xlarge,g6.2xlarge,g5.2xlarge:1..4:spot"), Ok(("gpu".to_owned(), expected)));
        for wrong in [
            "cpu",
            "cpu=m7i.large",
            "cpu=m7i:0..1",
            "cpu=m7i.:0..1",
            "cpu=m7i.large:2..1",
            "cpu=m7i.large:0..0",
            "cpu=m7i.large:0..10001",
            "cpu=m7i.large:0..1:cheap",
            "cpu=m7i.large:0..1:zone=",
            "c1=m7i.large:0..1",
            "CPU=m7i.large:0..1",
        ] {
            assert!(pool(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_options_of_a_pool_become_terraform_variables() {
        let variables = |text| json!(pool(text).unwrap().1);
        let mut expected = json!({ "instance_types": ["p5.48xlarge"], "min_size": 0, "max_size": 4, "spot": false });
        assert_eq!(variables("mpi=p5.48xlarge:0..4"), expected);
        ["gangs", "placement_group", "efa"].into_iter().for_each(|option| expected[option] = true.into());
        expected["zone"] = "us-east-1b".into();
        assert_eq!(variables("mpi=p5.48xlarge:0..4:efa:gangs:placement_group:zone=us-east-1b"), expected);
    }

    #[test]
    fn a_network_is_never_widened_silently() {
        assert_eq!(allow("203.0.113.7"), allow("203.0.113.7/32"));
        assert_eq!(allow("none"), Ok(Allow::None));
        assert!(allow("203.0.113.7/0").unwrap_err().to_string().contains("`0.0.0.0/0` for the network"));
        assert!(allow("2001:db8::/32").is_err());
    }
}
