//! The project's own commands, run as `cargo xtask COMMAND`.

mod bench;
mod checksums;
mod commit;
mod cpu_time;
mod cross;
mod demo;
mod docs;
mod estimate;
mod fuzz;
mod image;
mod install;
mod lock;
mod package;
mod process;
mod prove;
mod python;
mod test;
mod tidy;
mod tools;
mod ui;
mod upgrade;
mod wheel;
mod workspace;

use std::{ffi::OsString, path::PathBuf, process::ExitCode};

use anyhow::ensure;
use clap::{Parser, Subcommand};

use crate::{
    cross::{Target, WithTarget},
    process::Interrupt,
    workspace::{Profile, Workspace},
};

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    bin_name = "cargo xtask",
    about = "The project's own commands"
)]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a replicated grid here, run a real job on it, kill its leader in the middle, show the result
    Demo(demo::Options),
    /// Run every test that CI runs; the last line is `N passed, N failed`, with `, N skipped` if any were
    Test(test::Options),
    /// Run the tests that are too slow or heavy for CI
    Soak {
        /// Run this step alone; may be given several times
        #[arg(long, value_name = "STEP")]
        only: Vec<String>,
        /// Run only tests with this in their name
        filter: Option<String>,
    },
    /// Format the sources
    Fix,
    /// Regenerate the reference pages, and build the manual into target/site
    Docs,
    /// Build the dashboard's page into cli/ui/dist; needs Node.js
    Ui,
    /// Lock the versions of the Python tools and test dependencies, in xtask/python/locks
    Lock(lock::Options),
    /// Record the public interface of a release, for the test step `compat`
    RecordInterface {
        /// A checkout of the released commit
        checkout: PathBuf,
        /// The directory of its four built programs
        programs: PathBuf,
    },
    /// Run the benchmarks of docs/benchmarks.md
    Bench(WithTarget<bench::Options>),
    /// Check the guarantees by a long simulation and an hour of real processes under random faults. Needs root
    Prove(WithTarget<prove::Options>),
    /// Run the whole grid on one thread from a seed, with faults
    Simulate {
        /// --seed S, --seeds N, --minutes M, --plant BUG, --plant list, --until INVARIANTS, --scenario NAME, --twice, --digests
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Fuzz the parsers of external input: requests, ranges, placeholders, the keeper's messages
    Fuzz(fuzz::Options),
    /// Build two wheels: the Python package, and the programs for `pip install`
    Wheel(WithTarget<package::Options>),
    /// Build a release: a tarball and a Debian package, with a bill of materials and checksums
    Package(WithTarget<package::Options>),
    /// Build the container image as an OCI archive; needs Debian or Ubuntu, but no root and no daemon
    Image(WithTarget<image::Options>),
    /// Upgrade a busy grid from a released commit to this checkout, and check that nothing is lost
    UpgradeTest(upgrade::Options),
    /// Run a grid on an emulated AWS: pools, Spot interruptions, a lost zone, a lost disk, an upgrade, a restore. Needs root
    Day {
        /// Tasks in all, each with an input and an output on S3
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(100..=100_000))]
        tasks: u32,
        /// Have AWS refuse `LaunchInstances`, so that the pool grows by its desired capacity
        #[arg(long)]
        fallback: bool,
    },
    /// Build, and put the programs on the PATH
    Install(WithTarget<install::Options>),
    /// Run a command, and write its CPU time to a file. Started by `test` and `soak`
    #[command(hide = true)]
    Measure {
        report: PathBuf,
        #[arg(last = true)]
        command: Vec<OsString>,
    },
}

impl Command {
    fn profile(&self) -> Profile {
        match self {
            Self::Demo(_) | Self::Fuzz(_) => Profile::Dev,
            Self::Install(_) | Self::Bench(_) | Self::Prove(_) => Profile::Release,
            Self::Test(options) if options.release => Profile::Release,
            Self::Package(_) | Self::Wheel(_) | Self::Image(_) => Profile::Dist,
            _ => Profile::Ci,
        }
    }

