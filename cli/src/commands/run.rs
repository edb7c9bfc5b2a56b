//! `millgrid run`

use std::{path::PathBuf, slice};

use clap::builder::FalseyValueParser;
use cli_base::{
    connection::context::Context,
    failure::Failure,
    tracking::input,
    view::times::{local, moment},
};
use proto::v1::{Job, JobSpec};
use submission::{
    build::{self, Positionals, PreparedJob},
    fetch_directory, image,
    options::Options,
    send,
};

use super::{
    job::fetch,
    submit,
    task::forward::{self, Listener, Ports},
};

/// Arguments of run.
#[derive(Debug, Clone, clap::Args)]
#[command(
    next_help_heading = "Job",
    override_usage = "millgrid run [OPTIONS] -- COMMAND...\n       millgrid run [OPTIONS] SCRIPT|- [ARGUMENTS]...",
    before_help = "Examples:
  millgrid run -- uname -a
  millgrid run --cpus 4 --mem 8G -- ./solve
  millgrid run --out '*.txt' --fetch results -- sh -c 'date > now.txt'
  millgrid run -- sort < names.txt
  millgrid run --array 0-9 -- echo {index}"
)]
pub struct Args {
    #[command(flatten)]
    options: Options,
    /// Don't read standard input; the task gets an empty one
    #[arg(short = 'n', long, env = "MILLGRID_SUBMIT_NO_STDIN", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Job")]
    no_stdin: bool,
    /// Idempotency key: submitting again with the same ID returns the same job
    #[arg(long, value_name = "ID", help_heading = "Job")]
    request_id: Option<String>,
    /// Download the job's outputs into this directory when it ends
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_FETCH",
        hide_env = true,
        value_name = "DIR",
        help_heading = "Inputs and outputs"
    )]
    fetch: Option<PathBuf>,
    /// Make a port of the task available on this machine, e.g. for Jupyter; may be repeated
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_FORWARD",
        hide_env = true,
        value_name = "[LOCAL:]PORT",
        help_heading = "Job"
    )]
    forward: Vec<Ports>,
    /// Script to upload and run (- is stdin), and its arguments
    #[arg(value_name = "SCRIPT", help_heading = "Job")]
    script: Vec<String>,
    /// Command to run on a worker, and its arguments
    #[arg(last = true, value_name = "COMMAND", help_heading = "Job")]
    command: Vec<String>,
}

/// How a job is submitted and connected to this process.
struct MirrorOptions {
    request_id: Option<String>,
    /// Whether this process's standard input is free to be passed to the task.
    offers_stdin: bool,
    /// The task's ports that are forwarded while it runs.
    ports: Vec<Ports>,
}

/// A job that was mirrored to its end.
struct EndedJob {
    job: Job,
    exit_code: u8,
}

/// Submits a job, mirrors what its tasks write, and returns their exit code.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let is_script_on_stdin = args.script.first().is_some_and(|script| script == "-");
    let is_stdin_used = is_script_on_stdin || args.options.tasks.reads_stdin();

    let positionals = Positionals {
        script: args.script,
        command: args.command,
    };
    let mut prepared = build::build(args.options, positionals, context.config.queue.as_deref())?;
    send::place(&mut prepared, context).await?;
    for note in &prepared.notes {
        context.note(note);
    }

    if context.config.dev && can_start_in_any_directory(&prepared) {
        prepared.spec.chdir = current_directory()?;
    }

    if !args.forward.is_empty() && prepared.spec.array.is_some() {
        return Err(Failure::usage("forward", "an array has several tasks")
            .hint("submit it, and choose one with `millgrid task forward JOB.INDEX PORT`"));
    }
    let jobs = slice::from_ref(&prepared);
    fetch::check(args.fetch.as_deref(), jobs)?;
    if let Some(warning) = fetch_directory::warning(args.fetch.as_deref(), jobs) {
        context.note(&warning);
    }

    let options = MirrorOptions {
        request_id: args.request_id,
        offers_stdin: !is_stdin_used && !args.no_stdin,
        ports: ports_to_forward(args.forward, context),
    };
    let ended = submit_and_mirror(prepared, options, context).await?;
    fetch::at_end(args.fetch.as_deref(), &ended.job, ended.exit_code, context).await
}

/// Like [`run`], for a job that is already built. Its task may read this process's standard input.
pub async fn mirror(prepared: PreparedJob, context: &Context) -> Result<u8, Failure> {
    let options = MirrorOptions {
        request_id: None,
        offers_stdin: true,
        ports: Vec::new(),
    };
    let ended = submit_and_mirror(prepared, options, context).await?;
    Ok(ended.exit_code)
}

