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
use crate::slurm::environment::Export;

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
}

impl Settings {
    /// Takes these options out of `given`, except `--ntasks-per-node`, which also places the step.
    pub fn take(given: &mut ParsedArgs) -> Result<Self, OptionError> {
        let variables = [
            ("SLURM_CPUS_PER_TASK", given.take("cpus-per-task")),
            ("SLURM_JOB_NAME", given.take("job-name")),
            (
                "SLURM_NTASKS_PER_NODE",
                given.get("ntasks-per-node").map(str::to_owned),
            ),
        ];
        let mut rank = |name| {
            given
                .get(name)?
                .parse::<u32>()
                .ok()
                .inspect(|_| given.pass(name))
        };
        let output = rank("output");
        let error = rank("error");
        let input = rank("input");
        let seconds = |text: &str| {
            text.parse::<u32>()
                .map_err(|_| Malformed::new("expected a number of seconds"))
        };
        Ok(Self {
            id: next_id().unwrap_or_default(),
            export: read(given, "export", Export::parse)?.unwrap_or_default(),
            job_deadline_s: job_deadline_s(),
            preserves: given.flag("preserve-env"),
            variables: variables
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .collect(),
            gpus_per_task: read(given, "gpus-per-task", slurm::gpus)?
                .unwrap_or_default()
                .count,
            only: [
                output,
                error.or(output).filter(|_| given.get("error").is_none()),
                input,
            ],
            wait: read(given, "wait", seconds)?
                .filter(|count| *count > 0)
                .map(|count| Duration::from_secs(count.into())),
            time_limit: read(given, "time", slurm::time_limit)?.flatten(),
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
