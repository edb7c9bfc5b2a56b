//! A grid's pools: the syntax of `--pool`, and the default pools.

use std::{collections::BTreeMap, ops::Not};

use cli_base::{
    default_pools::{DEFAULT_POOLS, DefaultPool},
    grammar::Malformed,
};
use serde::{Deserialize, Serialize};

use super::{
    architecture::Architecture,
    fargate,
    syntax::{instance_type, is_name},
};

/// The name of the limit that the default pools share.
pub const DEFAULT_LIMIT: &str = "default";
/// The highest value of `--max-cpus`.
pub const MAX_SHARED_CPUS: u32 = 20_000;
/// The most machines of a pool, as the coordinators limit them.
const MAX_MACHINES: u32 = 10_000;
/// The most instance types that an Auto Scaling group takes.
const MAX_INSTANCE_TYPES: usize = 40;
/// The most bytes of a pool's package names, which are part of its user data.
const MAX_PACKAGES_BYTES: usize = 1_024;
/// The most bytes of a container image's name, as ECS limits it.
const MAX_IMAGE_BYTES: usize = 255;
const GRAVITON_GENERATIONS: [&str; 3] = ["7g", "6g", "8g"];
/// Further x86-64 families with the shapes of the default pools, and no instance store. AWS advises ten types for Spot.
const MORE_FAMILIES: [&str; 17] = [
    "m5a", "m5n", "m6in", "m7a", "m8a", "m8i", "c5a", "c6in", "c7a", "c8a", "c8i", "r5a", "r5n",
    "r6in", "r7a", "r8a", "r8i",
];

/// A pool, with the field names of Terraform's variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The instance types, which should have the same size, or one size of Fargate.
    pub instance_types: Vec<String>,
    /// The machines that run even when the grid is idle.
    pub min_size: u32,
    /// The most machines.
    pub max_size: u32,
    /// Whether the machines are Spot instances.
    pub spot: bool,
    /// Whether the pool runs multi-node jobs. Saved settings and older modules know `multi_node` by this name.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub gangs: bool,
    /// Whether a pool for multi-node jobs uses all zones instead of one.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub all_zones: bool,
    /// Whether the machines are in a cluster placement group.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub placement_group: bool,
    /// Whether the machines have an Elastic Fabric Adapter.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub efa: bool,
    /// The only zone of the machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The Amazon Linux packages that the machines install at boot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<String>,
    /// The image of a Fargate pool's containers, unless it is Amazon Linux.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_image: Option<String>,
    /// The name of the limit that the pool shares with others. Only default pools have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_limit: Option<String>,
    /// Whether the plan leaves the pool out, instead of failing, if the region offers none of its types.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub if_offered: bool,
    /// The path of the pool's own release archive, if its architecture isn't the grid's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

/// A value of `--pool`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PoolChoice {
    /// The default pools, with the options of this pool.
    Defaults(Pool),
    /// One pool and its name.
    Named(String, Pool),
}

impl PoolChoice {
    /// The name under which it is listed.
    pub fn name(&self) -> &str {
        match self {
            Self::Defaults(_) => "default",
            Self::Named(name, _) => name,
        }
    }
}

impl Pool {
    /// The options of the default pools, unless the user changes them.
    pub fn default_options() -> Self {
        Self {
            spot: true,
            shared_limit: Some(DEFAULT_LIMIT.to_owned()),
            if_offered: true,
            ..Self::default()
        }
    }

    /// The architecture of its instances; `None` on Fargate, whose containers have the grid's.
    pub fn architecture(&self) -> Option<Architecture> {
        let first = self.instance_types.first()?;
        (!first.starts_with(fargate::PREFIX)).then(|| Architecture::of_type(first))
    }

    /// Adds further types of the same shape to a default x86-64 pool without GPUs.
    pub fn diversify(&mut self) {
        let first = self.instance_types[0].clone();
        let (own_family, size) = first.split_once('.').expect("an instance type has a size");

        for family in MORE_FAMILIES {
            let name = format!("{family}.{size}");
            if family[..1] == own_family[..1] && !self.instance_types.contains(&name) {
                self.instance_types.push(name);
            }
        }
    }

