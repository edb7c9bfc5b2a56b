//! The simulation: seeds with faults, and the bugs that are planted to show that it finds bugs.

use std::{fs, process::Command, time::Instant};

use anyhow::{Context, ensure};

use super::{StepContext, Tally, concurrency::Concurrency, schedule::side_by_side};
use crate::{
    cpu_time::CpuMeter,
    process::{self, Interrupt},
    workspace::Workspace,
};

/// The page whose table pairs invariants with planted bugs.
const MANUAL: &str = "docs/design/testing.md";

/// Simulated minutes without a planted bug: some ten seconds, with seeds of every kind among them.
const MINUTES: &str = "40";

/// The figures that must be positive after these minutes: an invariant holds trivially if nothing exercises it.
const EXERCISED: [&str; 18] = [
    "faults",
    "acknowledged",
    "ends",
    "fenced",
    "reads checked",
    "digests equal",
    "minutes fair",
    "jobs moved",
    "replaced",
    "events sent",
    "multi-node grants",
    "evictions",
    "slots run",
    "exempt grants",
    "budgets reset",
    "slots freed early",
    "hints used",
    "waits for trials",
];

/// The simulated minutes within which each planted bug must be found.
const PLANTED_MINUTES: &str = "600";

/// The planted bugs that CI looks for, one each of the sessions, the log, the planner and the keeper. `soak` looks for all.
const PLANTS_IN_CI: [&str; 4] = [
    "no-fence",
    "ack-before-fsync",
    "keeper-hurries",
    "partial-grant",
];

/// Each scenario, with its length in CI and under `soak`.
const SCENARIOS: [(&str, [&str; 2], [&str; 2]); 9] = [
    ("shared-grid", ["--seeds", "3"], ["--seeds", "100"]),
    ("broken-workers", ["--seconds", "20"], ["--seconds", "3600"]),
    ("evictions", ["--seeds", "1"], ["--seeds", "20"]),
    ("fixed-demand", ["--seeds", "2"], ["--seeds", "100"]),
    ("quotas", ["--seeds", "1"], ["--seeds", "100"]),
    ("saturated-array", ["--seeds", "1"], ["--seeds", "12"]),
    ("slots", ["--slots", "10"], ["--slots", "1000"]),
    ("staged", ["--seeds", "1"], ["--seeds", "50"]),
    ("wrong-clock", ["--seeds", "1"], ["--seeds", "10"]),
];

/// A simulator keeps one core busy.
const SIMULATORS: Concurrency = Concurrency {
    on_two_cores: 2,
    max: 16,
};

/// The built simulator.
pub struct Simulator<'a> {
    /// The repository.
    pub workspace: &'a Workspace,
    /// Whether to stop.
    pub interrupt: &'a Interrupt,
    /// Where its CPU time is added up, if anywhere.
    pub cpu_meter: Option<&'a CpuMeter>,
}

impl Simulator<'_> {
    /// Runs the simulator, which must exit with `code`, and returns its output.
    pub fn run(&self, arguments: &[&str], code: i32) -> anyhow::Result<String> {
        let mut simulation = Command::new(self.workspace.program("simulation"));
        simulation.args(arguments);
        let capture = |command: &mut Command| process::capture(command, self.interrupt);
        let run = match self.cpu_meter {
            Some(cpu_meter) => cpu_meter.measure(&simulation, capture)?,
            None => capture(&mut simulation)?,
        };

        let command = format!("cargo xtask simulate {}", arguments.join(" "));
        ensure!(
            run.code == Some(code),
            "`{command}` didn't exit with {code}\n{}{}",
            run.stdout,
            run.stderr
        );
        Ok(run.stdout)
    }

    /// The names of all bugs that can be planted.
    pub fn plants(&self) -> anyhow::Result<Vec<String>> {
        let list = self.run(&["--plant", "list"], 0)?;
        ensure!(!list.is_empty(), "the simulator lists no planted bug");
        Ok(list.lines().map(str::to_owned).collect())
    }

    /// Plants a bug, which must break an invariant that the manual pairs it with. Returns that invariant.
    pub fn find(&self, plant: &str) -> anyhow::Result<String> {
        let manual = fs::read_to_string(self.workspace.root.join(MANUAL))?;
        let paired = invariants(&manual, plant);
        ensure!(
            !paired.is_empty(),
            "{MANUAL} pairs `{plant}` with no invariant"
        );
        let output = self.run(
            &[
                "--plant",
                plant,
                "--until",
                &paired.join(","),
                "--minutes",
                PLANTED_MINUTES,
            ],
            1,
        )?;
        let mut broken = output
            .lines()
            .filter_map(|line| Some(line.strip_prefix("violated ")?.split_once(':')?.0));
        let found = broken
            .find(|invariant| paired.contains(invariant))
            .map(str::to_owned);
        found.with_context(|| format!("`{plant}` broke none of {paired:?}\n{output}"))
    }
}

