//! What each step of a run has cost, for the table at its end.

use std::time::{Duration, Instant};

use super::StepContext;
use crate::cpu_time::CpuMeter;

/// The time that a step has taken.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// When the step began.
    pub start: Instant,
    /// The wall-clock time.
    pub wall: Duration,
    /// The CPU time of its commands, without the installation of its tools.
    pub cpu: Duration,
}

/// Runs a step with a CPU meter of its own.
pub fn measure<T>(context: &StepContext, step: impl FnOnce(&StepContext) -> T) -> (T, Cost) {
    let start = Instant::now();
    let cpu_meter = CpuMeter::default();
    let result = step(&StepContext {
        cpu_meter: Some(&cpu_meter),
        ..*context
    });

    let cost = Cost {
        start,
        wall: start.elapsed(),
        cpu: cpu_meter.total(),
    };
    (result, cost)
}

/// A row for each step, in the order of their starts, and a last one for the whole run.
pub fn table(mut steps: Vec<(&str, Cost)>, whole: Cost) -> String {
    steps.sort_by_key(|(_, cost)| cost.start);
    steps.push(("all", whole));

    let row = |name: &str, [start, wall, cpu]: [String; 3]| {
        format!("{name:>14}  {start:>7}  {wall:>7}  {cpu:>7}\n")
    };
    let header = row("STEP", ["START", "WALL", "CPU"].map(str::to_owned));
    let rows = steps.into_iter().map(|(name, cost)| {
        let times = [cost.start - whole.start, cost.wall, cost.cpu];
        row(name, times.map(minutes_and_seconds))
    });
    [header].into_iter().chain(rows).collect()
}

fn minutes_and_seconds(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_steps_in_the_order_of_their_starts_and_then_the_whole_run() {
        let now = Instant::now();
        let cost = |start, wall, cpu| Cost {
            start: now + Duration::from_secs(start),
            wall: Duration::from_secs(wall),
            cpu: Duration::from_secs(cpu),
        };
        let steps = vec![("e2e", cost(65, 600, 59)), ("build", cost(0, 65, 120))];

        let table = table(steps, cost(0, 665, 7_200));
        let rows = Vec::from_iter(table.lines().map(str::trim_start));
        assert_eq!(
            rows,
            [
                "STEP    START     WALL      CPU",
                "build     0:00     1:05     2:00",
                "e2e     1:05    10:00     0:59",
                "all     0:00    11:05   120:00",
            ]
        );
    }
}
