//! The options that set a step's variables and end it early.

use std::{
    env,
    fs::File,
    io::{Seek, Write},
    path::Path,
    time::Duration,
};

use cli_base::grammar::{Malformed, slurm};
use serde::{Deserialize, Serialize};
use submission::sbatch::{OptionError, getopt::ParsedArgs, read};

use super::{layout::Layout, variables::DEVICES};
use crate::slurm::{environment::Export, limits::Limits, threads};

/// A step's settings. All have defaults, because the calling `srun` may be of an older release.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The step's number in its job.
    pub id: u64,
    /// `--export`.
    pub export: Export,
    /// `--preserve-env`.
    pub preserves: bool,
    /// The variables that repeat an option.
    pub variables: Vec<(String, String)>,
    /// `--gpus-per-task`; 0: each process sees all GPUs of its node.
    pub gpus_per_task: u32,
    /// For output, errors and input: the only rank that is connected, as in `--output=0`.
    pub only: [Option<u32>; 3],
    /// `--wait`: the time that processes have after the first has ended.
    pub wait: Option<Duration>,
    /// `--time`.
    pub time_limit: Option<Duration>,
    /// The calling node's [`job_deadline_s`]. That of another node can differ by a second.
    pub job_deadline_s: Option<u64>,
    /// The umask and the limits of `srun`, for the processes on other nodes.
    pub limits: Limits,
    /// The job's `OMP_NUM_THREADS`; `None` if the user has chosen it.
    pub default_threads: Option<u64>,
    /// The CPUs of each process, if the step's options say so.
    pub cpus_per_task: Option<u64>,
}

impl Settings {
    /// Takes these options out of `given`, except `--ntasks-per-node`, which also places the step.
    pub fn take(given: &mut ParsedArgs) -> Result<Self, OptionError> {
        let cpus_per_task = cpus_per_task(given);
        let variables = echoed_options(given);
        let only = connected_ranks(given);

        let gpus_per_task = read(given, "gpus-per-task", slurm::gpus)?.unwrap_or_default();
        let wait_s = read(given, "wait", seconds)?.filter(|count| *count > 0);

        // The processes on this node inherit from `srun`, so `SLURM_UMASK` must apply to it.
        let limits = Limits::take(given)?;
        limits.apply_umask();

        Ok(Self {
            id: next_id().unwrap_or_default(),
            export: read(given, "export", Export::parse)?.unwrap_or_default(),
            preserves: given.flag("preserve-env"),
            variables,
            gpus_per_task: gpus_per_task.count,
            only,
            wait: wait_s.map(|count| Duration::from_secs(count.into())),
            time_limit: read(given, "time", slurm::time_limit)?.flatten(),
            job_deadline_s: job_deadline_s(),
            limits,
            default_threads: threads::unchanged(),
            cpus_per_task,
        })
    }

    /// Whether the step asks for only some of a node's GPUs. Slurm would give the rest to other steps.
    pub fn leaves_gpus(&self, given: &ParsedArgs, layout: &Layout) -> bool {
        let count = |name| Some(slurm::gpus(given.get(name)?).ok()?.count as usize);
        let of_tasks = Some(self.gpus_per_task as usize * layout.ranks(0).count());
        let of_step = count("gpus").map(|count| count.div_ceil(layout.nodes.len()));
        let asked = of_tasks
            .max(of_step)
            .max(count("gres"))
            .max(count("gpus-per-node"))
            .unwrap_or_default();
        env::var(DEVICES).is_ok_and(|list| (1..list.split(',').count()).contains(&asked))
    }
}

/// The value of `--cpus-per-task`. With `--exact` or `--exclusive`, a process has only the CPUs of one of the job's tasks.
fn cpus_per_task(given: &ParsedArgs) -> Option<u64> {
    if let Some(text) = given.get("cpus-per-task") {
        return text.parse().ok();
    }

    let is_exact = given.get("exact").or(given.get("exclusive")).is_some();
    let of_job = env::var("SLURM_CPUS_PER_TASK").ok();
    is_exact.then(|| of_job.and_then(|text| text.parse().ok()).unwrap_or(1))
}

/// The variables that repeat an option.
fn echoed_options(given: &mut ParsedArgs) -> Vec<(String, String)> {
    let kept = |option: &str| given.get(option).map(str::to_owned);
    let per_node = kept("ntasks-per-node");
    let distribution = kept("distribution");
    let overcommit = kept("overcommit").map(|_| "1".to_owned());

    let variables = [
        ("SLURM_CPUS_PER_TASK", given.take("cpus-per-task")),
        ("SLURM_JOB_NAME", given.take("job-name")),
        ("SLURM_NTASKS_PER_NODE", per_node),
        ("SLURM_DISTRIBUTION", distribution),
        ("SLURM_OVERCOMMIT", overcommit),
    ];
    variables
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

/// Takes `--output`, `--error` and `--input` where they name a rank instead of a file.
fn connected_ranks(given: &mut ParsedArgs) -> [Option<u32>; 3] {
    let [output, error, input] = ["output", "error", "input"].map(|option| {
        let rank = given.get(option)?.parse::<u32>().ok()?;
        given.pass(option);
        Some(rank)
    });

    let has_error_file = given.get("error").is_some();
    [output, error.or(output).filter(|_| !has_error_file), input]
}

fn seconds(text: &str) -> Result<u32, Malformed> {
    text.parse()
        .map_err(|_| Malformed::new("expected a number of seconds"))
}

/// The end of the job's time limit, in seconds since the Unix epoch.
pub fn job_deadline_s() -> Option<u64> {
    env::var("MILLGRID_DEADLINE").ok()?.parse().ok()
}

/// Each step appends one byte to a file, which numbers concurrent steps without a lock.
fn next_id() -> Option<u64> {
    let path = Path::new(&env::var_os("MILLGRID_SCRATCH")?).join(".srun-steps");
    let mut file = File::options().create(true).append(true).open(path).ok()?;
    file.write_all(b".")
        .and_then(|()| file.stream_position())
        .ok()?
        .checked_sub(1)
}
