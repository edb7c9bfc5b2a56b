//! `cargo xtask prove`: the counts of `docs/guarantees.md`, from a long simulation and from real processes under faults.

use std::{
    process::{Command, ExitCode},
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use test_needs::Need;

use crate::{
    process::{self, Interrupt},
    python::Environment,
    test::simulation::Simulator,
    tools,
    workspace::{BINARIES, Workspace},
};

/// The lengths of the two parts.
#[derive(clap::Args)]
pub struct Options {
    /// Hours to simulate, followed by the search for every planted bug; 0 skips both
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u64).range(..=100_000))]
    simulated_hours: u64,
    /// Minutes of real processes under faults, which need root; 0 skips them
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=1_200))]
    minutes: u64,
    /// The seed of the faults of real processes [default: the time]
    #[arg(long)]
    seed: Option<u64>,
}

/// Runs both parts, and fails at the first broken guarantee.
pub fn run(
    workspace: &Workspace,
    interrupt: &Interrupt,
    options: &Options,
) -> anyhow::Result<ExitCode> {
    if options.minutes > 0 {
        // The sandbox takes the same capabilities as the partitions, and its probe works before `ip` is installed.
        Need::Sandbox
            .probe()
            .context("can't partition real processes; `--minutes 0` runs only the simulation")?;
    }

    workspace.build(
        BINARIES.into_iter().chain(["simulation", "proof"]),
        interrupt,
    )?;
    if options.simulated_hours > 0 {
        simulate(workspace, interrupt, options.simulated_hours)?;
    }
    if options.minutes == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    println!("== real processes");
    tools::apt(
        &[
            ("bindfs", "bindfs"),
            ("ip", "iproute2"),
            ("flock", "util-linux"),
            ("pg_virtualenv", "postgresql"),
        ],
        interrupt,
    )?;
    let python = Environment::with_package(workspace, "python-proof", interrupt)?.python;
    let seed = options
        .seed
        .unwrap_or(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
    // This script of Debian gives its command a temporary PostgreSQL server.
    let mut proof = Command::new("pg_virtualenv");
    proof
        .env_remove("PGPORT")
        .arg("-t")
        .arg(workspace.program("proof"))
        .arg("--accounting");
    proof.args([
        format!("--seconds={}", options.minutes * 60),
        format!("--seed={seed}"),
    ]);
    proof
        .arg("--python")
        .arg(python)
        .arg("--evidence")
        .arg(workspace.target.join("xtask/proof"));
    process::replace(proof)
}

fn simulate(workspace: &Workspace, interrupt: &Interrupt, hours: u64) -> anyhow::Result<()> {
    let simulator = Simulator {
        workspace,
        interrupt,
        cpu_meter: None,
    };
    println!("== simulation");
    print!(
        "{}",
        simulator.run(&["--minutes", &(hours * 60).to_string()], 0)?
    );
    let plants = simulator.plants()?;
    for plant in &plants {
        println!("`{plant}` breaks {}", simulator.find(plant)?);
    }
    println!("all {} planted bugs found", plants.len());
    Ok(())
}