/// Checks the invariants, that a seed repeats, and that some planted bugs are found.
pub(super) fn run(context: &StepContext) -> anyhow::Result<Tally> {
    let mut tally = check(context, "random seeds", |simulator| {
        let figures = simulator.run(&["--minutes", MINUTES], 0)?;
        for name in EXERCISED {
            ensure!(
                figure(&figures, name) > Some(0),
                "the figure `{name}` is zero or missing\n{figures}"
            );
        }
        Ok(figures)
    });
    tally += check(context, "one seed twice", |simulator| {
        holds(simulator, &["--seed", "21", "--twice"])
    });
    tally += check(context, "a later seed", |simulator| {
        holds(simulator, &["--seed", "118"])
    });
    tally += check(context, "a driver whose child is archived", |simulator| {
        holds(simulator, &["--scenario", "shared-grid", "--seed", "33"])
    });
    tally += check(context, "a full pool and a full queue", |simulator| {
        holds(simulator, &["--scenario", "shared-grid", "--seed", "62"])
    });
    tally += side_by_side(
        SIMULATORS.here(),
        SCENARIOS.into_iter(),
        |(name, length, _)| Ok(play(context, name, length)),
    )?;
    Ok(tally
        + side_by_side(SIMULATORS.here(), PLANTS_IN_CI.into_iter(), |plant| {
            Ok(find(context, plant))
        })?)
}

/// Plays the scenarios at full length, and checks that every planted bug is found: a simulator that misses one proves nothing.
pub(super) fn soak(context: &StepContext) -> anyhow::Result<Tally> {
    let plants = Simulator {
        workspace: context.workspace,
        interrupt: context.interrupt,
        cpu_meter: context.cpu_meter,
    }
    .plants()?;
    let tally = side_by_side(SIMULATORS.here(), plants.iter(), |plant| {
        Ok(find(context, plant))
    })?;
    Ok(tally
        + side_by_side(
            SIMULATORS.here(),
            SCENARIOS.into_iter(),
            |(name, _, length)| Ok(play(context, name, length)),
        )?)
}

fn play(context: &StepContext, name: &str, [flag, count]: [&str; 2]) -> Tally {
    check(context, &format!("scenario {name}"), |simulator| {
        holds(simulator, &["--scenario", name, flag, count])
    })
}

fn find(context: &StepContext, plant: &str) -> Tally {
    check(context, &format!("planted {plant}"), |simulator| {
        Ok(format!("breaks {}", simulator.find(plant)?))
    })
}

fn holds(simulator: &Simulator, arguments: &[&str]) -> anyhow::Result<String> {
    simulator.run(arguments, 0).map(|_| "holds".to_owned())
}

fn check(
    context: &StepContext,
    name: &str,
    run: impl FnOnce(&Simulator) -> anyhow::Result<String>,
) -> Tally {
    if !context.selects(name) {
        return Tally::EMPTY;
    }

    let start = Instant::now();
    let (tally, text) = match run(&Simulator {
        workspace: context.workspace,
        interrupt: context.interrupt,
        cpu_meter: context.cpu_meter,
    }) {
        Ok(result) => (Tally::PASSED, result),
        Err(error) => (Tally::FAILED, format!("FAILED: {error:#}")),
    };
    context.times.add(name, start.elapsed());
    context.say(format!("{name}: {text}"));
    tally
}

/// The first cells of the table rows whose last cell names the planted bug.
fn invariants<'a>(manual: &'a str, plant: &str) -> Vec<&'a str> {
    let paired = |row: &'a str| match row.split('|').collect::<Vec<_>>()[..] {
        ["", name, _, plants, ""] if plants.contains(&format!("`{plant}`")) => Some(name.trim()),
        _ => None,
    };
    manual.lines().filter_map(paired).collect()
}

/// The number before `name` in the simulator's line of figures.
fn figure(figures: &str, name: &str) -> Option<u64> {
    let mut parts = figures
        .split([',', ';'])
        .filter_map(|part| part.trim().split_once(' '));
    parts.find_map(|(number, words)| number.parse().ok().filter(|_| words.starts_with(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_a_number_or_missing() {
        let figures =
            "3 seeds, 12 faults of 1 kinds (pause 12); 0 minutes fair; 10 evictions, 7 slots run\n";
        let found = ["faults", "minutes fair", "evictions", "slots run", "grants"]
            .map(|name| figure(figures, name));
        assert_eq!(found, [Some(12), Some(0), Some(10), Some(7), None]);
    }

    #[test]
    fn a_planted_bug_is_paired_with_the_rows_that_name_it() {
        let manual = "| I1 | Text | `a`, `a-b` |\n| I2 | About `a` | `a-b` |\n| I3 | Text | `a` |\nAbout `a`";
        assert_eq!(invariants(manual, "a"), ["I1", "I3"]);
        assert!(invariants(manual, "b").is_empty());
    }
}
