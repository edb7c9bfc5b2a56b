//! A job's options, on the command line, in the environment and in a script's `#MILLGRID` lines.

use std::path::PathBuf;

use clap::builder::FalseyValueParser;

use super::{
    image::Image, needs::Needs, nodes::Nodes, project::Project, retrying::RetryOptions, rows::source::SweepOptions,
};
use crate::grammar::{
    array::{self, Array},
    duration, moment,
    numbers::{self, AfterExit},
    pairs::{self, Variable},
    resources,
    selector::JobRef,
    staging::{self, StagedInput},
};

/// Options of submit and run. Environment: `MILLGRID_SUBMIT_<OPTION>`.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Options {
    /// Job name; it doesn't have to be unique [default: the program's name]
    #[arg(long, env = "MILLGRID_SUBMIT_NAME", hide_env = true, help_heading = "Job")]
    pub name: Option<String>,
    /// Queue to submit the job to
    #[arg(long, env = "MILLGRID_SUBMIT_QUEUE", hide_env = true, help_heading = "Job")]
    pub queue: Option<String>,
    /// CPUs per task, 0.001 or more [default: 1]
    #[arg(long, env = "MILLGRID_SUBMIT_CPUS", hide_env = true, value_parser = resources::cpu_milli, value_name = "N", allow_hyphen_values = true, help_heading = "Resources")]
    pub cpus: Option<u64>,
    /// Memory per task, e.g. 8G [default: not reserved]
    #[arg(long, env = "MILLGRID_SUBMIT_MEM", hide_env = true, value_parser = resources::mib, value_name = "SIZE", allow_hyphen_values = true, help_heading = "Resources")]
    pub mem: Option<u64>,
    /// GPUs per task
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_GPUS",
        hide_env = true,
        value_name = "N",
        allow_hyphen_values = true,
        help_heading = "Resources"
    )]
    pub gpus: Option<u32>,
    /// Scratch disk space per task, e.g. 50G
    #[arg(long, env = "MILLGRID_SUBMIT_SCRATCH", hide_env = true, value_parser = resources::gib, value_name = "SIZE", allow_hyphen_values = true, help_heading = "Resources")]
    pub scratch: Option<u64>,
    /// Time limit for each attempt, e.g. 1h30m [default: none]
    #[arg(long, env = "MILLGRID_SUBMIT_TIME", hide_env = true, value_parser = duration::parse, value_name = "TIME", allow_hyphen_values = true, help_heading = "Time limits")]
    pub time: Option<std::time::Duration>,
    /// Fail a task that hasn't started within this time, e.g. 1h [default: none]
    #[arg(long, env = "MILLGRID_SUBMIT_QUEUE_TIME", hide_env = true, value_parser = duration::parse, value_name = "TIME", allow_hyphen_values = true, help_heading = "Time limits")]
    pub queue_time: Option<std::time::Duration>,
    /// Time limit for the whole job, including waits and retries [default: none]
    #[arg(long, env = "MILLGRID_SUBMIT_TOTAL_TIME", hide_env = true, value_parser = duration::parse, value_name = "TIME", allow_hyphen_values = true, help_heading = "Time limits")]
    pub total_time: Option<std::time::Duration>,
    /// Time between SIGTERM and SIGKILL when a task is stopped [default: 30s]
    #[arg(long, env = "MILLGRID_SUBMIT_GRACE", hide_env = true, value_parser = duration::parse, value_name = "TIME", allow_hyphen_values = true, help_heading = "Time limits")]
    pub grace: Option<std::time::Duration>,
    /// Retry a failed task up to N times [default: 0]
    #[arg(long, env = "MILLGRID_SUBMIT_RETRIES", hide_env = true, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(u32).range(..=i64::from(proto::limits::RETRIES)), help_heading = "Retries")]
    pub retries: Option<u32>,
    /// What is tried again, when, and with how much memory.
    #[command(flatten)]
    pub retrying: RetryOptions,
    /// Where tasks may run, and what else they take.
    #[command(flatten)]
    pub needs: Needs,
    /// The nodes of a multi-node job.
    #[command(flatten)]
    pub nodes: Nodes,
    /// Add a label to the job; may be repeated
    #[arg(long, env = "MILLGRID_SUBMIT_LABEL", hide_env = true, value_parser = pairs::label, value_name = "KEY=VALUE", help_heading = "Job")]
    pub label: Vec<(String, String)>,
    /// Set an environment variable, or copy NAME from your environment; may be repeated
    #[arg(long, env = "MILLGRID_SUBMIT_ENV", hide_env = true, value_parser = pairs::variable, value_name = "NAME[=VALUE]", help_heading = "Environment")]
    pub env: Vec<Variable>,
    /// Set an environment variable from a secret: NAME=ssm:/PATH, or NAME=file:NAME for a file on the worker; may be repeated
    #[arg(long, env = "MILLGRID_SUBMIT_SECRET", hide_env = true, value_parser = pairs::secret, value_name = "NAME=SOURCE", help_heading = "Environment")]
    pub secret: Vec<(String, String)>,
    /// Priority from -1000 to 1000; higher runs first [default: 0]
    #[arg(long, env = "MILLGRID_SUBMIT_PRIORITY", hide_env = true, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(i32).range(-1000..=1000), help_heading = "Job")]
    pub priority: Option<i32>,
    /// Run a task for each {index} in A-B[:STEP],...[%N]; %N runs at most N at once
    #[arg(long, env = "MILLGRID_SUBMIT_ARRAY", hide_env = true, value_parser = array::parse, value_name = "RANGES", allow_hyphen_values = true, help_heading = "Arrays and sweeps")]
    pub array: Option<Array>,
    /// Run a task for each {line} of a file; - is stdin
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_EACH_LINE",
        hide_env = true,
        value_name = "FILE",
        help_heading = "Arrays and sweeps"
    )]
    pub each_line: Option<PathBuf>,
    /// Other things that have a task for each row.
    #[command(flatten)]
    pub sweeping: SweepOptions,
    /// Stage an input: s3://bucket/key, job:41/PATH, https://HOST/PATH#sha256=HEX or a local file or directory; may be repeated
    #[arg(long = "in", env = "MILLGRID_SUBMIT_IN", hide_env = true, value_parser = staging::input, value_name = "SRC[:DST]", help_heading = "Inputs and outputs")]
    pub input: Vec<StagedInput>,
    /// Upload matching files when the task succeeds, GLOB=s3://bucket/prefix/; may be repeated
    #[arg(id = "out", long = "out", env = "MILLGRID_SUBMIT_OUT", hide_env = true, value_parser = staging::output, value_name = "GLOB=PREFIX", help_heading = "Inputs and outputs")]
    pub output: Vec<proto::v1::Output>,
    /// Add an output that may match no files; without a value, make all outputs optional
    #[arg(long, env = "MILLGRID_SUBMIT_OUT_OPTIONAL", hide_env = true, value_name = "GLOB=PREFIX", num_args = 0..=1, default_missing_value = "", help_heading = "Inputs and outputs")]
    pub out_optional: Vec<String>,
    /// Add an output that is uploaded while the task runs and published when it succeeds; without a value, stream all outputs
    #[arg(long, env = "MILLGRID_SUBMIT_OUT_STREAM", hide_env = true, value_name = "GLOB=PREFIX", num_args = 0..=1, default_missing_value = "", help_heading = "Inputs and outputs")]
    pub out_stream: Vec<String>,
    /// Save this directory every TIME and when the task is stopped, and restore it for the next attempt [default: every 5m]
    #[arg(long, env = "MILLGRID_SUBMIT_CHECKPOINT", hide_env = true, value_parser = staging::checkpoint, value_name = "DIR[:TIME]", help_heading = "Retries")]
    pub checkpoint: Option<proto::v1::Checkpoint>,
    /// Requeue a task that exits with this code, e.g. 85, without using a retry; at most 1000 times
    #[arg(long, env = "MILLGRID_SUBMIT_REQUEUE_EXIT", hide_env = true, value_name = "CODE", allow_hyphen_values = true, value_parser = clap::value_parser!(u32).range(1..=255), help_heading = "Retries")]
    pub requeue_exit: Option<u32>,
    /// Start after these jobs have succeeded
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_AFTER",
        hide_env = true,
        value_name = "JOB,...",
        value_delimiter = ',',
        help_heading = "Dependencies"
    )]
    pub after: Vec<JobRef>,
    /// Start after these jobs have ended, whatever their result
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_AFTER_ANY",
        hide_env = true,
        value_name = "JOB,...",
        value_delimiter = ',',
        help_heading = "Dependencies"
    )]
    pub after_any: Vec<JobRef>,
    /// Start after these jobs have failed
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_AFTER_FAILED",
        hide_env = true,
        value_name = "JOB,...",
        value_delimiter = ',',
        help_heading = "Dependencies"
    )]
    pub after_failed: Vec<JobRef>,
    /// Start after a job has ended with one of these exit codes (0 is success); may be repeated
    #[arg(long, env = "MILLGRID_SUBMIT_AFTER_EXIT", hide_env = true, value_parser = numbers::after_exit, value_name = "JOB=CODE,...", help_heading = "Dependencies")]
    pub after_exit: Vec<AfterExit>,
    /// Start each task after the task at the same position in these arrays has succeeded; the sizes must match
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_AFTER_ELEMENT",
        hide_env = true,
        value_name = "JOB,...",
        value_delimiter = ',',
        help_heading = "Dependencies"
    )]
    pub after_element: Vec<JobRef>,
    /// Run at most N tasks at once
    #[arg(long, env = "MILLGRID_SUBMIT_MAX_RUNNING", hide_env = true, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(u32).range(1..), help_heading = "Arrays and sweeps")]
    pub max_running: Option<u32>,
    /// Stop the job once N of its tasks have failed
    #[arg(long, env = "MILLGRID_SUBMIT_MAX_FAILURES", hide_env = true, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(u32).range(1..), help_heading = "Arrays and sweeps")]
    pub max_failures: Option<u32>,
    /// Skip a task and reuse the outputs of your earlier one with the same command, inputs and environment
    #[arg(long, env = "MILLGRID_SUBMIT_REUSE", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Inputs and outputs")]
    pub reuse: bool,
    /// Never start a task twice, even if its worker is lost
    #[arg(long, env = "MILLGRID_SUBMIT_AT_MOST_ONCE", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Retries")]
    pub at_most_once: bool,
    /// Submit the job on hold, until `millgrid job release`
    #[arg(long, env = "MILLGRID_SUBMIT_HOLD", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Job")]
    pub hold: bool,
    /// Start no earlier than this: 2027-01-04T06:00Z, a local time such as 18:00, or a delay such as +2h
    #[arg(long, env = "MILLGRID_SUBMIT_AT", hide_env = true, value_parser = moment::parse, value_name = "WHEN", help_heading = "Job")]
    pub at: Option<jiff::Timestamp>,
    /// Working directory on the worker [default: a new one for each attempt]
    #[arg(long, env = "MILLGRID_SUBMIT_CHDIR", hide_env = true, value_name = "DIR", help_heading = "Environment")]
    pub chdir: Option<String>,
    /// The directory that goes with the job, and its Python environment.
    #[command(flatten)]
    pub project: Project,
    /// The image to run in.
    #[command(flatten)]
    pub image: Image,
    /// Whether the job is part of a schedule, and so has the placeholder `{slot}`.
    #[arg(skip)]
    pub scheduled: bool,
}

