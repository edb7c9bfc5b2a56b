//! The environment variables by which a Slurm script learns about its job.

use cli_base::grammar::{needs::DEFAULT_CPU_MILLI, pairs::Variable};
use proto::{
    task_id, template,
    v1::{IndexRange, JobSpec},
};

use super::shape::Shape;
use crate::options::Options;

/// The variables that are the same in every batch script. Most say what Slurm does when a feature isn't configured.
const CONSTANTS: [(&str, &str); 9] = [
    ("SLURM_CLUSTER_NAME", "millgrid"),
    ("SLURM_NODEID", "0"),
    ("SLURM_PROCID", "0"),
    ("SLURM_LOCALID", "0"),
    ("SLURM_GTIDS", "0"),
    ("SLURM_JOB_QOS", "normal"),
    ("SLURM_NODE_ALIASES", "(null)"),
    ("SLURM_PRIO_PROCESS", "0"),
    ("SLURM_TOPOLOGY_ADDR_PATTERN", "node"),
];

fn given(name: &str, value: impl ToString) -> Variable {
    Variable::Given(name.to_owned(), value.to_string())
}

/// `SLURM_JOB_ID`. Scripts name files and query themselves by it, so each element of an array has its own.
fn id(options: &Options) -> String {
    format!(
        "{{{}}}",
        if options.tasks.is_array() {
            task_id::PLACEHOLDER
        } else {
            "job"
        }
    )
}

/// The variables that tell tasks apart and size their work.
pub fn basic(options: &Options, shape: &Shape) -> Vec<Variable> {
    let mut variables = vec![given("SLURM_JOB_ID", id(options))];
    if options.tasks.is_array() {
        variables.extend([
            given("SLURM_ARRAY_JOB_ID", "{job}"),
            given("SLURM_ARRAY_TASK_ID", "{index}"),
        ]);
    }
    if let Some(cpu_milli) = options.resources.cpus {
        // `--cpus` may have replaced the header's request.
        let requested = shape
            .cpu_milli_per_process
            .filter(|_| options.resources.cpus == shape.cpu_milli);
        let each = requested.unwrap_or(cpu_milli / shape.total().div_ceil(shape.width()));
        variables.push(given("SLURM_CPUS_PER_TASK", (each / 1000).max(1)));
    }
    variables.extend(shape.processes.map(|count| given("SLURM_NTASKS", count)));
    if shape.nodes.is_some() {
        variables.extend(of_nodes(shape));
    }
    variables
}

fn of_nodes(shape: &Shape) -> impl Iterator<Item = Variable> + use<> {
    let sizes = [
        given("SLURM_JOB_NUM_NODES", shape.width()),
        given("SLURM_NNODES", shape.width()),
        given(
            "SLURM_TASKS_PER_NODE",
            per_node(shape.total(), shape.width()),
        ),
    ];
    sizes.into_iter().chain(
        shape
            .per_node
            .map(|count| given("SLURM_NTASKS_PER_NODE", count)),
    )
}

/// An even division of `total` among nodes, in Slurm's notation: `3,2(x2)`.
pub fn per_node(total: u64, nodes: u64) -> String {
    let each = total / nodes;
    let rest = total % nodes;
    let run = |(count, times): (u64, u64)| match times {
        0 => None,
        1 => Some(count.to_string()),
        _ => Some(format!("{count}(x{times})")),
    };
    [(each + 1, rest), (each, nodes - rest)]
        .into_iter()
        .filter_map(run)
        .collect::<Vec<_>>()
        .join(",")
}

/// The variables that a batch script of Slurm finds in its environment, but for what only the worker knows.
pub fn of_batch_script(options: &Options, shape: &Shape, directory: &str) -> Vec<Variable> {
    let mut variables = basic(options, shape);
    match shape.cpu_milli_per_process {
        // The worker's default counts the CPUs of all processes.
        Some(cpu_milli) if shape.total() > 1 => {
            variables.push(given("OMP_NUM_THREADS", (cpu_milli / 1000).max(1)))
        }
        Some(_) => {}
        None => variables.retain(|variable| variable.name() != "SLURM_CPUS_PER_TASK"),
    }

    variables.extend(of_submission(options, directory));
    variables.extend(of_resources(options, shape));
    variables.extend(CONSTANTS.map(|(name, value)| given(name, value)));

    if shape.nodes.is_none() {
        variables.extend(of_nodes(shape));
    }
    if let Some(array) = &options.tasks.array {
        variables.extend(of_array(&array.ranges));
    }
    variables
}