    /// A default pool with these options. [`limit_defaults`] sets its maximum.
    pub fn with_shape(&self, shape: &DefaultPool, architecture: Architecture) -> Self {
        let instance_types = match architecture {
            Architecture::Amd64 => shape
                .instance_types
                .iter()
                .map(|name| (*name).to_owned())
                .collect(),
            Architecture::Arm64 => {
                let (family, size) = shape.instance_types[0]
                    .split_once('.')
                    .expect("an instance type has a size");
                GRAVITON_GENERATIONS
                    .iter()
                    .map(|generation| format!("{family:.1}{generation}.{size}"))
                    .collect()
            }
        };
        Self {
            instance_types,
            ..self.clone()
        }
    }
}

/// The default pools that have no GPU.
pub fn cpu_defaults(options: &Pool, architecture: Architecture) -> BTreeMap<String, Pool> {
    let shapes = DEFAULT_POOLS.iter().filter(|shape| shape.gpus == 0);
    shapes
        .map(|shape| {
            (
                shape.name.to_owned(),
                options.with_shape(shape, architecture),
            )
        })
        .collect()
}

/// Keeps each default pool within the shared limit on its own too, since older coordinators ignore that limit.
pub fn limit_defaults(pools: &mut BTreeMap<String, Pool>, max_cpus: u32) {
    for shape in &DEFAULT_POOLS {
        if let Some(pool) = pools
            .get_mut(shape.name)
            .filter(|pool| pool.shared_limit.is_some())
        {
            pool.max_size = (max_cpus / shape.cpus).clamp(1, MAX_MACHINES);
        }
    }
}

/// Parses `NAME=TYPE[,TYPE...]:MIN..MAX[:OPTION]...` or `default[:OPTION]...`.
pub fn parse(text: &str) -> Result<PoolChoice, Malformed> {
    let mut parts = text.split(':');
    if parts.next() != Some("default") {
        return named(text).map(|(name, pool)| PoolChoice::Named(name, pool));
    }
    let options = with_options(Pool::default_options(), parts)?;
    if options.efa {
        return Err(Malformed::new(
            "most default pools have no EFA; add a pool such as `mpi=c6in.32xlarge:0..4:efa`",
        ));
    }
    Ok(PoolChoice::Defaults(options))
}

fn named(text: &str) -> Result<(String, Pool), Malformed> {
    let syntax = || {
        Malformed::new(
            "expected NAME=TYPE:MIN..MAX[:OPTION]..., such as `cpu=m7i.xlarge:0..10:spot`, or `default`",
        )
    };
    let (name, rest) = text.split_once('=').ok_or_else(syntax)?;
    // An image's name may contain colons, so it is the last option.
    let (rest, image) = rest
        .split_once(":image=")
        .map_or((rest, None), |(rest, image)| (rest, Some(image)));
    let mut parts = rest.split(':');
    let (types, sizes) = parts.next().zip(parts.next()).ok_or_else(syntax)?;
    let options = with_options(Pool::default(), parts)?;
    if !is_name(name, 31) || matches!(name.as_bytes(), [b'c', b'0'..=b'9']) {
        return Err(Malformed::new(
            "name a pool with up to 31 lower-case letters, digits and `-`; `c0` to `c9` are reserved for coordinators",
        ));
    }
    let (min, max) = sizes.split_once("..").ok_or_else(syntax)?;
    let min_size: u32 = min.parse().map_err(|_| syntax())?;
    let max_size: u32 = max.parse().map_err(|_| syntax())?;
    if min_size > max_size || !(1..=MAX_MACHINES).contains(&max_size) {
        return Err(Malformed::new(format!(
            "MAX must be between 1 and {MAX_MACHINES}, and at least MIN"
        )));
    }
    let pool = Pool {
        min_size,
        max_size,
        ..options
    };
    let pool = match image {
        _ if types
            .split(',')
            .any(|name| name.starts_with(fargate::PREFIX)) =>
        {
            on_fargate(pool, types, image)?
        }
        Some(_) => {
            return Err(Malformed::new(
                "`image` is for Fargate pools; on EC2, pass `--image` to each job",
            ));
        }
        None => Pool {
            instance_types: instance_types(types)?,
            ..pool
        },
    };
    Ok((name.to_owned(), pool))
}

