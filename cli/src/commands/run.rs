//! `millgrid run`

use std::path::PathBuf;

use clap::builder::FalseyValueParser;
use proto::v1::Job;

use super::{
    job::fetch,
    submit,
    task::forward::{self, Listener, Ports},
};
use crate::{
    connection::context::Context,
    failure::Failure,
    submission::{
        build::{self, Positionals, PreparedJob},
        image,
        options::Options,
        send,
    },
    tracking::input,
    view::times::{local, moment},
};

/// Arguments of run.
#[derive(Debug, Clone, clap::Args)]
#[command(
    next_help_heading = "Job",
    override_usage = "millgrid run [OPTIONS] -- COMMAND...\n       millgrid run [OPTIONS] SCRIPT|- [ARGUMENTS]...",
    before_help = "Examples:
  millgrid run -- uname -a
  millgrid run --cpus 4 --mem 8G -- ./solve
  millgrid run -- sort < names.txt
  millgrid run --out '*.txt' --fetch results -- sh -c 'date > now.txt'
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

/// Submits, mirrors what the tasks write, and exits as they do.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let reads_stdin =
        args.script.first().is_some_and(|script| script == "-") || args.options.tasks.reads_stdin();
    let words = Positionals {
        script: args.script,
        command: args.command,
    };
    let mut built = build::build(args.options, words, context.config.queue.as_deref())?;
    send::place(&mut built, context).await?;
    built.notes.iter().for_each(|note| context.note(note));
    let spec = &mut built.spec;
    // Staged files are in the attempt's own directory, so a task that has any starts there.
    let staged = !(spec.inputs.is_empty()
        && spec.files.is_empty()
        && spec.outputs.is_empty()
        && spec.checkpoint.is_none());
    if context.config.dev
        && spec.chdir.is_empty()
        && !staged
        && built.sources.is_empty()
        && spec.image.is_none()
    {
        spec.chdir = current_directory()?;
    }
    if !args.forward.is_empty() && spec.array.is_some() {
        return Err(Failure::usage("forward", "an array has several tasks")
            .hint("submit it, and choose one with `millgrid task forward JOB.INDEX PORT`"));
    }
    fetch::check(args.fetch.as_deref(), std::slice::from_ref(&built))?;
    let ports = Vec::from_iter(args.forward.iter().map(|ports| {
        if context.config.dev {
            ports.beside_task()
        } else {
            *ports
        }
    }));
    let (job, code) = attend(
        built,
        args.request_id,
        !reads_stdin && !args.no_stdin,
        &ports,
        context,
    )
    .await?;
    fetch::at_end(args.fetch.as_deref(), &job, code, context).await
}

/// Submits a job, mirrors it, and exits as it does. With `takes_input` it reads what this process is given to read.
pub async fn mirror(
    built: PreparedJob,
    request_id: Option<String>,
    takes_input: bool,
    context: &Context,
) -> Result<u8, Failure> {
    Ok(attend(built, request_id, takes_input, &[], context)
        .await?
        .1)
}

/// Like [`mirror`], and forwards ports meanwhile. Returns the ended job and the exit code.
async fn attend(
    mut built: PreparedJob,
    request_id: Option<String>,
    takes_input: bool,
    ports: &[Ports],
    context: &Context,
) -> Result<(Job, u8), Failure> {
    // Arrays and multi-node jobs get no standard input: each task would need all of it.
    let takes_input = takes_input
        && built.spec.array.is_none()
        && built.spec.nodes == 0
        && input::is_pipe_or_file();
    if takes_input && built.spec.reuse {
        context.note(
            "standard input is not passed on with `--reuse`; give the task a file with `--in`",
        );
    }
    let takes_input = takes_input && !built.spec.reuse;
    built.spec.takes_input = takes_input;
    let grid = context.patient_grid()?;
    let listeners = Listener::bind_all(ports, &grid).await?;
    let has_image = built.spec.image.is_some();
    let job = send::send(built, request_id, &grid, context).await?;
    if has_image {
        image::note_unable_workers(job.id, &grid, context).await;
    }
    let forwarding =
        takes_input.then(|| input::Forwarding::start(&grid, job.id, context.globals.quiet));
    if context.globals.verbose > 0 {
        context.note(&format!("job {}", job.id));
    }
    if job.held {
        context.note(&format!(
            "job {0} is held; release it with `millgrid job release {0}`",
            job.id
        ));
    }
    if let Some(time) = moment(job.not_before) {
        context.note(&format!("job {} waits until {}", job.id, local(Some(time))));
    }
    for listener in &listeners {
        context.note(&format!(
            "forwarding {} to port {} of the task",
            listener.url(),
            listener.port
        ));
    }
    let ended = tokio::select! {
        ended = submit::follow_to_end(&job, &grid, context) => ended,
        never = forward::serve(&listeners, job.id, Some(0), &grid, context) => match never {},
    };
    if let Some(forwarding) = forwarding {
        forwarding.finish(ended.is_ok()).await;
    }
    let ended = ended.map_err(|failure| match failure {
        // Any other failure is the job's own end, or tells that the grid is gone.
        Failure::Interrupted { .. } | Failure::Local(_) if takes_input => failure.hint(format!(
            "job {} loses its standard input, and is cancelled once its task has waited a minute for more; pass `-n` for a \
             job that should keep running",
            job.id
        )),
        other => other,
    })?;
    let code = submit::finish(&ended, &grid, context).await?;
    Ok((ended, code))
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