/// Whether nothing decides the task's working directory: no `--chdir`, no image, and no staged files, which are in the
/// attempt's own directory.
fn can_start_in_any_directory(prepared: &PreparedJob) -> bool {
    let spec = &prepared.spec;
    let has_staged_files = !spec.inputs.is_empty()
        || !spec.files.is_empty()
        || !spec.outputs.is_empty()
        || spec.checkpoint.is_some()
        || !prepared.sources.is_empty();

    spec.chdir.is_empty() && spec.image.is_none() && !has_staged_files
}

/// The ports of `--forward`. A task of the local grid shares this machine's ports, so its own can't be the local end.
fn ports_to_forward(given: Vec<Ports>, context: &Context) -> Vec<Ports> {
    if !context.config.dev {
        return given;
    }
    given.iter().map(|ports| ports.beside_task()).collect()
}

/// Submits a job, and until it ends prints its output and forwards standard input and ports.
async fn submit_and_mirror(
    mut prepared: PreparedJob,
    options: MirrorOptions,
    context: &Context,
) -> Result<EndedJob, Failure> {
    let takes_input = options.offers_stdin && can_pass_stdin(&prepared.spec, context);
    prepared.spec.takes_input = takes_input;

    let grid = context.patient_grid()?;
    let listeners = Listener::bind_all(&options.ports, &grid).await?;

    let has_image = prepared.spec.image.is_some();
    let job = send::send(prepared, options.request_id, &grid, context).await?;
    if has_image {
        image::note_unable_workers(job.id, &grid, context).await;
    }

    let stdin_forwarding =
        takes_input.then(|| input::Forwarding::start(&grid, job.id, context.globals.quiet));
    note_submitted(&job, &listeners, context);

    let followed = tokio::select! {
        followed = submit::follow_to_end(&job, &grid, context) => followed,
        never = forward::serve(&listeners, job.id, Some(0), &grid, context) => match never {},
    };
    if let Some(forwarding) = stdin_forwarding {
        forwarding.finish(followed.is_ok()).await;
    }

    let ended = match followed {
        Ok(ended) => ended,
        Err(failure) if takes_input => return Err(with_lost_stdin_hint(failure, job.id)),
        Err(failure) => return Err(failure),
    };
    let exit_code = submit::report_end(&ended, &grid, context).await?;
    Ok(EndedJob {
        job: ended,
        exit_code,
    })
}

/// Whether standard input has something for the task, and the job can take it. Tells the user if only `--reuse`
/// prevents that.
fn can_pass_stdin(spec: &JobSpec, context: &Context) -> bool {
    // Arrays and multi-node jobs get no standard input: each task would need all of it.
    let has_one_task = spec.array.is_none() && spec.nodes == 0;
    if !has_one_task || !input::is_pipe_or_file() {
        return false;
    }

    if spec.reuse {
        context.note(
            "standard input is not passed on with `--reuse`; give the task a file with `--in`",
        );
        return false;
    }
    true
}

/// Tells the user why a submitted job won't start at once, and where its ports are. With `-v`, also prints its ID.
fn note_submitted(job: &Job, listeners: &[Listener], context: &Context) {
    let id = job.id;
    if context.globals.verbose > 0 {
        context.note(&format!("job {id}"));
    }

    if job.held {
        context.note(&format!(
            "job {id} is held; release it with `millgrid job release {id}`"
        ));
    }
    if let Some(time) = moment(job.not_before) {
        context.note(&format!("job {id} waits until {}", local(Some(time))));
    }

    for listener in listeners {
        context.note(&format!(
            "forwarding {} to port {} of the task",
            listener.url(),
            listener.port
        ));
    }
}

/// Adds to a failure of this process that the job, which keeps running, loses its standard input.
fn with_lost_stdin_hint(failure: Failure, job_id: u64) -> Failure {
    // Any other failure is the job's own end, or tells that the grid is gone.
    if !matches!(failure, Failure::Interrupted { .. } | Failure::Local(_)) {
        return failure;
    }

    failure.hint(format!(
        "job {job_id} loses its standard input, and is cancelled once its task has waited a minute for more; pass `-n` for a \
         job that should keep running"
    ))
}

/// Tasks of a grid on this machine see the caller's files.
fn current_directory() -> Result<String, Failure> {
    let here = std::env::current_dir().map_err(|error| {
        Failure::local(format!("there is no current directory: {error}"))
            .hint("change to a directory that exists")
    })?;
    here.into_os_string().into_string().map_err(|path| {
        Failure::local(format!("the path {path:?} is not UTF-8"))
            .hint("name another directory with `--chdir`")
    })
}
