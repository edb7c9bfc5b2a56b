//! The options that only `sbatch` and `srun` apply: directory, files, environment and signals.

use cli_base::{
    failure::Failure,
    grammar::{needs::DEFAULT_CPU_MILLI, pairs::Variable, slurm},
};
use proto::template;
use submission::{
    options::Options,
    sbatch::{OptionError, Placement, Request, getopt::ParsedArgs, read, variables},
};

use super::super::{
    environment::Export,
    step,
    wrapper::{REQUEUE_CODE, STDERR, STDIN, STDOUT, ScriptSetup, WORK_DIR},
};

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
        let directory = given
            .take("chdir")
            .map_or(here.clone(), |directory| here.join(directory));
        let directory = directory
            .into_os_string()
            .into_string()
            .map_err(|path| Failure::local(format!("the path {path:?} is not UTF-8 text")))?;
        let gpus_per_task = given.get("gpus-per-task").unwrap_or_default().to_owned();
        let Request {
            mut options,
            shape,
            placement,
        } = Request::take(given).map_err(OptionError::into_failure)?;
        let shape = shape.fit(&mut options);
        let placement = Placement {
            needs_partition: true,
            shape,
            ..placement
        };
        options
            .name
            .get_or_insert_with(|| template::literal(name).into_owned());
        let scaled = shape.memory(
            options.resources.cpus.unwrap_or(DEFAULT_CPU_MILLI),
            options.resources.gpus.unwrap_or_default(),
        );
        options.resources.mem = options.resources.mem.or(scaled);
        options.env = variables::of_batch_script(&options, &shape, &here.to_string_lossy());
        let (setup, warning) = script_setup(given, &options, directory, streams)?;
        let export = read(given, "export", Export::parse)
            .map_err(OptionError::into_failure)?
            .unwrap_or_default();
        let ScriptSetup {
            directory,
            output,
            error,
            input,
            ..
        } = &setup;
        let texts = [
            (WORK_DIR, directory),
            (STDOUT, output),
            (STDERR, error),
            (STDIN, input),
            ("SLURM_GPUS_PER_TASK", &gpus_per_task),
        ];
        for (name, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            options.env.push(Variable::Given(
                name.to_owned(),
                template::literal(text).into_owned(),
            ));
        }
        if setup.requeue {
            options.requeue_exit = Some(REQUEUE_CODE);
        }
        if setup.append {
            options
                .env
                .push(Variable::Given(step::OPEN_MODE.to_owned(), "a".to_owned()));
        }
        if let Some(warning) = warning {
            options
                .env
                .push(Variable::Given(step::SIGNAL.to_owned(), warning));
        }
        Ok(Self {
            options,
            setup,
            export,
            processes: shape.total(),
            placement,
        })
    }
}

/// The script's setup, and the signal that steps are to get before the time limit.
fn script_setup(
    given: &mut ParsedArgs,
    options: &Options,
    directory: String,
    streams: Streams,
) -> Result<(ScriptSetup, Option<String>), Failure> {
    let file = |name: Option<String>| {
        name.map(|name| match name.as_str() {
            "none" => "/dev/null".to_owned(),
            "all" if streams == Streams::Mirrored => String::new(),
            _ if name.starts_with('/') => name,
            _ => format!("{directory}/{name}"),
        })
    };
    let default = match streams {
        Streams::Mirrored => None,
        Streams::Files if options.tasks.array.is_some() => Some("slurm-%A_%a.out".to_owned()),
        Streams::Files => Some("slurm-%j.out".to_owned()),
    };
    let output = file(given.take("output").or(default)).unwrap_or_default();
    let error = file(given.take("error"))
        .filter(|error| *error != output)
        .unwrap_or_default();
    let input = file(given.take("input")).unwrap_or_default();
    let append = match given.take("open-mode").as_deref() {
        None | Some("truncate" | "t") => false,
        Some("append" | "a") => true,
        Some(other) => {
            return Err(Failure::usage(
                "",
                format!("Invalid --open-mode specification: {other}"),
            ));
        }
    };
    let signal = read(given, "signal", slurm::signal).map_err(OptionError::into_failure)?;
    // `--signal` implies `--requeue`: a warned script typically saves its work and asks to be restarted.
    let requeue = (given.flag("requeue") | signal.is_some()) && !options.at_most_once;
    let (warning, steps) = match signal {
        Some(signal) if signal.batch => (Some((signal.seconds, signal.name)), None),
        Some(signal) => (None, Some(format!("{}@{}", signal.name, signal.seconds))),
        None => (None, None),
    };
    Ok((
        ScriptSetup {
            directory,
            output,
            error,
            input,
            append,
            warning,
            requeue,
        },
        steps,
    ))
}
