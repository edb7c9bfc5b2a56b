//! The options that only `sbatch` and `srun` apply: directory, files, environment and signals.

use std::path::Path;

use cli_base::{
    failure::Failure,
    grammar::{Malformed, needs::DEFAULT_CPU_MILLI, pairs::Variable, slurm},
};
use proto::template;
use submission::{
    options::Options,
    sbatch::{OptionError, Placement, Request, Shape, getopt::ParsedArgs, read, variables},
};

use super::super::{
    environment::Export,
    limits::Limits,
    step,
    wrapper::{COMMAND, REQUEUE_CODE, STDERR, STDIN, STDOUT, ScriptKind, ScriptSetup, WORK_DIR},
};

/// The length to which a job's command is cut in listings.
const MAX_COMMAND_CHARS: usize = 1024;

/// Options that a job can read back from a variable.
const ECHOED_OPTIONS: [(&str, &str); 15] = [
    ("account", "SLURM_JOB_ACCOUNT"),
    ("cpus-per-gpu", "SLURM_CPUS_PER_GPU"),
    ("dependency", "SLURM_JOB_DEPENDENCY"),
    ("distribution", "SLURM_DISTRIBUTION"),
    ("gpu-bind", "SLURM_GPU_BIND"),
    ("gpu-freq", "SLURM_GPU_FREQ"),
    ("gpus-per-node", "SLURM_GPUS_PER_NODE"),
    ("gpus-per-socket", "SLURM_GPUS_PER_SOCKET"),
    ("gpus-per-task", "SLURM_GPUS_PER_TASK"),
    ("ntasks-per-core", "SLURM_NTASKS_PER_CORE"),
    ("ntasks-per-gpu", "SLURM_NTASKS_PER_GPU"),
    ("ntasks-per-socket", "SLURM_NTASKS_PER_SOCKET"),
    ("profile", "SLURM_PROFILE"),
    ("qos", "SLURM_JOB_QOS"),
    ("threads-per-core", "SLURM_THREADS_PER_CORE"),
];

/// A job as it was asked for.
#[derive(Debug)]
pub struct BatchRequest {
    /// The equivalent Millgrid options.
    pub options: Options,
    /// The script's directory, redirections and signals.
    pub setup: ScriptSetup,
    /// The submitter's environment variables that the job inherits.
    pub export: Export,
    /// The number of processes on all nodes.
    pub processes: u64,
    /// The options that only the grid can resolve.
    pub placement: Placement,
}

/// The default destination of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Streams {
    /// The file `slurm-42.out`.
    Files,
    /// The grid's log, which is mirrored to the submitter.
    Mirrored,
}

impl BatchRequest {
    /// Deals with every option that has a meaning here. `name` is the script's.
    pub fn new(given: &mut ParsedArgs, name: &str, streams: Streams) -> Result<Self, Failure> {
        let here = std::env::current_dir()
            .map_err(|error| Failure::local(format!("there is no current directory: {error}")))?;
        let directory = working_directory(given, &here)?;

        Self::take(given, name, streams, &here.to_string_lossy(), directory)
            .map_err(OptionError::into_failure)
    }

    /// The first option whose value can't be read.
    pub fn invalid_option(mut given: ParsedArgs) -> Option<&'static str> {
        let request = Self::take(&mut given, "", Streams::Files, "", String::new());
        request.err().map(|error| error.option)
    }

    /// Notes the text that `squeue` and `scontrol` show as the job's command.
    pub fn record_command(&mut self, command: &str) {
        let shown: String = command.chars().take(MAX_COMMAND_CHARS).collect();
        let value = template::literal(&shown).into_owned();
        let variable = Variable::Given(COMMAND.to_owned(), value);
        self.options.env.push(variable);
    }

    fn take(
        given: &mut ParsedArgs,
        name: &str,
        streams: Streams,
        submit_directory: &str,
        directory: String,
    ) -> Result<Self, OptionError> {
        let echoed = echoed_options(given);
        let Request {
            mut options,
            shape,
            placement,
        } = Request::take(given)?;
        let shape = shape.fit(&mut options);

        options
            .name
            .get_or_insert_with(|| template::literal(name).into_owned());
        options.env = variables::of_batch_script(&options, &shape, submit_directory);
        scale_memory(&mut options, &shape);

        let mut setup = files(given, &options, directory, streams)?;
        setup.kind = script_kind(streams, &shape);
        setup.limits = Limits::take(given)?;
        let step_warning = take_signals(given, &mut setup, &mut options)?;

        for (name, value) in [echoed, recorded_files(&setup), step_warning].concat() {
            let value = template::literal(&value).into_owned();
            options.env.retain(|known| known.name() != name);
            options.env.push(Variable::Given(name.to_owned(), value));
        }

        Ok(Self {
            options,
            setup,
            export: read(given, "export", Export::parse)?.unwrap_or_default(),
            processes: shape.total(),
            placement: Placement {
                needs_partition: true,
                shape,
                ..placement
            },
        })
    }
}

