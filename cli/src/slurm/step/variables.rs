//! The environment of a step's processes.

use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
};

use submission::sbatch::variables::per_node;

use super::{JobStep, mpi};
use crate::slurm::{
    environment::has_gpus,
    limits::UMASK,
    threads::{self, DEFAULT_THREADS, THREADS},
};

/// The variable that lists a node's GPUs.
pub const DEVICES: &str = "CUDA_VISIBLE_DEVICES";
/// The variables that `--preserve-env` leaves as the job has them.
const PRESERVED: [&str; 4] = [
    "SLURM_NNODES",
    "SLURM_NTASKS",
    "SLURM_NPROCS",
    "SLURM_TASKS_PER_NODE",
];

type Environment = BTreeMap<OsString, OsString>;

/// The whole environment of one process.
pub fn of_rank(step: &JobStep, rank: u32) -> Environment {
    let mut all: Environment = env::vars_os()
        .chain(step.environment.iter().cloned())
        .collect();
    describe_to_pytorch(step, rank, &mut all);
    step.settings.export.apply(&mut all, |name| is_of_mpi(name));

    let mut own = slurm(step, rank);
    if step.settings.preserves {
        own.retain(|(name, _)| !PRESERVED.contains(name));
    }
    own.extend(step.settings.limits.umask_text().map(|mask| (UMASK, mask)));
    own.extend(thread_count(step, rank, &all));
    own.extend(gpus(step, rank));

    let echoed = step.settings.variables.iter();
    all.extend(
        own.into_iter()
            .map(|(name, value)| (name.into(), value.into())),
    );
    all.extend(echoed.map(|(name, value)| (name.into(), value.into())));
    all
}

/// Whether a variable comes from `mpiexec`. Without those, each rank would be a world of its own.
fn is_of_mpi(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    mpi::OWN_VARIABLES
        .iter()
        .any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// `OMP_NUM_THREADS` for a process, unless the user has chosen it.
fn thread_count(step: &JobStep, rank: u32, all: &Environment) -> Vec<(&'static str, String)> {
    let Some(of_job) = step.settings.default_threads else {
        return Vec::new();
    };
    let default = OsString::from(of_job.to_string());
    let is_exported = all
        .get(OsStr::new(THREADS))
        .is_some_and(|value| *value != default);
    if is_exported {
        return Vec::new();
    }

    let (position, _) = step.layout.locate(rank);
    let processes = step.layout.ranks(position).count().max(1) as u64;
    let fair_share = threads::node_cpus().unwrap_or(of_job) / processes;

    let count = threads::of_process(of_job, step.settings.cpus_per_task, fair_share).to_string();
    vec![(THREADS, count.clone()), (DEFAULT_THREADS, count)]
}

/// The GPUs of the step on this node, and with `--gpus-per-task` the part of them that a process sees.
fn gpus(step: &JobStep, rank: u32) -> Vec<(&'static str, String)> {
    let Some(list) = env::var(DEVICES).ok().filter(|list| !list.is_empty()) else {
        return Vec::new();
    };
    let mut variables = Vec::new();
    if has_gpus() {
        variables.push(("SLURM_STEP_GPUS", list.clone()));
    }

    let each = step.settings.gpus_per_task as usize;
    if each > 0 {
        let devices: Vec<&str> = list.split(',').collect();
        let (_, local_rank) = step.layout.locate(rank);
        let share = devices.chunks(each).cycle().nth(local_rank as usize);
        variables.push((DEVICES, share.unwrap_or_default().join(",")));
    }
    variables
}

fn slurm(step: &JobStep, rank: u32) -> Vec<(&'static str, String)> {
    let layout = &step.layout;
    let nodes = step.layout.nodes.len();
    let count = step.layout.count;
    let (position, local) = layout.locate(rank);
    let ranks: Vec<String> = layout
        .ranks(position)
        .map(|rank| rank.to_string())
        .collect();
    let names: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
    let shares = per_node(u64::from(count), nodes as u64);
    vec![
        ("SLURM_PROCID", rank.to_string()),
        ("SLURM_LOCALID", local.to_string()),
        ("SLURM_NODEID", position.to_string()),
        ("SLURMD_NODENAME", layout.name(rank).to_owned()),
        ("SLURM_TOPOLOGY_ADDR", layout.name(rank).to_owned()),
        ("SRUN_DEBUG", "3".to_owned()),
        ("SLURM_GTIDS", ranks.join(",")),
        ("SLURM_NNODES", nodes.to_string()),
        ("SLURM_NTASKS", count.to_string()),
        ("SLURM_NPROCS", count.to_string()),
        ("SLURM_TASKS_PER_NODE", shares.clone()),
        ("SLURM_STEP_ID", step.settings.id.to_string()),
        ("SLURM_STEPID", step.settings.id.to_string()),
        ("SLURM_STEP_NODELIST", names.join(",")),
        ("SLURM_STEP_NUM_NODES", nodes.to_string()),
        ("SLURM_STEP_NUM_TASKS", count.to_string()),
        ("SLURM_STEP_TASKS_PER_NODE", shares),
    ]
}

/// Replaces the worker's description of a multi-node job with that of the step. Values that the user has changed stay.
fn describe_to_pytorch(step: &JobStep, rank: u32, all: &mut Environment) {
    let job = ["NODES", "NODE_RANK", "PROCS", "NODE_ADDRESSES"]
        .map(|name| env::var(format!("MILLGRID_{name}")));
    let [Ok(nodes), Ok(node), Ok(procs), Ok(addresses)] = job else {
        return;
    };
    let layout = &step.layout;
    let first = addresses.split(',').next().unwrap_or_default();
    let (position, local) = layout.locate(rank);

    // Each process that runs `torchrun` is one of its "nodes".
    let (agents, agent) = if runs_alone(&step.command) {
        (1, 0)
    } else {
        (layout.count, rank)
    };
    let share = (procs.parse().unwrap_or(1) / layout.ranks(0).count()).max(1);

    for (name, of_job, of_step) in [
        ("RANK", node.as_str(), rank.to_string()),
        ("LOCAL_RANK", "0", local.to_string()),
        ("WORLD_SIZE", &nodes, layout.count.to_string()),
        ("NODE_RANK", &node, position.to_string()),
        ("MASTER_ADDR", first, layout.name(0).to_owned()),
        ("PET_MASTER_ADDR", first, layout.name(0).to_owned()),
        ("PET_NNODES", &nodes, agents.to_string()),
        ("PET_NODE_RANK", &node, agent.to_string()),
        ("PET_NPROC_PER_NODE", &procs, share.to_string()),
    ] {
        if let Some(value) = all
            .get_mut(OsStr::new(name))
            .filter(|value| *value == of_job)
        {
            *value = of_step.into();
        }
    }
}

/// Whether a command tells `torchrun` that it is the only node, so that it must not wait for the other processes.
fn runs_alone(command: &[String]) -> bool {
    let words: Vec<&str> = command
        .iter()
        .flat_map(|word| word.split([' ', '\t', '\n', '=']))
        .collect();

    words.contains(&"--standalone") || words.windows(2).any(|pair| pair == ["--nnodes", "1"])
}
