//! `millgrid`: the command line.
//!
//! A verb gets its arguments and a [`scope::Scope`], writes its results to stdout and everything else to
//! stderr, and ends with an exit code or a [`failure::Failure`].

#![cfg_attr(test, allow(clippy::unwrap_used))]
// These macros panic at a closed pipe; `output::line` and `terminal::tell!` don't.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod board;
mod colour;
mod config;
mod destination;
// All that needs Linux is behind this module.
#[cfg_attr(not(target_os = "linux"), path = "dev/unsupported.rs")]
mod dev;
mod diagnosis;
mod excerpt;
mod failure;
mod follow;
mod globals;
mod grammar;
mod identity;
mod input;
mod memory;
mod nested;
mod oidc;
mod outcome;
mod output;
mod progress;
mod reported;
mod review;
mod s3;
mod scope;
mod slurm;
mod submission;
mod table;
mod tail;
mod targets;
mod terminal;
#[cfg(test)]
mod tests;
mod verbs;
mod view;

use std::{io::IsTerminal, process::ExitCode};

use clap::{CommandFactory, FromArgMatches, error::ErrorKind, parser::ValueSource};
use tracing_subscriber::EnvFilter;

use crate::{
    failure::Failure,
    globals::{Format, Globals},
    scope::Scope,
    verbs::{
        cancel, cluster, completions, context, cp, doctor, explain, job, license, login, logs, ls, man, pool, queue,
        retry, role, run, schema, secret, show, submit, support, token, version, wait, worker,
    },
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
    Top(verbs::top::Args),
    /// Wait for the end of jobs
    Wait(wait::Args),
    /// Cancel jobs or tasks
    Cancel(cancel::Args),
    /// Give ended tasks new attempts
    Retry(retry::Args),
    /// Hold, release, change, remove; outputs, fetch, export
    Job(job::Args),
    /// Run a command or a shell beside a running task
    Task(verbs::task::Args),
    /// Inside a task: say how much of it is done
    Progress(verbs::notify::Progress),
    /// Inside a task: say what it is doing
    Notify(verbs::notify::Notify),
    /// Queues
    Queue(queue::Args),
    /// Licenses that tasks share
    License(license::Args),
    /// Workers
    Worker(worker::Args),
    /// Machines that come and go with the work
    Pool(pool::Args),
    /// Coordinators
    Cluster(cluster::Args),
    /// Come into a grid by a token
    Login(login::Args),
    /// Forget the certificate that login got
    #[command(before_help = "Examples:\n  millgrid logout")]
    Logout,
    /// Say who you are to the grid, and what you may do
    #[command(before_help = "Examples:\n  millgrid whoami")]
    Whoami,
    /// Tokens that let machines and people in
    Token(token::Args),
    /// Who may do what
    Role(role::Args),
    /// Who may have which secret in their jobs
    Secret(secret::Args),
    /// Which folders of S3 your jobs may use
    Folders(verbs::folders::Args),
    /// Which grid is meant
    Context(context::Args),
    /// Where each setting comes from
    Config(verbs::config::Args),
    /// A whole grid on this machine
    Dev(Box<dev::Args>),
    /// The commands of Slurm, for tools that know them
    Slurm(slurm::install::Args),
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
    Schema(schema::Args),
    /// Say which release this is
    #[command(before_help = "Examples:\n  millgrid version")]
    Version,
}