/// Names and values of environment variables.
type Variables = Vec<(&'static str, String)>;

fn working_directory(given: &mut ParsedArgs, here: &Path) -> Result<String, Failure> {
    let directory = match given.take("chdir") {
        Some(directory) => here.join(directory),
        None => here.to_owned(),
    };

    let text = directory.into_os_string().into_string();
    text.map_err(|path| Failure::local(format!("the path {path:?} is not UTF-8 text")))
}

/// The variables that repeat options.
fn echoed_options(given: &mut ParsedArgs) -> Variables {
    let mut variables = Vec::new();
    for (option, name) in ECHOED_OPTIONS {
        let value = given.get(option).filter(|value| !value.is_empty());
        variables.extend(value.map(|value| (name, value.to_owned())));
    }

    if given.get("overcommit").is_some() {
        variables.push(("SLURM_OVERCOMMIT", "1".to_owned()));
    }

    // The job's steps apply it, by its variable.
    let distribution = given.take("distribution").unwrap_or_default();
    if let Some(size) = distribution.strip_prefix("plane=") {
        variables.push(("SLURM_DISTRIBUTION", "plane".to_owned()));
        variables.push(("SLURM_DIST_PLANESIZE", size.to_owned()));
    }
    variables
}

/// Applies `--mem-per-cpu` and `--mem-per-gpu`.
fn scale_memory(options: &mut Options, shape: &Shape) {
    let resources = &mut options.resources;
    let cpu_milli = resources.cpus.unwrap_or(DEFAULT_CPU_MILLI);
    let scaled = shape.memory(cpu_milli, resources.gpus.unwrap_or_default());
    resources.mem = resources.mem.or(scaled);
}

fn script_kind(streams: Streams, shape: &Shape) -> ScriptKind {
    match streams {
        Streams::Files => ScriptKind::Batch,
        Streams::Mirrored if shape.total() == 1 => ScriptKind::OnlyProcess,
        Streams::Mirrored => ScriptKind::Launcher,
    }
}

/// A setup with the script's directory and files.
fn files(
    given: &mut ParsedArgs,
    options: &Options,
    directory: String,
    streams: Streams,
) -> Result<ScriptSetup, OptionError> {
    let path = |name: String| match name.as_str() {
        "none" => "/dev/null".to_owned(),
        "all" if streams == Streams::Mirrored => String::new(),
        _ if name.starts_with('/') => name,
        _ => format!("{directory}/{name}"),
    };
    let default_output = match streams {
        Streams::Mirrored => None,
        Streams::Files if options.tasks.array.is_some() => Some("slurm-%A_%a.out".to_owned()),
        Streams::Files => Some("slurm-%j.out".to_owned()),
    };

    let output = given
        .take("output")
        .or(default_output)
        .map(path)
        .unwrap_or_default();
    let error = given
        .take("error")
        .map(path)
        .filter(|error| *error != output);
    let input = given.take("input").map(path);

    Ok(ScriptSetup {
        directory,
        output,
        error: error.unwrap_or_default(),
        input: input.unwrap_or_default(),
        append: read(given, "open-mode", appends)?.unwrap_or_default(),
        ..ScriptSetup::default()
    })
}

/// The value of `--open-mode`.
fn appends(mode: &str) -> Result<bool, Malformed> {
    match mode {
        "append" | "a" => Ok(true),
        "truncate" | "t" => Ok(false),
        _ => Err(Malformed::new(format!(
            "expected `append` or `truncate`, not `{mode}`"
        ))),
    }
}

/// Applies `--signal` and `--requeue`. Returns the variable for a signal that goes to the steps.
fn take_signals(
    given: &mut ParsedArgs,
    setup: &mut ScriptSetup,
    options: &mut Options,
) -> Result<Variables, OptionError> {
    let signal = read(given, "signal", slurm::signal)?;

    // `--signal` implies `--requeue`: a warned script typically saves its work and asks to be restarted.
    let may_ask = given.flag("requeue") || signal.is_some();
    setup.requeue = may_ask && !options.at_most_once;
    if setup.requeue {
        options.requeue_exit = Some(REQUEUE_CODE);
    }

    let Some(slurm::Signal {
        batch,
        name,
        seconds,
    }) = signal
    else {
        return Ok(Vec::new());
    };
    if batch {
        setup.warning = Some((seconds, name));
        return Ok(Vec::new());
    }
    Ok(vec![(step::SIGNAL, format!("{name}@{seconds}"))])
}

/// The variables by which steps, `scontrol` and `squeue` learn the job's directory and files.
fn recorded_files(setup: &ScriptSetup) -> Variables {
    let open_mode = if setup.append { "a" } else { "" };
    let mut variables = vec![
        (WORK_DIR, setup.directory.clone()),
        (STDOUT, setup.output.clone()),
        (STDERR, setup.error.clone()),
        (STDIN, setup.input.clone()),
        (step::OPEN_MODE, open_mode.to_owned()),
    ];
    variables.retain(|(_, value)| !value.is_empty());
    variables
}
