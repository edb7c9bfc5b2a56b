//! Multi-node parallel jobs.

use std::ops::RangeInclusive;

use proto::{limits, v1};

use super::{
    container::{ContainerOverrides, constraint},
    error::{ApiResult, ensure, invalid},
    json::shapes,
    model::{NodeProperties, NodeRange},
};

shapes! {
    pub struct NodeOverrides {
        num_nodes: Option<u32>,
        node_property_overrides: Vec<RangeOverride>,
    }

    struct RangeOverride {
        target_nodes: String,
        container_overrides: ContainerOverrides,
        instance_types: Vec<String>,
    }
}

/// Ranges in a definition or in overrides. One of the spec's overrides is needed for the main node's address.
const MAX_RANGES: usize = limits::NODE_OVERRIDES - 1;
/// Docker's size of `/dev/shm`, which a range without a `sharedMemorySize` can count on.
const DEFAULT_SHM_MIB: u64 = 64;

impl NodeProperties {
    /// The properties with overrides applied, in ranges that are ascending and don't overlap.
    pub fn resolve(&self, overrides: &NodeOverrides) -> ApiResult<Self> {
        let num_nodes = overrides.num_nodes.unwrap_or(self.num_nodes);
        ensure(
            (1..=limits::NODES).contains(&num_nodes),
            "numNodes",
            &format!("must be from 1 to {}", limits::NODES),
        )?;
        ensure(self.main_node == 0, "nodeProperties.mainNode", "must be 0")?;
        check_count(
            self.node_range_properties
                .len()
                .max(overrides.node_property_overrides.len()),
        )?;
        let mut ranges = Vec::<NodeRange>::new();
        let mut first = 0;
        for node in 0..num_nodes {
            let mut range = self.overridden(node, overrides)?;
            let is_same = |last: &mut NodeRange| {
                last.container == range.container && last.instance_types == range.instance_types
            };
            if ranges.pop_if(is_same).is_none() {
                first = node;
            }
            range.target_nodes = format!("{first}:{node}");
            ranges.push(range);
        }
        check_count(ranges.len())?;
        Ok(Self {
            num_nodes,
            main_node: 0,
            node_range_properties: ranges,
        })
    }

    /// The narrowest range that has this node.
    pub fn range_of(&self, node: u32) -> ApiResult<&NodeRange> {
        let mut narrowest: Option<(u32, &NodeRange)> = None;
        for range in &self.node_range_properties {
            let nodes = parse_range(&range.target_nodes)?;
            let width = nodes.end() - nodes.start();
            if nodes.contains(&node) && narrowest.is_none_or(|(least, _)| width <= least) {
                narrowest = Some((width, range));
            }
        }
        let uncovered = || {
            invalid(
                "targetNodes",
                &format!("leaves out node {node}; use an open range such as `0:`"),
            )
        };
        narrowest.map(|(_, range)| range).ok_or_else(uncovered)
    }

    fn overridden(&self, node: u32, overrides: &NodeOverrides) -> ApiResult<NodeRange> {
        let mut range = self.range_of(node)?.clone();
        for one in &overrides.node_property_overrides {
            if parse_range(&one.target_nodes)?.contains(&node) {
                range.container.apply(one.container_overrides.clone());
                if !one.instance_types.is_empty() {
                    range.instance_types.clone_from(&one.instance_types);
                }
            }
        }
        Ok(range)
    }

    /// The job's spec. The grid's nodes are alike, so each gets the largest resources and `/dev/shm` that any range asks for.
    pub fn to_spec(&self) -> ApiResult<v1::JobSpec> {
        let mut common = None;
        let mut resources = v1::Resources::default();
        let mut shm_sizes = Vec::new();
        let mut overrides = Vec::new();
        for range in self
            .resolve(&NodeOverrides::default())?
            .node_range_properties
        {
            let (first, last) = parse_range(&range.target_nodes)?.into_inner();
            let mut spec = range.container.to_spec()?;
            spec.constraints
                .extend(constraint("instance_type", &range.instance_types));
            resources = largest(resources, spec.resources.take().unwrap_or_default());
            shm_sizes.push(std::mem::take(&mut spec.shm_mib));
            let command = std::mem::take(&mut spec.command);
            let env = std::mem::take(&mut spec.env);
            overrides.push(v1::NodeOverride {
                first,
                last,
                command,
                env,
            });
            let is_alike = *common.get_or_insert_with(|| spec.clone()) == spec;
            ensure(
                is_alike,
                "nodeRangeProperties",
                "may differ in command, environment, resources and `sharedMemorySize`, but not in image or other settings",
            )?;
        }
        // An override without a command falls back to the job's, which must then be the image's.
        let has_commands = overrides.iter().all(|one| !one.command.is_empty());
        let command = if has_commands {
            std::mem::take(&mut overrides[0].command)
        } else {
            Vec::new()
        };
        if self.num_nodes > 1 {
            // Programs recognize the main node by the absence of this variable.
            let address = format!("{{{}}}", proto::gang::MAIN_ADDRESS);
            let env = [(
                "AWS_BATCH_JOB_MAIN_NODE_PRIVATE_IPV4_ADDRESS".to_owned(),
                address,
            )]
            .into();
            overrides.push(v1::NodeOverride {
                first: 1,
                last: self.num_nodes - 1,
                command: Vec::new(),
                env,
            });
        }
        Ok(v1::JobSpec {
            command,
            resources: Some(resources),
            shm_mib: largest_shm_mib(&shm_sizes),
            nodes: self.num_nodes,
            launch: v1::Launch::Main.into(),
            node_overrides: overrides,
            ..common.unwrap_or_default()
        })
    }
}

fn check_count(ranges: usize) -> ApiResult<()> {
    ensure(
        ranges <= MAX_RANGES,
        "targetNodes",
        &format!("must divide the nodes into at most {MAX_RANGES} ranges"),
    )
}

fn parse_range(text: &str) -> ApiResult<RangeInclusive<u32>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    let bound = |text: &str, default: u32| {
        if text.is_empty() {
            Some(default)
        } else {
            text.parse().ok()
        }
    };
    match (bound(first, 0), bound(last, u32::MAX)) {
        (Some(first), Some(last)) if first <= last && !text.is_empty() => Ok(first..=last),
        _ => Err(invalid(
            "targetNodes",
            "must be a range such as `0`, `0:3` or `1:`",
        )),
    }
}

/// The size of `/dev/shm` that serves all ranges. 0 stands for a size that isn't given.
fn largest_shm_mib(sizes: &[u64]) -> u64 {
    let most = sizes.iter().copied().max().unwrap_or(0);
    if most > 0 && sizes.contains(&0) {
        most.max(DEFAULT_SHM_MIB)
    } else {
        most
    }
}

fn largest(one: v1::Resources, other: v1::Resources) -> v1::Resources {
    v1::Resources {
        cpu_milli: one.cpu_milli.max(other.cpu_milli),
        memory_mib: one.memory_mib.max(other.memory_mib),
        gpus: one.gpus.max(other.gpus),
        scratch_gib: one.scratch_gib.max(other.scratch_gib),
    }
}