fn main() -> ExitCode {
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
    let json = cli.globals.output == Some(Format::Json);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let ended = match runtime {
        Ok(runtime) => {
            let ended = runtime.block_on(dispatch(cli));
            // A read of stdin may be stuck in a thread of its own.
            runtime.shutdown_background();
            ended
        }
        Err(error) => Err((
            Failure::local(format!("can't start threads: {error}"))
                .hint("end some of your processes, or raise `ulimit -u` and `ulimit -n`"),
            json,
        )),
    };
    match ended {
        Ok(code) => ExitCode::from(code),
        Err((failure, json)) => {
            failure.report(json, &diagnosis::verb_of(&command, &words).0);
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Runs the verb. A failure says, too, whether it is to be written as JSON.
async fn dispatch(cli: Cli) -> Result<u8, (Failure, bool)> {
    let Cli { globals, verb } = cli;
    let asked = globals.output;
    let verb = match verb {
        // `dev` needs no configuration; it writes its own context.
        Verb::Dev(args) => return start_dev(*args, is_json(asked)).await.map_err(|failure| (failure, is_json(asked))),
        // `context` selects the configuration, so it must work without one.
        Verb::Context(args) => {
            return context::run(args, &globals).map_err(|failure| (failure, is_json(asked)));
        }
        Verb::Completions(args) => {
            return completions::run(&args, &mut Cli::command()).await.map_err(|failure| (failure, is_json(asked)));
        }
        Verb::Schema(args) => return schema::run(&args).map_err(|failure| (failure, is_json(asked))),
        Verb::Man(args) => return man::run(&args, Cli::command()).map_err(|failure| (failure, is_json(asked))),
        other => other,
    };
    let scope = Scope::new(globals).map_err(|failure| (failure, is_json(asked)))?;
    let json = is_json(scope.config.output);
    if !matches!(verb, Verb::Login(_) | Verb::Logout | Verb::Slurm(_) | Verb::Cp(_) | Verb::Config(_) | Verb::Version) {
        scope.renew().await;
    }
    let done = match verb {
        Verb::Submit(args) => submit::run(*args, &scope).await,
        Verb::Run(args) => run::run(*args, &scope).await,
        Verb::Ls(args) => ls::run(args, &scope).await,
        Verb::Show(args) => show::run(args, &scope).await,
        Verb::Explain(args) => explain::run(args, &scope).await,
        Verb::Logs(args) => logs::run(args, &scope).await,
        Verb::Top(args) => verbs::top::run(args, &scope).await,
        Verb::Wait(args) => wait::run(args, &scope).await,
        Verb::Cancel(args) => cancel::run(args, &scope).await,
        Verb::Retry(args) => retry::run(args, &scope).await,
        Verb::Job(args) => job::run(args, &scope).await,
        Verb::Task(args) => verbs::task::run(args, &scope).await,
        Verb::Progress(args) => verbs::notify::progress(args, &scope).await,
        Verb::Notify(args) => verbs::notify::notify(args, &scope).await,
        Verb::Queue(args) => queue::run(args, &scope).await,
        Verb::License(args) => license::run(args, &scope).await,
        Verb::Worker(args) => worker::run(args, &scope).await,
        Verb::Pool(args) => pool::run(args, &scope).await,
        Verb::Cluster(args) => cluster::run(args, &scope).await,
        Verb::Login(args) => login::login(args, &scope).await,
        Verb::Logout => login::logout(&scope),
        Verb::Whoami => login::whoami(&scope).await,
        Verb::Token(args) => token::run(args, &scope).await,
        Verb::Role(args) => role::run(args, &scope).await,
        Verb::Secret(args) => secret::run(args, &scope).await,
        Verb::Folders(args) => verbs::folders::run(args, &scope).await,
        Verb::Slurm(args) => slurm::install::run(&args, &scope),
        Verb::Cp(args) => cp::run(args, &scope).await,
        Verb::Doctor(args) => doctor::run(args, &scope).await,
        Verb::Config(args) => verbs::config::run(&args, &scope),
        Verb::SupportBundle => support::run(&scope).await,
        Verb::Dev(_) | Verb::Context(_) | Verb::Completions(_) | Verb::Schema(_) | Verb::Man(_) => {
            unreachable!("they were dealt with above")
        }
        Verb::Version => version::run(scope.output),
    };
    done.map_err(|failure| (failure, json))
}

/// Runs `millgrid dev`, which reports its own failures and returns only an exit code.
async fn start_dev(mut args: dev::Args, json: bool) -> Result<u8, Failure> {
    args.json = json;
    let code = dev::run(args).await.map_err(|error| Failure::local(error.to_string()))?;
    Ok(u8::try_from(code).unwrap_or(1))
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
    let colour = std::io::stderr().is_terminal() && colour::is_wanted();
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        // A failure to write to stderr would be reported there, with a panic.
        .log_internal_errors(false)
        .with_ansi(colour)
        .with_level(globals.verbose > 0)
        .with_target(false)
        .without_time()
        .init();
}