fn of_submission(options: &Options, directory: &str) -> [Variable; 6] {
    let text = |name: &str, value: &str| given(name, template::literal(value));
    let system = rustix::system::uname();

    [
        given("SLURM_JOBID", id(options)),
        given(
            "SLURM_JOB_NAME",
            options.name.as_deref().unwrap_or_default(),
        ),
        text(
            "SLURM_JOB_PARTITION",
            options.queue.as_deref().unwrap_or("default"),
        ),
        text("SLURM_JOB_USER", &cli_base::local::user::name()),
        text("SLURM_SUBMIT_DIR", directory),
        text("SLURM_SUBMIT_HOST", &system.nodename().to_string_lossy()),
    ]
}

fn of_resources(options: &Options, shape: &Shape) -> Vec<Variable> {
    let resources = &options.resources;
    let cpus = resources.cpus.unwrap_or(DEFAULT_CPU_MILLI).div_ceil(1000);
    let nodes = shape.width();

    let mut variables = vec![
        given("SLURM_CPUS_ON_NODE", cpus),
        given("SLURM_JOB_CPUS_PER_NODE", per_node(cpus * nodes, nodes)),
    ];
    variables.extend(shape.processes.map(|count| given("SLURM_NPROCS", count)));

    variables.extend(shape.mib_per_cpu.map(|mib| given("SLURM_MEM_PER_CPU", mib)));
    variables.extend(shape.mib_per_gpu.map(|mib| given("SLURM_MEM_PER_GPU", mib)));
    variables.extend(resources.mem.map(|mib| given("SLURM_MEM_PER_NODE", mib)));

    if let Some(gpus) = resources.gpus.map(u64::from) {
        variables.push(given("SLURM_GPUS", gpus * nodes));
        variables.push(given("SLURM_GPUS_ON_NODE", gpus));
        variables.extend(shape.nodes.map(|_| given("SLURM_GPUS_PER_NODE", gpus)));
    }
    variables
}

fn of_array(ranges: &[IndexRange]) -> [Variable; 4] {
    let last = |range: &IndexRange| range.first + range.count().saturating_sub(1) * range.stride();
    let count: u64 = ranges.iter().map(IndexRange::count).sum();
    let lowest = ranges.iter().map(|range| range.first).min();
    let highest = ranges.iter().map(last).max();
    let step = ranges.first().map_or(1, IndexRange::stride);

    [
        given("SLURM_ARRAY_TASK_COUNT", count),
        given("SLURM_ARRAY_TASK_MIN", lowest.unwrap_or_default()),
        given("SLURM_ARRAY_TASK_MAX", highest.unwrap_or_default()),
        given("SLURM_ARRAY_TASK_STEP", step),
    ]
}

/// Updates the variables that name a job's queue and size, after the grid has settled these.
pub(super) fn refresh(spec: &mut JobSpec) {
    let resources = spec.resources.unwrap_or_default();
    let cpus = resources.cpu_milli.div_ceil(1000);
    let nodes = u64::from(spec.nodes.max(1));
    let queue = if spec.queue.is_empty() {
        "default"
    } else {
        &spec.queue
    };
    for (name, value) in [
        ("SLURM_JOB_PARTITION", template::literal(queue).into_owned()),
        ("SLURM_CPUS_ON_NODE", cpus.to_string()),
        ("SLURM_JOB_CPUS_PER_NODE", per_node(cpus * nodes, nodes)),
        ("SLURM_GPUS_ON_NODE", resources.gpus.to_string()),
        ("SLURM_MEM_PER_NODE", resources.memory_mib.to_string()),
    ] {
        spec.env
            .entry(name.to_owned())
            .and_modify(|known| *known = value);
    }
}
