//! The commands of Slurm, for tools and users that know them: one program that acts by the name it is called by.
//!
//! Stdout and exit codes match those of Slurm's own commands, recorded in `tests/e2e/slurm/`. Options without a meaning here
//! are named on stderr, unless that is the same pipe or file as stdout. The query commands never name them.

mod accounting;
mod accounts;
mod batch;
mod cancel;
mod columns;
mod control;
mod environment;
mod exit_codes;
mod ignored;
pub mod install;
mod layout;
mod limits;
mod listing;
mod nodes;
mod option_variables;
mod pattern;
mod queue;
mod state;
mod step;
mod threads;
mod wrapper;

use std::{ffi::OsString, path::Path, process::ExitCode};

use clap::{Args, FromArgMatches};
use cli_base::{
    connection::{context::Context, globals::Globals},
    failure::Failure,
    terminal::tell,
};

/// The commands, by name.
pub const NAMES: [&str; 7] = [
    "sbatch", "srun", "squeue", "sacct", "scancel", "sinfo", "scontrol",
];

/// The output of `--version`. Tools infer features from it, so it names the Slurm release that is imitated.
const VERSION: &str = concat!(
    "slurm-wlm 22.05.8 (as millgrid ",
    env!("CARGO_PKG_VERSION"),
    " speaks it)"
);

/// Runs the command of Slurm that this program was called as; `None` under its own name.
pub fn called(arguments: &[OsString]) -> Option<ExitCode> {
    let program = Path::new(arguments.first()?).file_name()?.to_str()?;
    let name = NAMES
        .into_iter()
        .chain(accounts::NAMES)
        .find(|name| *name == program)?;
    let words = arguments[1..]
        .iter()
        .map(|word| word.to_str().map(str::to_owned))
        .collect::<Option<Vec<_>>>();
    let given = words.clone().unwrap_or_default();
    let ended = match words {
        Some(words) if words == ["--version"] || words == ["-V"] => {
            cli_base::view::output::line(VERSION).map(|()| 0)
        }
        Some(words) if accounts::NAMES.contains(&name) => accounts::run(name, &words),
        Some(words) => run(name, words),
        None => Err(Failure::usage("", "an argument is not UTF-8 text")),
    };
    Some(match ended {
        Ok(code) => ExitCode::from(code),
        Err(Failure::BrokenPipe) => ExitCode::SUCCESS,
        Err(failure) => {
            report(name, &failure);
            ExitCode::from(exit_codes::of_failure(name, given))
        }
    })
}

/// Writes an error in Slurm's manner.
fn report(name: &str, failure: &Failure) {
    tell!("{name}: error: {failure}");
    match failure.hint_text() {
        "" => tell!("Try \"{name} --help\" for more information"),
        hint => tell!("{name}: {hint}"),
    }
}

/// The answer to `--help`, if the arguments ask for it.
fn help(name: &str, words: &[String]) -> Option<String> {
    // To squeue and sinfo `-h` means no header.
    let has_short_help = !["squeue", "sinfo"].contains(&name);
    let wants_help =
        words == ["--help"] || words == ["--usage"] || (words == ["-h"] && has_short_help);
    if !wants_help {
        return None;
    }

    let all = [
        submission::sbatch::SYNTAX,
        step::SYNTAX,
        queue::SYNTAX,
        accounting::SYNTAX,
        cancel::SYNTAX,
        nodes::SYNTAX,
        control::SYNTAX,
    ];
    let syntax = all.iter().find(|syntax| syntax.program == name)?;
    Some(syntax.help() + &ignored::help(name))
}

fn run(name: &str, words: Vec<String>) -> Result<u8, Failure> {
    if let Some(help) = help(name, &words) {
        return cli_base::view::output::lines(help.lines()).map(|()| 0);
    }

    // A step may replace this process by its program, so it runs before any thread is started.
    let words = match name {
        "srun" => match step::inside(words)? {
            step::StepOutcome::Ended(code) => return Ok(code),
            step::StepOutcome::NotInside(words) => words,
        },
        _ => words,
    };

    let globals = globals()?;
    crate::log(&globals);
    crate::block_on(async {
        let context = Context::new(globals, crate::dev::DEFAULT_GRID)?;
        crate::renew_certificate(&context).await;
        match name {
            "sbatch" => batch::run(words, &context).await,
            "srun" => step::outside(words, &context).await,
            "squeue" => queue::run(words, &context).await,
            "sacct" => accounting::run(words, &context).await,
            "scancel" => cancel::run(words, &context).await,
            "sinfo" => nodes::run(words, &context).await,
            _ => control::run(words, &context).await,
        }
    })
}

/// The global options, from the environment and the configuration alone: Slurm's options don't name a grid.
fn globals() -> Result<Globals, Failure> {
    let parser = Globals::augment_args(clap::Command::new("slurm").no_binary_name(true));
    let matches = parser.try_get_matches_from(Vec::<OsString>::new());
    let globals = matches.and_then(|matches| Globals::from_arg_matches(&matches));
    let globals =
        globals.map_err(|error| Failure::usage("", cli_base::failure::usage::of(&error).0))?;
    // Slurm's commands have formats of their own.
    Ok(Globals {
        output: None,
        quiet: globals.quiet || submission::sbatch::getopt::are_streams_merged(),
        ..globals
    })
}
