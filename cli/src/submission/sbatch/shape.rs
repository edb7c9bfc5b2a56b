//! The resources that Slurm's options add up to, on the one machine that a job runs on.

use proto::v1::Constraint;

use super::{
    placement::Placement,
    request::{Invalid, read},
};
use crate::{
    getopt::Given,
    grammar::{
        Malformed,
        needs::DEFAULT_CPU_MILLI,
        resources,
        slurm::{self, Gpus, count},
    },
    submission::options::Options,
};

/// The worker's label that a GPU's type is compared with.
pub const GPU_MODEL_LABEL: &str = "gpu_model";

/// The requests that scale with a job's final size, or that its script reads back.
#[derive(Debug, Clone, Copy, Default)]
pub struct Shape {
    /// The number of processes, if one was requested.
    pub processes: Option<u64>,
    /// The value of `--cpus-per-task`.
    pub cpu_milli_per_process: Option<u64>,
    /// The cpus of all processes together.
    pub cpu_milli: Option<u64>,
    /// The value of `--mem-per-cpu`.
    pub mib_per_cpu: Option<u64>,
    /// The value of `--mem-per-gpu`.
    pub mib_per_gpu: Option<u64>,
}

impl Shape {
    /// Takes the options for resources out of `given`. Memory that is counted per cpu or GPU is left to [`Self::memory`].
    pub(super) fn take(given: &mut Given, options: &mut Options, placement: &mut Placement) -> Result<Self, Invalid> {
        let (tasks, per_node) = (read(given, "ntasks", count)?, read(given, "ntasks-per-node", count)?);
        check_one_node(given, tasks, per_node, placement.nodes.len())?;
        let mut processes = tasks.or(per_node);
        let mut gpus = gpus(given, processes.unwrap_or(1))?;
        if let Some(per_gpu) = read(given, "ntasks-per-gpu", count)? {
            let tasks = *processes.get_or_insert(per_gpu * u64::from(gpus.count.max(1)));
            gpus.count = gpus.count.max(tasks.div_ceil(per_gpu) as u32);
        }
        let cpu_milli_per_process = read(given, "cpus-per-task", resources::cpu_milli)?;
        // With `--overcommit`, all processes share the cpus of one.
        let slots = if given.flag("overcommit") { Some(1) } else { processes.max(per_node) };
        let of_processes = (cpu_milli_per_process.is_some() || slots.is_some())
            .then(|| cpu_milli_per_process.unwrap_or(DEFAULT_CPU_MILLI).saturating_mul(slots.unwrap_or(1)));
        let of_gpus = read(given, "cpus-per-gpu", resources::cpu_milli)?.filter(|_| gpus.count > 0);
        let of_gpus = of_gpus.map(|milli| milli.saturating_mul(gpus.count.into()));
        options.cpus = of_processes.max(of_gpus).max(read(given, "mincpus", resources::cpu_milli)?);
        options.gpus = (gpus.count > 0).then_some(gpus.count);
        options.needs.constraint.extend(gpus.model.filter(|_| gpus.count > 0).map(|model| Constraint {
            label: GPU_MODEL_LABEL.to_owned(),
            values: vec![model],
            ..Constraint::default()
        }));
        options.scratch = read(given, "tmp", slurm::mib)?.flatten().map(|mib| mib.div_ceil(1024));
        match given.take("exclusive").as_deref() {
            Some("") => placement.all_cpus = true,
            Some(_) => given.decline("exclusive=user"),
            None => {}
        }
        let mut memory = |option| {
            let mib = read(given, option, slurm::mib)?;
            placement.all_memory |= mib == Some(None);
            Ok::<_, Invalid>(mib.flatten())
        };
        let (mib, mib_per_cpu, mib_per_gpu) = (memory("mem")?, memory("mem-per-cpu")?, memory("mem-per-gpu")?);
        // No shell fits into 1 MiB. Snakemake asks for it for arrays whose rules name no memory.
        options.mem = mib.filter(|mib| *mib > 1);
        if mib == Some(1) {
            given.decline("mem=1");
        }
        Ok(Self { processes, cpu_milli_per_process, cpu_milli: options.cpus, mib_per_cpu, mib_per_gpu })
    }

    /// The memory for so many cpus and GPUs, if it was requested for each.
    pub fn memory(&self, cpu_milli: u64, gpus: u32) -> Option<u64> {
        let of_gpus = self.mib_per_gpu.filter(|_| gpus > 0).map(|mib| mib.saturating_mul(gpus.into()));
        self.mib_per_cpu.map(|mib| mib.saturating_mul(cpu_milli).div_ceil(1000)).max(of_gpus)
    }
}

/// The largest of the requests for GPUs.
fn gpus(given: &mut Given, processes: u64) -> Result<Gpus, Invalid> {
    let counts_sockets = given.names().any(|name| name == "gpus-per-socket");
    let sockets = if counts_sockets { read(given, "sockets-per-node", count)?.unwrap_or(1) } else { 1 };
    let mut all = read(given, "gres", slurm::generic_resources)?.unwrap_or_default();
    for (option, times) in
        [("gpus", 1), ("gpus-per-node", 1), ("gpus-per-socket", sockets), ("gpus-per-task", processes)]
    {
        if let Some(Gpus { count, model }) = read(given, option, slurm::gpus)? {
            all = Gpus { count: all.count.max(count.saturating_mul(times as u32)), model: model.or(all.model) };
        }
    }
    Ok(all)
}

/// Refuses every way of asking for several nodes: on one, the job would be smaller than requested.
fn check_one_node(given: &mut Given, tasks: Option<u64>, per_node: Option<u64>, named: usize) -> Result<(), Invalid> {
    let nodes = given.take("nodes");
    let option = match &nodes {
        // Slurm gives a job no more nodes than it has tasks.
        Some(nodes) if !slurm::allows_one_node(nodes) && tasks != Some(1) => "nodes",
        _ if tasks.zip(per_node).is_some_and(|(tasks, per_node)| tasks > per_node) => "ntasks-per-node",
        None if named > 1 => "nodelist",
        _ => return Ok(()),
    };
    let problem = "this asks for several nodes, and Millgrid runs each job on a single node; request its CPUs with \
                   --ntasks and --cpus-per-task, or use an array for independent work";
    Err(Invalid { option, problem: Malformed::new(problem) })
}
