//! The resources that Slurm's options add up to, on each of a job's nodes.

use cli_base::grammar::{
    Malformed,
    needs::DEFAULT_CPU_MILLI,
    resources,
    slurm::{self, Gpus, count},
};
use proto::{
    limits,
    v1::{Constraint, Launch},
};

use super::{
    placement::Placement,
    request::{OptionError, read},
};
use crate::{options::Options, sbatch::getopt::ParsedArgs};

/// The worker's label that a GPU's type is compared with.
pub const GPU_MODEL_LABEL: &str = "gpu_model";

/// The requests that scale with a job's final size, or that its script reads back.
#[derive(Debug, Clone, Copy, Default)]
pub struct Shape {
    /// The number of nodes; `None` if the job isn't a multi-node job.
    pub nodes: Option<u32>,
    /// The number of processes on all nodes, if one was requested.
    pub processes: Option<u64>,
    /// The value of `--ntasks-per-node`.
    pub per_node: Option<u64>,
    /// The value of `--cpus-per-task`.
    pub cpu_milli_per_process: Option<u64>,
    /// The cpus of all processes on one node.
    pub cpu_milli: Option<u64>,
    /// The value of `--mem-per-cpu`.
    pub mib_per_cpu: Option<u64>,
    /// The value of `--mem-per-gpu`.
    pub mib_per_gpu: Option<u64>,
}

impl Shape {
    /// Takes the options for resources out of `given`. Memory that is counted per cpu or GPU is left to [`Self::memory`].
    pub(super) fn take(
        given: &mut ParsedArgs,
        options: &mut Options,
        placement: &mut Placement,
    ) -> Result<Self, OptionError> {
        let tasks = read(given, "ntasks", count)?;
        let per_node = read(given, "ntasks-per-node", count)?;
        let nodes = node_count(given, tasks, per_node, placement.nodes.len() as u64)?;
        let mut processes = tasks.or(per_node.map(|count| count * nodes));
        let mut gpus = gpus(given, processes.unwrap_or(1).div_ceil(nodes), nodes)?;
        if let Some(per_gpu) = read(given, "ntasks-per-gpu", count)? {
            let tasks = *processes.get_or_insert(per_gpu * u64::from(gpus.count.max(1)) * nodes);
            gpus.count = gpus
                .count
                .max(tasks.div_ceil(nodes).div_ceil(per_gpu) as u32);
        }
        let on_node = processes.map(|count| count.div_ceil(nodes)).max(per_node);
        if nodes > 1 && on_node > Some(limits::PROCS.into()) {
            let problem = Malformed::new(format!(
                "a multi-node job has at most {} tasks per node",
                limits::PROCS
            ));
            return Err(OptionError {
                option: if per_node.is_some() {
                    "ntasks-per-node"
                } else {
                    "ntasks"
                },
                problem,
            });
        }
        let nodes = (nodes > 1).then_some(nodes as u32);
        options.nodes = nodes;
        let cpu_milli_per_process = read(given, "cpus-per-task", resources::cpu_milli)?;
        // With `--overcommit`, all processes share the cpus of one.
        let slots = if given.flag("overcommit") {
            Some(1)
        } else {
            on_node
        };
        let of_processes = (cpu_milli_per_process.is_some() || slots.is_some()).then(|| {
            cpu_milli_per_process
                .unwrap_or(DEFAULT_CPU_MILLI)
                .saturating_mul(slots.unwrap_or(1))
        });
        let of_gpus = read(given, "cpus-per-gpu", resources::cpu_milli)?.filter(|_| gpus.count > 0);
        let of_gpus = of_gpus.map(|milli| milli.saturating_mul(gpus.count.into()));
        options.resources.cpus =
            of_processes
                .max(of_gpus)
                .max(read(given, "mincpus", resources::cpu_milli)?);
        options.resources.gpus = (gpus.count > 0).then_some(gpus.count);
        options.constraint.extend(
            gpus.model
                .filter(|_| gpus.count > 0)
                .map(|model| Constraint {
                    label: GPU_MODEL_LABEL.to_owned(),
                    values: vec![model],
                    ..Constraint::default()
                }),
        );
        options.resources.scratch = read(given, "tmp", slurm::mib)?
            .flatten()
            .map(|mib| mib.div_ceil(1024));
        match given.take("exclusive").as_deref() {
            Some("") => placement.all_cpus = true,
            Some(_) => given.decline("exclusive=user"),
            None => {}
        }
        let mut memory = |option| {
            let mib = read(given, option, slurm::mib)?;
            placement.all_memory |= mib == Some(None);
            Ok::<_, OptionError>(mib.flatten())
        };
        let mib = memory("mem")?;
        let mib_per_cpu = memory("mem-per-cpu")?;
        let mib_per_gpu = memory("mem-per-gpu")?;
        // No shell fits into 1 MiB. Snakemake asks for it for arrays whose rules name no memory.
        options.resources.mem = mib.filter(|mib| *mib > 1);
        if mib == Some(1) {
            given.decline("mem=1");
        }
        Ok(Self {
            nodes,
            processes,
            per_node,
            cpu_milli_per_process,
            cpu_milli: options.resources.cpus,
            mib_per_cpu,
            mib_per_gpu,
        })
    }

