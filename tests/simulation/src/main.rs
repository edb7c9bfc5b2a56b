//! `simulation`: seeds, one after the other, until one breaks an invariant.

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use simulation::{Figures, Plant, Scenario};

/// Runs a whole grid on one thread, from a seed, with faults.
#[derive(Debug, Parser)]
#[command(
    name = "simulation",
    after_help = "Exit codes: 0 no invariant broke, 1 one did, 2 usage."
)]
struct Arguments {
    /// Run this seed alone.
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    seed: Option<u64>,
    /// Run so many seeds, from 0.
    #[arg(long, conflicts_with = "minutes")]
    seeds: Option<u64>,
    /// Run seeds until so many minutes were simulated.
    #[arg(long)]
    minutes: Option<u64>,
    /// Plant a bug, which must be found; `list` prints their names.
    #[arg(long, value_name = "BUG")]
    plant: Option<String>,
    /// Go on with the next seed unless the planted bug breaks one of these invariants, such as `I1,I9`.
    #[arg(
        long,
        value_name = "INVARIANTS",
        value_delimiter = ',',
        requires = "plant"
    )]
    until: Vec<String>,
    /// Play this scenario in place of random work and faults; with one seed, unless more are asked for.
    #[arg(long)]
    scenario: Option<Scenario>,
    /// The number of slots in the scenario `slots`, or the seconds for which workers are broken in `broken-workers`.
    #[arg(
        long,
        visible_alias = "seconds",
        default_value_t = 1_000,
        requires = "scenario"
    )]
    slots: u64,
    /// Run each seed twice and compare the histories.
    #[arg(long)]
    twice: bool,
    /// Print each seed's digest. A change that keeps the behaviour keeps the digests.
    #[arg(long)]
    digests: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.plant.as_deref() == Some("list") {
        Plant::value_variants()
            .iter()
            .for_each(|plant| println!("{}", plant.name()));
        return ExitCode::SUCCESS;
    }
    let plant = match arguments
        .plant
        .as_deref()
        .map(|name| Plant::from_str(name, false).map_err(|_| name))
    {
        None => None,
        Some(Ok(plant)) => Some(plant),
        Some(Err(name)) => {
            eprintln!(
                "error: --plant {name}: no such bug\nhint: `--plant list` prints their names"
            );
            return ExitCode::from(2);
        }
    };
    let run_seed = |seed| match arguments.scenario {
        Some(scenario) => simulation::play(scenario, seed, arguments.slots, plant),
        None => simulation::run(seed, plant),
    };
    let mut figures = Figures::default();
    let mut code = ExitCode::SUCCESS;
    for seed in arguments.seed.unwrap_or(0).. {
        let run = run_seed(seed);
        if arguments.digests {
            println!("seed {seed}: {}", blake3::Hash::from_bytes(run.history));
        }

        let broken = run.violation.clone().or_else(|| {
            let again = arguments.twice.then(|| run_seed(seed))?;
            (again.history != run.history).then(|| simulation::Violation {
                invariant: "determinism",
                detail: "the same seed had two histories".to_owned(),
            })
        });
        figures += run.figures;
        if let Some(violation) = broken {
            println!("violated {violation}");
            let planted = plant
                .map(|plant| format!(" --plant {}", plant.name()))
                .unwrap_or_default();
            let scenario = arguments
                .scenario
                .and_then(|scenario| scenario.to_possible_value());
            let scenario = scenario
                .map(|value| format!(" --scenario {}", value.get_name()))
                .unwrap_or_default();
            println!("repeat with: cargo xtask simulate --seed {seed}{planted}{scenario}");
            code = ExitCode::from(1);
            if arguments.until.is_empty()
                || arguments
                    .until
                    .iter()
                    .any(|name| name == violation.invariant)
            {
                break;
            }
        }
        let enough = match (arguments.seed, arguments.seeds, arguments.minutes) {
            (Some(_), _, _) => true,
            (_, Some(seeds), _) => seed + 1 >= seeds,
            (_, _, Some(minutes)) => figures.simulated_ms >= minutes * 60_000,
            (None, None, None) => arguments.scenario.is_some() || seed + 1 >= 10,
        };
        if enough {
            break;
        }
    }
    println!("{figures}");
    code
}
