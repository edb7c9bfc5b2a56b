//! Translates the options of `sbatch` and `srun` into Millgrid's.

use proto::{
    template,
    v1::{Cause, RetryRule},
};

use super::super::{
    environment::Export,
    step,
    words::Given,
    wrapper::{REQUEUE_CODE, REQUEUES, Surroundings},
};
use crate::{
    failure::Failure,
    grammar::{
        Malformed, array,
        needs::DEFAULT_CPU_MILLI,
        pairs::Variable,
        resources,
        retrying::RetryOn,
        slurm::{self, count},
    },
    submission::{options::Options, sbatch},
};

/// A job as it was asked for.
#[derive(Debug)]
pub struct Asked {
    /// The equivalent Millgrid options.
    pub options: Options,
    /// The script's directory, redirections and signals.
    pub surroundings: Surroundings,
    /// The submitter's environment variables that the job inherits.
    pub export: Export,
    /// The number of processes, if one was requested.
    pub processes: Option<u64>,
}

/// The default destination of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Streams {
    /// The file `slurm-42.out`.
    Files,
    /// The grid's log, which is mirrored to the submitter.
    Mirrored,
}

impl Asked {
    /// Deals with every option that has a meaning here. `name` is the script's.
    pub fn new(given: &mut Given, name: &str, streams: Streams) -> Result<Self, Failure> {
        let here = std::env::current_dir()
            .map_err(|error| Failure::local(format!("there is no current directory: {error}")))?;
        let directory = given.take("chdir").map_or(here.clone(), |directory| here.join(directory));
        let directory = directory
            .into_os_string()
            .into_string()
            .map_err(|path| Failure::local(format!("the path {path:?} is not UTF-8 text")))?;
        let name = given.take("job-name").unwrap_or_else(|| name.to_owned());
        let mut options = Options { name: Some(template::literal(&name).into_owned()), ..Options::default() };
        let processes = shape(given, &mut options)?;
        order(given, &mut options)?;
        options.label = labels(given);
        options.env = sbatch::surroundings(&options, processes, &directory);
        let (surroundings, warning) = surroundings(given, &options, directory, streams)?;
        let export = read(given, "export", Export::parse)?.unwrap_or_default();
        if surroundings.requeue {
            let rule =
                RetryRule { cause: Cause::ExitCode.into(), exit_codes: vec![REQUEUE_CODE], ..RetryRule::default() };
            options.retries = Some(REQUEUES);
            options.retrying.retry_on = vec![RetryOn(vec![rule])];
        }
        if surroundings.append {
            options.env.push(Variable::Given(step::OPEN_MODE.to_owned(), "a".to_owned()));
        }
        if let Some(warning) = warning {
            options.env.push(Variable::Given(step::SIGNAL.to_owned(), warning));
        }
        Ok(Self { options, surroundings, export, processes })
    }
}

/// The value of an option, if it was given.
fn read<T>(given: &mut Given, name: &str, parse: impl Fn(&str) -> Result<T, Malformed>) -> Result<Option<T>, Failure> {
    let value = given.take(name).map(|text| parse(&text)).transpose();
    value.map_err(|problem| Failure::usage("", format!("Invalid --{name} specification: {problem}")))
}