    /// The number of processes that `srun` starts by default.
    pub fn total(&self) -> u64 {
        self.processes.unwrap_or(self.width())
    }

    /// The number of nodes, which is at least 1.
    pub fn width(&self) -> u64 {
        self.nodes.map_or(1, u64::from)
    }

    /// Completes a multi-node job's final options as Slurm means them. Returns this shape, with the nodes and processes
    /// that `--nodes` and `--procs` may have changed.
    pub fn fit(self, options: &mut Options) -> Self {
        let Some(count) = options.nodes else {
            return self;
        };
        let asked = self
            .total()
            .div_ceil(self.width())
            .max(self.per_node.unwrap_or(1));
        let procs = u64::from(*options.procs.get_or_insert(asked as u32));
        options.launch.get_or_insert(Launch::First);
        if (Some(count), procs) == (self.nodes, asked) {
            return self;
        }
        Self {
            nodes: Some(count),
            processes: Some(procs * u64::from(count)),
            per_node: Some(procs),
            ..self
        }
    }

    /// The memory for so many cpus and GPUs, if it was requested for each.
    pub fn memory(&self, cpu_milli: u64, gpus: u32) -> Option<u64> {
        let of_gpus = self
            .mib_per_gpu
            .filter(|_| gpus > 0)
            .map(|mib| mib.saturating_mul(gpus.into()));
        self.mib_per_cpu
            .map(|mib| mib.saturating_mul(cpu_milli).div_ceil(1000))
            .max(of_gpus)
    }
}

/// The largest of the requests for GPUs, for one node with this many processes.
fn gpus(given: &mut ParsedArgs, processes: u64, nodes: u64) -> Result<Gpus, OptionError> {
    let counts_sockets = given.names().any(|name| name == "gpus-per-socket");
    let sockets = if counts_sockets {
        read(given, "sockets-per-node", count)?.unwrap_or(1)
    } else {
        1
    };
    let mut all = read(given, "gres", slurm::generic_resources)?.unwrap_or_default();
    for (option, times) in [
        ("gpus", 1),
        ("gpus-per-node", 1),
        ("gpus-per-socket", sockets),
        ("gpus-per-task", processes),
    ] {
        if let Some(Gpus { count, model }) = read(given, option, slurm::gpus)? {
            // `--gpus` counts those of all nodes.
            let count = if option == "gpus" {
                count.div_ceil(nodes as u32)
            } else {
                count
            };
            all = Gpus {
                count: all.count.max(count.saturating_mul(times as u32)),
                model: model.or(all.model),
            };
        }
    }
    Ok(all)
}

/// The fewest nodes that satisfy the options. `named` is the number of names in `--nodelist`.
fn node_count(
    given: &mut ParsedArgs,
    tasks: Option<u64>,
    per_node: Option<u64>,
    named: u64,
) -> Result<u64, OptionError> {
    let range = read(given, "nodes", slurm::node_range)?;
    let needed = tasks
        .zip(per_node)
        .map_or(1, |(tasks, per_node)| tasks.div_ceil(per_node));
    if let Some(most) = range
        .as_ref()
        .map(|range| *range.end())
        .filter(|most| *most < needed)
    {
        let problem =
            format!("the tasks of --ntasks need {needed} nodes, but --nodes allows only {most}");
        return Err(OptionError {
            option: "ntasks-per-node",
            problem: Malformed::new(problem),
        });
    }
    let (option, asked) = range.map_or(("nodelist", named), |range| ("nodes", *range.start()));
    // Slurm gives a job no more nodes than it has tasks.
    let count = asked.max(needed).min(tasks.unwrap_or(u64::MAX));
    if count > u64::from(limits::NODES) {
        let problem = Malformed::new(format!(
            "this asks for {count} nodes; a job has at most {}",
            limits::NODES
        ));
        return Err(OptionError {
            option: if count == needed {
                "ntasks-per-node"
            } else {
                option
            },
            problem,
        });
    }
    Ok(count)
}
