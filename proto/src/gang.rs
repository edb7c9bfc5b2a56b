//! What coordinators, workers and clients share about multi-node jobs.

use crate::v1::JobSpec;

/// The label that is `on` for workers that can run nodes. A multi-node job is constrained to them.
pub const LABEL: &str = crate::capabilities::MULTI_NODE.label;
/// Workers with the same value of this label count as one zone, whatever their label `zone` is.
pub const ZONE_LABEL: &str = "multi_node_zone";
/// The placeholder for the IP address of node 0. It has a value only in the variables of a multi-node job.
pub const MAIN_ADDRESS: &str = "main.address";

/// The number of processes on each node.
pub fn procs_of(spec: &JobSpec) -> u32 {
    match spec.procs {
        0 => spec.resources.map_or(0, |resources| resources.gpus).max(1),
        procs => procs,
    }
}