/// Sets the task's resources: all processes of a job are on one machine. Returns their number, if one was given.
fn shape(given: &mut Given, options: &mut Options) -> Result<Option<u64>, Failure> {
    if let Some(nodes) = given.take("nodes").filter(|nodes| !slurm::allows_one_node(nodes)) {
        return Err(Failure::usage("", format!("--nodes={nodes}: Millgrid runs each job on a single node"))
            .hint("request CPUs with --ntasks and --cpus-per-task, or use an array for independent work"));
    }
    let per_node = read(given, "ntasks-per-node", count)?;
    let tasks = read(given, "ntasks", count)?.or(per_node);
    let cpus = read(given, "cpus-per-task", resources::cpu_milli)?;
    if cpus.is_some() || tasks.is_some() {
        options.cpus = Some(cpus.unwrap_or(DEFAULT_CPU_MILLI).saturating_mul(tasks.unwrap_or(1)));
    }
    let per_cpu = read(given, "mem-per-cpu", slurm::mib)?.flatten();
    options.mem = match read(given, "mem", slurm::mib)? {
        Some(None) => {
            given.decline("mem=0");
            None
        }
        // No shell fits into 1 MiB. Snakemake asks for it for arrays whose rules name no memory.
        Some(Some(1)) => {
            given.decline("mem=1");
            None
        }
        Some(mib) => mib,
        None => per_cpu.map(|mib| mib.saturating_mul(options.cpus.unwrap_or(DEFAULT_CPU_MILLI)).div_ceil(1000)),
    };
    for name in ["gpus", "gpus-per-node", "gres"] {
        options.gpus = read(given, name, slurm::gpus)?.or(options.gpus);
    }
    if let Some(each) = read(given, "gpus-per-task", slurm::gpus)? {
        let tasks = u32::try_from(tasks.unwrap_or(1)).unwrap_or(u32::MAX);
        options.gpus = options.gpus.or(Some(each.saturating_mul(tasks)));
    }
    options.scratch = read(given, "tmp", slurm::mib)?.flatten().map(|mib| mib.div_ceil(1024));
    Ok(tasks)
}

/// Sets the options that decide when and where tasks run.
fn order(given: &mut Given, options: &mut Options) -> Result<(), Failure> {
    if let Some(begin) = given.take("begin").filter(|begin| begin != "now") {
        return Err(Failure::usage("", format!("--begin={begin}: Millgrid doesn't support delayed starts"))
            .hint("submit it with --hold, and start it with `scontrol release`"));
    }
    options.array = read(given, "array", array::parse)?;
    options.time = read(given, "time", slurm::time_limit)?.flatten();
    options.hold = given.flag("hold");
    // A job with `--no-requeue` never starts twice, even if its machine is lost.
    options.at_most_once = given.flag("no-requeue");
    options.queue = given.take("partition");
    if let Some(dependencies) = read(given, "dependency", slurm::dependencies)? {
        sbatch::wait_for(options, &dependencies);
    }
    options.needs.constraint = read(given, "constraint", slurm::constraints)?.unwrap_or_default();
    options.needs.license = read(given, "licenses", slurm::licenses)?.unwrap_or_default();
    Ok(())
}

/// Turns options that are only metadata into labels.
fn labels(given: &mut Given) -> Vec<(String, String)> {
    let label = |name: &str| slurm::label(name, &given.take(name)?);
    ["account", "comment", "wckey"].into_iter().filter_map(label).collect()
}

/// The script's surroundings, and the signal that steps are to get before the time limit.
fn surroundings(
    given: &mut Given,
    options: &Options,
    directory: String,
    streams: Streams,
) -> Result<(Surroundings, Option<String>), Failure> {
    let file = |name: Option<String>| {
        name.map(|name| if name.starts_with('/') { name } else { format!("{directory}/{name}") })
    };
    let default = match streams {
        Streams::Mirrored => None,
        Streams::Files if options.array.is_some() => Some("slurm-%A_%a.out".to_owned()),
        Streams::Files => Some("slurm-%j.out".to_owned()),
    };
    let output = file(given.take("output").or(default)).unwrap_or_default();
    let error = file(given.take("error")).filter(|error| *error != output).unwrap_or_default();
    let input = file(given.take("input")).unwrap_or_default();
    let append = match given.take("open-mode").as_deref() {
        None | Some("truncate" | "t") => false,
        Some("append" | "a") => true,
        Some(other) => return Err(Failure::usage("", format!("Invalid --open-mode specification: {other}"))),
    };
    let signal = read(given, "signal", slurm::signal)?;
    // `--signal` implies `--requeue`: a warned script typically saves its work and asks to be restarted.
    let requeue = (given.flag("requeue") | signal.is_some()) && !options.at_most_once;
    let (warning, steps) = match signal {
        Some(signal) if signal.batch => (Some((signal.seconds, signal.name)), None),
        Some(signal) => (None, Some(format!("{}@{}", signal.name, signal.seconds))),
        None => (None, None),
    };
    Ok((Surroundings { directory, output, error, input, append, warning, requeue }, steps))
}
