//! The environment of a step's processes.

use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
};

use submission::sbatch::variables::per_node;

use super::{JobStep, mpi};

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
    // Without the variables of `mpiexec`, each rank would be a world of its own.
    let of_mpi = |name: &OsString| {
        mpi::OWN_VARIABLES
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    };
    step.settings.export.apply(&mut all, of_mpi);
    let own = slurm(step, rank)
        .into_iter()
        .filter(|(name, _)| !(step.settings.preserves && PRESERVED.contains(name)));
    all.extend(own.map(|(name, value)| (name.into(), value.into())));
    all.extend(
        step.settings
            .variables
            .iter()
            .map(|(name, value)| (name.into(), value.into())),
    );
    if let (each @ 1.., Ok(list)) = (step.settings.gpus_per_task as usize, env::var(DEVICES)) {
        let devices: Vec<&str> = list.split(',').collect();
        let share = devices
            .chunks(each)
            .cycle()
            .nth(step.layout.locate(rank).1 as usize);
        all.insert(DEVICES.into(), share.unwrap_or_default().join(",").into());
    }
    all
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
    // Each process that runs `torchrun` is one of its "nodes". With `--standalone` it would wait for the others for ever.
    let words: Vec<&str> = step
        .command
        .iter()
        .flat_map(|word| word.split([' ', '\t', '\n', '=']))
        .collect();
    let is_alone =
        words.contains(&"--standalone") || words.windows(2).any(|pair| pair == ["--nnodes", "1"]);
    let (agents, agent) = if is_alone {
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