    /// The command's `--target`. Fails if the command needs programs that run here, and the target's wouldn't.
    fn target(&self) -> anyhow::Result<Option<Target>> {
        match *self {
            Self::Package(WithTarget { target, .. })
            | Self::Wheel(WithTarget { target, .. })
            | Self::Image(WithTarget { target, .. }) => Ok(target),
            Self::Install(WithTarget { target, .. })
            | Self::Bench(WithTarget { target, .. })
            | Self::Prove(WithTarget { target, .. }) => {
                ensure!(
                    target.is_none_or(Target::runs_here),
                    "this machine can't run the programs of that --target; only `package`, `wheel` and `image` build for other machines"
                );
                Ok(target)
            }
            _ => Ok(None),
        }
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    match run(options.command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    if let Command::Measure { report, command } = &command {
        return cpu_time::run(report, command);
    }

    let workspace = Workspace {
        cross: command.target()?,
        ..Workspace::open(command.profile())?
    };
    let interrupt = Interrupt::register()?;
    if let Some(target) = workspace.cross {
        target.require_std(&interrupt)?;
    }
    match command {
        Command::Demo(options) => demo::run(&workspace, &interrupt, &options),
        Command::Test(options) => test::run(&workspace, &interrupt, &options),
        Command::Soak { only, filter } => {
            test::soak(&workspace, &interrupt, &only, filter.as_deref())
        }
        Command::Fix => fix(&workspace, &interrupt),
        Command::Docs => docs::run(&workspace, &interrupt),
        Command::Ui => ui::run(&workspace, &interrupt),
        Command::Lock(options) => lock::run(&workspace, &interrupt, &options),
        Command::RecordInterface { checkout, programs } => {
            test::compat::record(&workspace, &interrupt, &checkout, &programs)
        }
        Command::Bench(WithTarget { options, .. }) => bench::run(&workspace, &interrupt, &options),
        Command::Prove(WithTarget { options, .. }) => prove::run(&workspace, &interrupt, &options),
        Command::Simulate { arguments } => {
            let mut simulate = workspace.built("simulation", &interrupt)?;
            simulate.args(arguments);
            process::replace(simulate)
        }
        Command::Fuzz(options) => fuzz::run(&workspace, &interrupt, &options),
        Command::Wheel(WithTarget { options, .. }) => wheel::run(&workspace, &interrupt, &options),
        Command::Package(WithTarget { options, .. }) => {
            package::run(&workspace, &interrupt, &options)
        }
        Command::Image(WithTarget { options, .. }) => image::run(&workspace, &interrupt, options),
        Command::UpgradeTest(options) => upgrade::run(&workspace, &interrupt, &options),
        Command::Day { tasks, fallback } => {
            test::day(&workspace, &interrupt, test::Day { tasks, fallback })
        }
        Command::Install(WithTarget { options, .. }) => {
            install::run(&workspace, &interrupt, &options)
        }
        Command::Measure { .. } => unreachable!("it needs no workspace, and has run above"),
    }
}

fn fix(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<ExitCode> {
    process::output(&mut workspace.cargo(["fmt", "--all"]), interrupt)?;
    let mut ruff = test::ruff::environment(workspace, interrupt)?.command([
        "-m",
        "ruff",
        "format",
        "--no-cache",
    ]);
    ruff.current_dir(&workspace.root);
    process::replace(ruff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_that_ship_or_are_measured_are_optimised_and_the_others_have_checks() {
        let profile = |command: &str| {
            let words = ["xtask"].into_iter().chain(command.split(' '));
            Options::parse_from(words).command.profile()
        };
        assert_eq!(
            ["package", "wheel", "image"].map(profile),
            [Profile::Dist; 3]
        );
        assert_eq!(
            ["install", "bench", "prove", "test --release --only ui"].map(profile),
            [Profile::Release; 4]
        );
        assert_eq!(
            ["test", "soak", "day", "simulate"].map(profile),
            [Profile::Ci; 4]
        );
        assert_eq!(profile("demo"), Profile::Dev);
    }

    #[test]
    fn a_target_has_its_own_directory_and_a_foreign_one_can_only_be_packed() -> anyhow::Result<()> {
        let parse = |command, target: &str| {
            Options::try_parse_from(["xtask", command, "--target", target])?
                .command
                .target()
        };
        for target in [Target::Amd64, Target::Arm64] {
            for command in ["package", "wheel", "image"] {
                assert_eq!(
                    [
                        parse(command, target.name())?,
                        parse(command, &target.triple())?
                    ],
                    [Some(target); 2]
                );
            }
            for command in ["install", "bench", "prove"] {
                assert_eq!(
                    parse(command, target.name()).ok(),
                    target.runs_here().then_some(Some(target))
                );
            }
        }
        let workspace = Workspace {
            cross: Some(Target::Arm64),
            ..Workspace::open(Profile::Release)?
        };
        assert_eq!(
            workspace.programs(),
            workspace.target.join("aarch64-unknown-linux-gnu/release")
        );
        Ok(())
    }
}