fn on_fargate(pool: Pool, size: &str, image: Option<&str>) -> Result<Pool, Malformed> {
    if size.contains(',') {
        return Err(Malformed::new(
            "a Fargate pool has one size; add a pool for each other one",
        ));
    }
    if pool.efa || pool.placement_group {
        return Err(Malformed::new(
            "Fargate has no EFA and no placement groups; use `multi_node` for multi-node jobs",
        ));
    }
    if image.is_some() && !pool.packages.is_empty() {
        return Err(Malformed::new(
            "a pool with its own image installs no packages; build them into the image",
        ));
    }
    let container_image = image.map(container_image).transpose()?;
    Ok(Pool {
        instance_types: vec![fargate::size(size)?],
        container_image,
        ..pool
    })
}

fn container_image(text: &str) -> Result<String, Malformed> {
    if text
        .rsplit_once(':')
        .is_some_and(|(_, last)| with_options(Pool::default(), [last].into_iter()).is_ok())
    {
        return Err(Malformed::new(
            "put `image=IMAGE` after the pool's other options",
        ));
    }
    let is_valid = text.len() <= MAX_IMAGE_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._/:@-".contains(&byte));
    if !is_valid {
        return Err(Malformed::new(format!(
            "expected an image of up to {MAX_IMAGE_BYTES} bytes, such as `python:3.13`"
        )));
    }
    Ok(text.to_owned())
}

fn instance_types(types: &str) -> Result<Vec<String>, Malformed> {
    let mut instance_types: Vec<String> = Vec::new();
    for name in types.split(',') {
        if !instance_types.iter().any(|known| known == name) {
            instance_types.push(instance_type(name)?);
        }
    }
    if instance_types.len() > MAX_INSTANCE_TYPES {
        return Err(Malformed::new(format!(
            "a pool can have at most {MAX_INSTANCE_TYPES} instance types"
        )));
    }
    if instance_types
        .iter()
        .any(|name| Architecture::of_type(name) != Architecture::of_type(&instance_types[0]))
    {
        return Err(Malformed::new(
            "a pool can't mix x86-64 and arm64 instance types; add a pool for each",
        ));
    }
    Ok(instance_types)
}

fn with_options<'a>(
    mut pool: Pool,
    options: impl Iterator<Item = &'a str>,
) -> Result<Pool, Malformed> {
    for option in options {
        match (option, option.split_once('=')) {
            ("spot", _) => pool.spot = true,
            ("on_demand" | "on-demand", _) => pool.spot = false,
            ("multi_node" | "multi-node" | "gangs", _) => pool.gangs = true,
            ("placement_group" | "placement-group", _) => pool.placement_group = true,
            ("all_zones" | "all-zones", _) => pool.all_zones = true,
            ("efa", _) => pool.efa = true,
            (_, Some(("zone", zone))) if is_name(zone, 64) => pool.zone = Some(zone.to_owned()),
            (_, Some(("package" | "packages", names))) if names.split(',').all(is_package) => {
                pool.packages.extend(names.split(',').map(str::to_owned));
            }
            _ => {
                return Err(Malformed::new(format!(
                    "invalid option `{option}`; expected spot, on_demand, multi_node, all_zones, placement_group, efa, \
                     zone=ZONE or packages=NAME,..., and on Fargate image=IMAGE"
                )));
            }
        }
    }
    if pool.packages.join(" ").len() > MAX_PACKAGES_BYTES {
        return Err(Malformed::new(format!(
            "the packages' names exceed {MAX_PACKAGES_BYTES} bytes; use an image"
        )));
    }
    Ok(pool)
}

