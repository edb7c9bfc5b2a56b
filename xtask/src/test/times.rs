//! How long each test of a step took.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use super::seconds;

/// The time of a test, or of a part of it such as its setup.
#[derive(Debug, PartialEq, Eq)]
pub struct TestTime {
    /// The test's name.
    pub name: String,
    /// The wall-clock time.
    pub elapsed: Duration,
}

impl TestTime {
    /// Reads a time such as `1.25s`.
    pub fn parse(name: &str, time: &str) -> Option<Self> {
        let seconds = time.strip_suffix('s')?.parse().ok()?;
        Some(Self {
            name: name.to_owned(),
            elapsed: Duration::try_from_secs_f64(seconds).ok()?,
        })
    }
}

/// The times of one step's tests, by name.
#[derive(Default)]
pub struct StepTimes(Mutex<BTreeMap<String, Duration>>);

impl StepTimes {
    /// Adds to the time of a test.
    pub fn add(&self, name: &str, elapsed: Duration) {
        let mut times = self.0.lock().expect("steps don't panic");
        *times.entry(name.to_owned()).or_default() += elapsed;
    }

    /// A line for each test that took at least `shortest`, the slowest first.
    pub fn lines(&self, shortest: Duration) -> Vec<String> {
        let times = self.0.lock().expect("steps don't panic");
        let mut sorted = Vec::from_iter(times.iter().filter(|(_, elapsed)| **elapsed >= shortest));
        sorted.sort_by_key(|(_, elapsed)| std::cmp::Reverse(**elapsed));

        sorted
            .into_iter()
            .map(|(name, elapsed)| format!("{:>9}  {name}\n", seconds(*elapsed)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_test_are_added_up_and_the_slowest_comes_first() {
        let times = StepTimes::default();
        for (name, seconds) in [("a", 3), ("b", 2), ("c", 1), ("b", 2)] {
            times.add(name, Duration::from_secs(seconds));
        }

        let lines = times.lines(Duration::from_secs(2));
        assert_eq!(lines, ["    4.0 s  b\n", "    3.0 s  a\n"]);
    }
}
