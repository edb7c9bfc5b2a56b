//! `millgrid`: the command line.
//!
//! A verb gets its arguments and a [`context::Context`], writes its results to stdout and everything else to
//! stderr, and ends with an exit code or a [`failure::Failure`].

#![cfg_attr(test, allow(clippy::unwrap_used))]
// These macros panic at a closed pipe; `output::line` and `terminal::tell!` don't.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod board;
mod colour;
mod config;
mod destination;
// All code that needs Linux is behind this module.
mod commands;
mod context;
#[cfg_attr(not(target_os = "linux"), path = "dev/unsupported.rs")]
mod dev;
mod diagnosis;
mod excerpt;
mod failure;
mod files;
mod follow;
mod globals;
mod grammar;
mod identity;
mod input;
mod local_user;
mod nested;
mod oidc;
mod outcome;
mod output;
mod progress;
mod reported;
mod review;
mod s3;
mod signals;
mod slurm;
mod submission;
mod table;
mod tail;
mod targets;
mod terminal;
#[cfg(test)]
mod tests;
mod user_state;
mod view;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, error::ErrorKind, parser::ValueSource};
use tracing_subscriber::EnvFilter;

use crate::{
    commands::{
        cancel, cluster, completions, cp, doctor, explain, job, license, login, logs, ls, man, pool, queue, retry,
        role, run, schema, secret, show, submit, support, token, version, wait, worker,
    },
    context::Context,
    failure::Failure,
    globals::{Format, Globals},
};

/// A batch-job grid that says why
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "millgrid",
    version,
    subcommand_required = true,
    arg_required_else_help = false,
    disable_help_subcommand = true,
    max_term_width = 120,
    before_help = "Examples:
  millgrid dev                                         # a grid on this machine
  millgrid run -- echo hello                           # run, mirror output and exit code
  millgrid submit --array 0-99 -- ./sim {index}        # prints the job's number
  millgrid ls   millgrid explain 42   millgrid logs -f 42"
)]
struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, clap::Subcommand)]
enum Verb {
    /// Submit a job, and print its number
    Submit(Box<submit::Args>),
    /// Submit, show what it writes, and exit as it does
    Run(Box<run::Args>),
    /// List jobs
    Ls(ls::Args),
    /// Show jobs and tasks
    Show(show::Args),
    /// Say why a job waits, why it failed, why there
    Explain(explain::Args),
    /// Show what tasks wrote
    Logs(logs::Args),
    /// Watch jobs, queues, workers, pools and logs on one screen
    Top(commands::top::Args),
    /// Wait for the end of jobs
    Wait(wait::Args),
    /// Cancel jobs or tasks
    Cancel(cancel::Args),
    /// Give ended tasks new attempts
    Retry(retry::Args),
    /// Hold, release, change, remove; outputs, fetch, export
    #[command(subcommand)]
    Job(job::Verb),
    /// Run a command or a shell beside a running task
    #[command(subcommand)]
    Task(commands::task::Verb),
    /// Inside a task: say how much of it is done
    Progress(commands::notify::Progress),
    /// Inside a task: say what it is doing
    Notify(commands::notify::Notify),
    /// Queues
    #[command(subcommand)]
    Queue(queue::Verb),
    /// Licenses that tasks share
    #[command(subcommand)]
    License(license::Verb),
    /// Workers
    #[command(subcommand)]
    Worker(worker::Verb),
    /// Machines that come and go with the work
    #[command(subcommand)]
    Pool(pool::Verb),
    /// Coordinators
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Come into a grid by a token
    Login(login::Args),
    /// Forget the certificate that login got
    #[command(before_help = "Examples:\n  millgrid logout")]
    Logout,
    /// Say who you are to the grid, and what you may do
    #[command(before_help = "Examples:\n  millgrid whoami")]
    Whoami,
    /// Tokens that let machines and people in
    #[command(subcommand)]
    Token(token::Verb),
    /// Who may do what
    #[command(subcommand)]
    Role(role::Verb),
    /// Who may have which secret in their jobs
    #[command(subcommand)]
    Secret(secret::Verb),
    /// Which folders of S3 your jobs may use
    Folders(commands::folders::Args),
    /// Which grid is meant
    #[command(subcommand)]
    Context(commands::context::Verb),
    /// Where each setting comes from
    #[command(subcommand)]
    Config(commands::config::Verb),
    /// A whole grid on this machine
    Dev(Box<dev::Args>),
    /// The commands of Slurm, for tools that know them
    #[command(subcommand)]
    Slurm(slurm::install::Verb),
    /// Copy files to and from S3
    Cp(cp::Args),
    /// Look at all that lies between this machine and a working grid
    Doctor(doctor::Args),
    /// Print what a report of a problem needs, as JSON, without secrets or the contents of jobs
    #[command(before_help = "Examples:\n  millgrid support-bundle > bundle.json")]
    SupportBundle,
    /// Write the manual pages into a folder
    Man(man::Args),
    /// Print what has a shell complete commands and options
    Completions(completions::Args),
    /// Print what a job file may say, as a JSON Schema
    #[command(subcommand)]
    Schema(schema::Verb),
    /// Say which release this is
    #[command(before_help = "Examples:\n  millgrid version")]
    Version,
}

