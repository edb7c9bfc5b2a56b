//! `tests/soak.txt`: the Rust tests that `soak` runs instead of CI. Moving one there compiles nothing.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, bail, ensure};

use crate::workspace::{TargetKind, TestTarget, Workspace};

/// The list, below the repository.
pub const SOAK_LIST: &str = "tests/soak.txt";

/// A part of a program's tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The tests in the list.
    Listed,
    /// All others.
    Unlisted,
}

/// The listed tests of one program.
pub struct SoakList(BTreeSet<String>);

impl SoakList {
    /// Reads the lines about `target`, and checks the form of all.
    pub fn read(workspace: &Workspace, target: &TestTarget) -> anyhow::Result<Self> {
        let text = fs::read_to_string(workspace.root.join(SOAK_LIST))
            .with_context(|| format!("can't read {SOAK_LIST}"))?;
        Self::parse(&text, &workspace.test_targets, target)
    }

    fn parse(text: &str, all: &[TestTarget], target: &TestTarget) -> anyhow::Result<Self> {
        let mut tests = BTreeSet::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (program, test) = match Vec::from_iter(line.split_whitespace())[..] {
                [] => continue,
                [program, test] => (program, test),
                _ => bail!("invalid line `{line}` in {SOAK_LIST}; expected PROGRAM TEST"),
            };

            let is_named = |target: &TestTarget| can_list(target) && target.name == program;
            ensure!(
                all.iter().any(is_named),
                "unknown program `{program}` in {SOAK_LIST}; expected one that CI runs from a crate's `tests/`"
            );
            if is_named(target) {
                tests.insert(test.to_owned());
            }
        }
        Ok(Self(tests))
    }

    /// Whether no test of the program is listed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The part that a test belongs to.
    pub fn part_of(&self, test: &str) -> Part {
        if self.0.contains(test) {
            Part::Listed
        } else {
            Part::Unlisted
        }
    }

    /// The listed names that are not among the program's tests.
    pub fn unknown(&self, tests: &[&str]) -> Vec<&str> {
        let listed = self.0.iter().map(String::as_str);
        listed.filter(|name| !tests.contains(name)).collect()
    }
}

/// Whether the list may name a target's tests. Unit tests must stay quick, because plain `cargo test` runs them all.
pub fn can_list(target: &TestTarget) -> bool {
    target.kind == TargetKind::Integration && target.name != "soak"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_of_grid(text: &str) -> anyhow::Result<SoakList> {
        let targets = ["grid", "keeper"].map(|name| TestTarget {
            directory: name.into(),
            name: name.to_owned(),
            kind: TargetKind::Integration,
        });
        SoakList::parse(text, &targets, &targets[0])
    }

    #[test]
    fn a_line_moves_exactly_one_test_of_one_program() -> anyhow::Result<()> {
        let list = list_of_grid("# Slow ones.\n\ngrid a::b\ngrid renamed\nkeeper c\n")?;
        let tests = ["a::b", "a::b_too", "c"];

        let parts = tests.map(|test| list.part_of(test));
        assert_eq!(parts, [Part::Listed, Part::Unlisted, Part::Unlisted]);
        assert_eq!(list.unknown(&tests), ["renamed"]);
        Ok(())
    }

    #[test]
    fn a_line_needs_a_known_program_and_one_test() {
        for line in ["a::b", "gird a::b", "grid a b"] {
            assert!(list_of_grid(line).is_err(), "{line}");
        }
    }
}