impl Options {
    /// Whether the rows come from stdin.
    pub fn reads_stdin(&self) -> bool {
        let files = [&self.each_line, &self.sweeping.each_csv, &self.sweeping.each_jsonl];
        files.into_iter().flatten().any(|file| file.as_os_str() == "-")
    }

    /// Whether the options ask for an array of tasks.
    pub fn is_array(&self) -> bool {
        self.array.is_some() || self.each_line.is_some() || self.sweeping.is_given()
    }

    /// Merges these options with the script's; these take precedence. Labels and variables are merged by name.
    pub fn over(self, mut script: Self) -> Self {
        // An array here replaces a sweep there, and the other way round.
        let sweeps = self.is_array();
        // The limit on running tasks can be given in two ways.
        match (&self.array, &mut script.array) {
            (Some(Array { max_running: Some(_), .. }), _) => script.max_running = None,
            (None, Some(array)) if self.max_running.is_some() => array.max_running = None,
            _ => {}
        }
        let list = |mine: Vec<JobRef>, theirs: Vec<JobRef>| if mine.is_empty() { theirs } else { mine };
        let mut label = script.label;
        label.extend(self.label);
        let mut env = script.env;
        env.retain(|theirs| !self.env.iter().any(|mine| mine.name() == theirs.name()));
        env.extend(self.env);
        let mut secret = script.secret;
        secret.retain(|(theirs, _)| !self.secret.iter().any(|(mine, _)| mine == theirs));
        secret.extend(self.secret);
        Self {
            name: self.name.or(script.name),
            queue: self.queue.or(script.queue),
            cpus: self.cpus.or(script.cpus),
            mem: self.mem.or(script.mem),
            gpus: self.gpus.or(script.gpus),
            scratch: self.scratch.or(script.scratch),
            time: self.time.or(script.time),
            queue_time: self.queue_time.or(script.queue_time),
            total_time: self.total_time.or(script.total_time),
            grace: self.grace.or(script.grace),
            retries: self.retries.or(script.retries),
            retrying: self.retrying.over(script.retrying),
            needs: self.needs.over(script.needs),
            nodes: self.nodes.over(script.nodes),
            label,
            env,
            secret,
            priority: self.priority.or(script.priority),
            array: if sweeps { self.array } else { script.array },
            each_line: if sweeps { self.each_line } else { script.each_line },
            sweeping: if sweeps { self.sweeping } else { script.sweeping.with_form_of(&self.sweeping) },
            input: if self.input.is_empty() { script.input } else { self.input },
            output: if self.output.is_empty() { script.output } else { self.output },
            out_optional: if self.out_optional.is_empty() { script.out_optional } else { self.out_optional },
            out_stream: if self.out_stream.is_empty() { script.out_stream } else { self.out_stream },
            checkpoint: self.checkpoint.or(script.checkpoint),
            requeue_exit: self.requeue_exit.or(script.requeue_exit),
            after: list(self.after, script.after),
            after_any: list(self.after_any, script.after_any),
            after_failed: list(self.after_failed, script.after_failed),
            after_exit: if self.after_exit.is_empty() { script.after_exit } else { self.after_exit },
            after_element: list(self.after_element, script.after_element),
            max_running: self.max_running.or(script.max_running),
            max_failures: self.max_failures.or(script.max_failures),
            reuse: self.reuse || script.reuse,
            at_most_once: self.at_most_once || script.at_most_once,
            hold: self.hold || script.hold,
            at: self.at.or(script.at),
            chdir: self.chdir.or(script.chdir),
            project: self.project.over(script.project),
            image: self.image.over(script.image),
            scheduled: self.scheduled,
        }
    }
}
