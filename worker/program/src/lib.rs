//! `millgrid-worker`: the agent of one worker, and, as `millgrid-worker keeper`, the parent of its tasks.
//!
//! This crate is compiled without optimisation. It holds what no figure depends on: the command line, the checks of the
//! configuration, and the worker's certificate.

#![deny(missing_docs)]

mod certificate;
mod config;
mod joining;
mod pythons;

use std::{path::PathBuf, process::ExitCode};

use clap::{Parser, Subcommand};
use millgrid_worker::config::Config;
use settings::{
    log::{self, EnvFilter},
    worker::Keys,
};

use joining::Grounds;

/// The name by which log filters select this file's lines.
const LOG_TARGET: &str = "millgrid_worker";
/// The exit code for an invalid configuration.
const EXIT_CONFIG: u8 = 2;

/// Runs the tasks of a Millgrid grid on this machine.
#[derive(Parser)]
#[command(name = "millgrid-worker", version)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Keys,
}

#[derive(Subcommand)]
enum Command {
    /// Be the parent of the tasks of the worker whose state is in a directory. Started by the agent.
    Keeper {
        /// The worker's state directory.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Parse the layer of an image on standard input, without any rights. Started by the agent.
    #[command(hide = true)]
    Unpack {
        /// The user to become; 0 keeps the caller's.
        user: u32,
        /// The bytes of the layer.
        size: u64,
    },
}

/// Runs the program.
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.command {
        Some(Command::Keeper { dir }) => match worker_keeper::run(&dir) {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => {
                eprintln!("millgrid-worker keeper: {failure}");
                ExitCode::FAILURE
            }
        },
        Some(Command::Unpack { user, size }) => {
            millgrid_worker::unpack(user, size).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
        }
        None => match config::read(&arguments.flags) {
            Ok((config, grounds)) => run(config, grounds),
            Err(problem) => {
                eprintln!("millgrid-worker: {problem}");
                ExitCode::from(EXIT_CONFIG)
            }
        },
    }
}

fn run(config: Config, grounds: Option<Grounds>) -> ExitCode {
    let filter = EnvFilter::try_from_env("MILLGRID_LOG").unwrap_or_else(|_| EnvFilter::new("info"));
    log::start(filter, config.log);
    tracing::info!(target: LOG_TARGET, config = %config.redacted(), "starts");
    certificate::look_at(&config.cert_pem);
    if grounds.is_some() {
        joining::warn_of_labels(&config);
    }
    let renewal = Box::pin(joining::keep_fresh(config.endpoints.clone(), config.files.clone(), grounds));
    match millgrid_worker::serve(config, renewal) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(target: LOG_TARGET, "{error:#}");
            ExitCode::FAILURE
        }
    }
}