fn is_package(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pool_has_types_sizes_and_a_market() {
        let instance_types = vec!["g5.2xlarge".to_owned(), "g6.2xlarge".to_owned()];
        let expected = Pool {
            instance_types,
            min_size: 1,
            max_size: 4,
            spot: true,
            ..Pool::default()
        };
        assert_eq!(
            named("gpu=g5.2xlarge,g6.2xlarge,g5.2xlarge:1..4:spot"),
            Ok(("gpu".to_owned(), expected))
        );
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
            "cpu=m7i.large:0..1:package=-y",
            "cpu=m7i.large:0..1:package=a;b",
            "default:efa",
            "c1=m7i.large:0..1",
            "CPU=m7i.large:0..1",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_fargate_pool_has_one_valid_size_and_may_end_with_an_image() {
        let (_, pool) =
            named("burst=fargate-8cpu-20g:0..50:spot:image=registry:5000/python:3.13").unwrap();
        assert!(pool.spot);
        assert!(pool.instance_types == ["fargate-8cpu-20G"]);
        assert_eq!(json!(pool)["container_image"], "registry:5000/python:3.13");
        for (wrong, cause) in [
            ("fargate:0..1", "such as `fargate-4cpu-16G`"),
            ("fargate-0.5cpu-1G:0..1", "1, 2, 4, 8, 16 or 32"),
            ("fargate-4cpu-32G:0..1", "29, 30 GiB"),
            ("fargate-8cpu-18G:0..1", "16, 20, 24"),
            ("m7i.large,fargate-1cpu-2G:0..1", "one size"),
            ("fargate-1cpu-2G:0..1:efa", "no EFA"),
            ("fargate-1cpu-2G:0..1:image=", "expected an image"),
            (
                "fargate-1cpu-2G:0..1:image=python:spot",
                "after the pool's other options",
            ),
            ("fargate-1cpu-2G:0..1:packages=R:image=python", "build them"),
            ("m7i.large:0..1:image=python", "for Fargate pools"),
        ] {
            let error = named(&format!("burst={wrong}")).unwrap_err().to_string();
            assert!(error.contains(cause), "{wrong}: {error}");
        }
    }

    #[test]
    fn the_options_of_a_pool_become_terraform_variables() {
        let variables = |text| json!(named(text).unwrap().1);
        let mut expected = json!({ "instance_types": ["p5.48xlarge"], "min_size": 0, "max_size": 4, "spot": false });
        assert_eq!(variables("mpi=p5.48xlarge:0..4"), expected);
        ["gangs", "all_zones", "placement_group", "efa"]
            .into_iter()
            .for_each(|option| expected[option] = true.into());
        expected["packages"] = json!(["gcc-c++"]);
        expected["zone"] = "us-east-1b".into();
        assert_eq!(
            variables(
                "mpi=p5.48xlarge:0..4:efa:gangs:all_zones:placement_group:zone=us-east-1b:package=gcc-c++"
            ),
            expected
        );
    }

    #[test]
    fn multi_node_and_gangs_are_the_same_option() {
        for option in ["multi_node", "multi-node", "gangs"] {
            let text = format!("mpi=m7i.large:0..4:{option}");
            assert!(named(&text).unwrap().1.gangs, "{option}");
        }
    }

    #[test]
    fn the_default_pools_take_options_and_follow_the_architecture() {
        let Ok(PoolChoice::Defaults(options)) = parse("default:on_demand:packages=R,cmake") else {
            panic!()
        };
        let pools = cpu_defaults(&options, Architecture::Arm64);
        assert_eq!(
            pools["mem32"].instance_types,
            ["r7g.8xlarge", "r6g.8xlarge", "r8g.8xlarge"]
        );
        assert!(
            pools
                .values()
                .all(|pool| !pool.spot && pool.min_size == 0 && pool.packages == ["R", "cmake"])
        );
        assert!(matches!(
            parse("default=m7i.large:0..1"),
            Ok(PoolChoice::Named(..))
        ));
    }
}
