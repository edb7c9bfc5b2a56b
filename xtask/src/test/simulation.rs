//! The simulation: seeds with faults, and the bugs that are planted to show that it finds bugs.

use std::{process::Command, thread};

use super::{Tally, steps::Surroundings};
use crate::process;

/// Simulated minutes without a planted bug: some ten seconds, with seeds of every kind among them.
const MINUTES: &str = "40";

/// Simulators that look for planted bugs at one time.
const AT_ONCE: usize = 2;

/// The simulated minutes within which each planted bug must be found.
pub const PLANTED_MINUTES: &str = "600";

/// The planted bugs that CI looks for, one of each part that is simulated. `soak` looks for all.
const PLANTS_IN_CI: [&str; 7] = [
    "no-fence",
    "ack-before-fsync",
    "weights-ignored",
    "keeper-hurries",
    "partial-grant",
    "guarantee-ignored",
    "slot-fired-twice",
];

/// Each scenario, with its length in CI and under `soak`.
const SCENARIOS: [(&str, [&str; 2], [&str; 2]); 4] = [
    ("evictions", ["--seeds", "1"], ["--seeds", "20"]),
    ("fixed-demand", ["--seeds", "2"], ["--seeds", "100"]),
    ("slots", ["--slots", "10"], ["--slots", "1000"]),
    ("wrong-clock", ["--seeds", "1"], ["--seeds", "10"]),
];

/// Checks the invariants, that a seed repeats, and that some planted bugs are found.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    let (code, output) = simulate(surroundings, &["--minutes", MINUTES])?;
    tally.add(&check("every invariant holds", code == Some(0), &output));
    println!("   {}", output.lines().last().unwrap_or_default());
    tally.add(&check("shares of saturated queues were compared", !output.contains(" 0 minutes fair"), &output));
    let is_used = |figure: &&str| !output.contains(&format!(" 0 {figure}"));
    let features = ["multi-node grants", "evictions", "slots run"];
    tally.add(&check(
        "multi-node jobs, evictions and schedules were among the work",
        features.iter().all(is_used),
        &output,
    ));
    for (name, length, _) in SCENARIOS {
        tally.add(&play(surroundings, name, length)?);
    }
    // In this seed, node 0 finishes a job before the other node has started.
    let (code, output) = simulate(surroundings, &["--seed", "21", "--twice"])?;
    tally.add(&check("the same seed has the same history", code == Some(0), &output));
    tally.add(&find(surroundings, &PLANTS_IN_CI)?);
    Ok(tally)
}

/// Plays the scenarios at full length, and checks that every planted bug is found: a simulator that misses one proves nothing.
pub fn soak(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let list = simulate(surroundings, &["--plant", "list"])?.1;
    let is_selected = |plant: &&str| surroundings.selects(&format!("planted {plant}"));
    let mut tally = find(surroundings, &list.lines().filter(is_selected).collect::<Vec<_>>())?;
    for (name, _, length) in
        SCENARIOS.into_iter().filter(|(name, ..)| surroundings.selects(&format!("scenario {name}")))
    {
        tally.add(&play(surroundings, name, length)?);
    }
    Ok(tally)
}

fn play(surroundings: &Surroundings, name: &str, [flag, count]: [&str; 2]) -> anyhow::Result<Tally> {
    let (code, output) = simulate(surroundings, &["--scenario", name, flag, count])?;
    Ok(check(&format!("the scenario `{name}` holds with {flag} {count}"), code == Some(0), &output))
}

fn find(surroundings: &Surroundings, plants: &[&str]) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    for plants in plants.chunks(AT_ONCE) {
        let ended = thread::scope(|scope| {
            let search = |plant| move || simulate(surroundings, &["--plant", plant, "--minutes", PLANTED_MINUTES]);
            let runs: Vec<_> = plants.iter().map(|plant| scope.spawn(search(*plant))).collect();
            runs.into_iter().map(|run| run.join().expect("it doesn't panic")).collect::<Vec<_>>()
        });
        for (plant, ended) in plants.iter().zip(ended) {
            let (code, output) = ended?;
            tally.add(&check(&format!("`{plant}` is found"), code == Some(1), &output));
        }
    }
    Ok(tally)
}

/// The simulator's exit code and output.
fn simulate(surroundings: &Surroundings, arguments: &[&str]) -> anyhow::Result<(Option<i32>, String)> {
    let mut command = Command::new(surroundings.workspace.program("simulation"));
    let captured = process::capture(command.args(arguments), surroundings.interrupt)?;
    Ok((captured.code, captured.stdout + &captured.stderr))
}

fn check(what: &str, holds: bool, output: &str) -> Tally {
    println!("   {what}: {}", if holds { "yes" } else { "NO" });
    if holds {
        return Tally::PASSED;
    }
    output.lines().for_each(|line| println!("   | {line}"));
    Tally::FAILED
}