/// Runs the program.
pub fn main() -> ExitCode {
    let arguments: Vec<std::ffi::OsString> = std::env::args_os().collect();
    if let Some(code) = slurm::called(&arguments) {
        return code;
    }
    let mut command = Cli::command();
    let parsed = command.try_get_matches_from_mut(&arguments).and_then(|matches| {
        let mut cli = Cli::from_arg_matches(&matches)?;
        let flags = matches.ids().filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine));
        cli.globals.flags = flags.map(ToString::to_string).collect();
        Ok(cli)
    });
    let words: Vec<String> = arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut cli = match parsed {
        Ok(cli) => cli,
        Err(error) => return misunderstood(&error, &command, &words),
    };
    if let Verb::Ls(args) = &cli.verb {
        cli.globals.quiet |= args.quiet;
    }
    cli.globals.writes_context = matches!(cli.verb, Verb::Login(_));
    // Lines on stderr would tear the screen of `top`, which reports trouble itself.
    if !matches!(cli.verb, Verb::Top(_)) {
        log(&cli.globals);
    }
    let mut json = is_json(cli.globals.output);
    ExitCode::from(block_on(dispatch(cli, &mut json)).unwrap_or_else(|failure| {
        failure.report(json, &diagnosis::verb_of(&command, &words).0);
        failure.exit_code()
    }))
}

/// Runs a command to its end, on threads that nobody waits for afterwards.
fn block_on(command: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::local(format!("can't start threads: {error}"))
            .hint("end some of your processes, or raise `ulimit -u` and `ulimit -n`")
    })?;
    let ended = runtime.block_on(command);
    // A read of stdin may be stuck in a thread of its own.
    runtime.shutdown_background();
    ended
}

/// Runs the verb; the result is the exit code. `json` says how a failure is to be written, and follows the configuration
/// once that is read.
async fn dispatch(Cli { globals, verb }: Cli, json: &mut bool) -> Result<u8, Failure> {
    let verb = match verb {
        // `dev` needs no configuration; it writes its own context, and reports its own failures.
        Verb::Dev(args) => return Ok(dev::run(*args, *json).await),
        // `context` selects the configuration, so it must work without one.
        Verb::Context(args) => return commands::context::run(args, &globals).map(|()| 0),
        Verb::Completions(args) => return completions::run(&args, &mut Cli::command()).await.map(|()| 0),
        Verb::Schema(args) => return schema::run(&args).map(|()| 0),
        Verb::Man(args) => return man::run(&args, Cli::command()).map(|()| 0),
        other => other,
    };
    let context = Context::new(globals, dev::DEFAULT_GRID)?;
    *json = is_json(context.config.output);
    if !matches!(verb, Verb::Login(_) | Verb::Logout | Verb::Slurm(_) | Verb::Cp(_) | Verb::Config(_) | Verb::Version) {
        context.renew().await;
    }
    // The verbs that return have exit codes of their own.
    let done = match verb {
        Verb::Submit(args) => return submit::run(*args, &context).await,
        Verb::Run(args) => return run::run(*args, &context).await,
        Verb::Ls(args) => ls::run(args, &context).await,
        Verb::Show(args) => show::run(args, &context).await,
        Verb::Explain(args) => explain::run(args, &context).await,
        Verb::Logs(args) => logs::run(args, &context).await,
        Verb::Top(args) => return commands::top::run(args, &context).await,
        Verb::Wait(args) => return wait::run(args, &context).await,
        Verb::Cancel(args) => return cancel::run(args, &context).await,
        Verb::Retry(args) => return retry::run(args, &context).await,
        Verb::Job(args) => return job::run(args, &context).await,
        Verb::Task(args) => return commands::task::run(args, &context).await,
        Verb::Progress(args) => commands::notify::progress(args, &context).await,
        Verb::Notify(args) => commands::notify::notify(args, &context).await,
        Verb::Queue(args) => queue::run(args, &context).await,
        Verb::License(args) => license::run(args, &context).await,
        Verb::Worker(args) => worker::run(args, &context).await,
        Verb::Pool(args) => pool::run(args, &context).await,
        Verb::Cluster(args) => cluster::run(args, &context).await,
        Verb::Login(args) => login::login(args, &context).await,
        Verb::Logout => login::logout(&context),
        Verb::Whoami => login::whoami(&context).await,
        Verb::Token(args) => token::run(args, &context).await,
        Verb::Role(args) => role::run(args, &context).await,
        Verb::Secret(args) => secret::run(args, &context).await,
        Verb::Folders(args) => commands::folders::run(args, &context).await,
        Verb::Slurm(args) => slurm::install::run(&args, &context),
        Verb::Cp(args) => cp::run(args, &context).await,
        Verb::Doctor(args) => return doctor::run(args, &context).await,
        Verb::Config(args) => commands::config::run(&args, &context),
        Verb::SupportBundle => support::run(&context).await,
        Verb::Dev(_) | Verb::Context(_) | Verb::Completions(_) | Verb::Schema(_) | Verb::Man(_) => {
            unreachable!("they were dealt with above")
        }
        Verb::Version => version::run(context.output),
    };
    done.map(|()| 0)
}

fn is_json(format: Option<Format>) -> bool {
    matches!(format, Some(Format::Json | Format::Jsonl))
}

/// Help goes to stdout; a mistake becomes one line and a hint.
fn misunderstood(error: &clap::Error, command: &clap::Command, words: &[String]) -> ExitCode {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        // A closed stdout is no error.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let (message, hint) = diagnosis::with_help(error, command, words);
    let failure = Failure::usage("", message).hint(hint);
    failure.report(diagnosis::asks_for_json(words), command.get_name());
    ExitCode::from(failure.exit_code())
}

/// Warnings of the client show by default: they are for people who wait.
fn log(globals: &Globals) {
    let level = match globals.verbose {
        _ if globals.quiet => "error",
        0 => "error,client=warn",
        1 => "warn,client=debug",
        _ => "debug",
    };
    let filter = EnvFilter::try_from_env("MILLGRID_LOG").unwrap_or_else(|_| EnvFilter::new(level));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| terminal::LogLines)
        .with_ansi(false)
        .with_level(globals.verbose > 0)
        .with_target(false)
        .without_time()
        .init();
}
