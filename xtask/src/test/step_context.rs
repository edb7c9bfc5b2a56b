//! The context of a step: how it runs commands, counts their results and prints.

use std::{
    fmt::Display,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::Context;

use super::{
    Tally,
    build::Build,
    leftovers,
    times::{StepTimes, TestTime},
};
use crate::{
    cpu_time::CpuMeter,
    process::{self, Ended, Interrupt},
    workspace::Workspace,
};

/// The most lines of a failed command's output that are printed; its log has all.
const MAX_LINES: usize = 400;

/// The context of a step.
#[derive(Clone, Copy)]
pub struct StepContext<'a> {
    /// The repository.
    pub workspace: &'a Workspace,
    /// Whether to stop.
    pub interrupt: &'a Interrupt,
    /// The step's name.
    pub step: &'a str,
    /// The directory for the output of commands.
    pub logs: &'a Path,
    /// The time after which a command counts as hung.
    pub time_limit: Duration,
    /// A filter on the names of tests.
    pub filter: Option<&'a str>,
    /// The finished build; `None` for the steps that run beside it.
    pub build: Option<&'a Build>,
    /// The times of the step's tests so far.
    pub times: &'a StepTimes,
    /// The CPU time of the step's commands so far; `None` if it isn't counted.
    pub cpu_meter: Option<&'a CpuMeter>,
}

/// The results of a test runner, such as pytest.
pub struct Report {
    /// The counts. A test that was skipped doesn't count as passed.
    pub tally: Tally,
    /// The reasons for the skipped tests.
    pub skipped: Vec<String>,
    /// The times of the tests.
    pub times: Vec<TestTime>,
    /// The output to print if the run failed.
    pub rest: String,
}

impl StepContext<'_> {
    /// Prints each line after the step's name, since steps run side by side.
    pub fn say(&self, text: impl Display) {
        let lines: String = format!("{text:#}")
            .lines()
            .map(|line| format!("{:>14}  {line}\n", self.step))
            .collect();
        print!("{lines}");
    }

    /// Whether the filter lets a test of this name run.
    pub fn selects(&self, name: &str) -> bool {
        self.filter.is_none_or(|filter| name.contains(filter))
    }

    /// The finished build.
    pub fn build(&self) -> anyhow::Result<&Build> {
        self.build
            .context("this step needs the build, and is listed among those that run beside it")
    }

    /// One check that can't run here. It fails in CI, which must run everything.
    pub fn skip(&self, reason: impl Display) -> Tally {
        self.forbid_skips_in_ci(self.skip_even_in_ci(reason))
    }

    /// One check that depends on something that CI can't install.
    pub fn skip_even_in_ci(&self, reason: impl Display) -> Tally {
        self.say(format!("skipped: {reason:#}"));
        Tally::SKIPPED
    }

    fn forbid_skips_in_ci(&self, tally: Tally) -> Tally {
        if !self.workspace.is_ci || tally.skipped == 0 {
            return tally;
        }
        self.say("under CI=true, a skipped check counts as failed");
        Tally {
            failed: tally.failed + tally.skipped,
            skipped: 0,
            ..tally
        }
    }

    /// A tool that only some tests need. If it couldn't be installed, this prints why, and those tests skip themselves.
    pub fn optional<T>(&self, tool: anyhow::Result<T>) -> Option<T> {
        tool.inspect_err(|error| self.say(error)).ok()
    }

    /// One check: the command's exit code.
    pub fn check(&self, name: &str, command: &mut Command) -> anyhow::Result<Tally> {
        let start = Instant::now();
        self.tests(name, command, |output, has_succeeded| {
            let tally = if has_succeeded {
                Tally::PASSED
            } else {
                Tally::FAILED
            };
            Report {
                tally,
                skipped: Vec::new(),
                times: vec![TestTime {
                    name: name.to_owned(),
                    elapsed: start.elapsed(),
                }],
                rest: output.to_owned(),
            }
        })
    }

    /// Runs a test runner. `read` gets its output, and whether it exited with 0.
    ///
    /// The run fails if the runner does, if it leaves a process behind, or if it finds no test although there is no filter.
    pub fn tests(
        &self,
        name: &str,
        command: &mut Command,
        read: impl FnOnce(&str, bool) -> Report,
    ) -> anyhow::Result<Tally> {
        // Tasks that run as other users must reach their directories.
        let permissions = fs::Permissions::from_mode(0o755);
        let root = tempfile::Builder::new()
            .prefix("millgrid-")
            .permissions(permissions)
            .tempdir()?;
        command
            .env("TMPDIR", root.path())
            .env_remove("PYTHONPATH")
            .env("UV_PYTHON_DOWNLOADS", "never");
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        // Under plain `cargo test`, a test that would download a tool skips itself.
        command.env("MILLGRID_TEST_DOWNLOADS", "1");
        let ran = self.logged(name, command);
        let left = leftovers::kill(root.path())?;
        let (ended, output) = ran?;
        let Report {
            mut tally,
            skipped,
            times,
            rest,
        } = read(&output, ended == Ended::Success);
        for time in times {
            self.times.add(&time.name, time.elapsed);
        }
        skipped.iter().for_each(|reason| self.say(reason));
        if tally == Tally::EMPTY && self.filter.is_none() {
            self.say(format!("`{name}` ran no test"));
            tally = Tally::FAILED;
        }
        if tally.failed > 0 {
            self.show(name, ended, &rest);
        }
        if !left.is_empty() {
            self.say(format!(
                "`{name}` left these processes behind, which are now killed:\n{}",
                left.join("\n")
            ));
            tally += Tally::FAILED;
        }
        Ok(self.forbid_skips_in_ci(tally))
    }

    /// Runs a command with its output in a log of this name.
    pub fn logged(&self, name: &str, command: &mut Command) -> anyhow::Result<(Ended, String)> {
        self.measured(command, |command| {
            process::run_into(command, &self.log(name), self.time_limit, self.interrupt)
        })
    }

    /// Has `run` run a command, whose CPU time counts as the step's.
    pub fn measured<T>(
        &self,
        command: &mut Command,
        run: impl FnOnce(&mut Command) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match self.cpu_meter {
            Some(cpu_meter) => cpu_meter.measure(command, run),
            None => run(command),
        }
    }

    /// Prints the end of a failed command's output.
    pub fn show(&self, name: &str, ended: Ended, output: &str) {
        let has_passed = |line: &&str| line.starts_with("test ") && line.contains(" ... ok");
        let lines: Vec<&str> = output.lines().filter(|line| !has_passed(line)).collect();
        let end = lines[lines.len().saturating_sub(MAX_LINES)..].join("\n| ");
        let how = if ended == Ended::TimeLimit {
            "timed out and was killed"
        } else {
            "failed"
        };
        self.say(format!(
            "| {end}\n`{name}` {how}; its log is {}",
            self.log(name).display()
        ));
    }

    fn log(&self, name: &str) -> PathBuf {
        self.logs.join(format!("{name}.log"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{test::libtest, workspace::Profile};

    const PASSES: &str = "echo 'test result: ok. 1 passed; 0 failed'";
    const FINDS_NOTHING: &str = "echo 'test result: ok. 0 passed; 0 failed'";
    const SKIPS: &str =
        r"printf 'successes:\n---- a stdout ----\nSKIPPED: no tool\nsuccesses:\n\n'";

    #[test]
    fn a_run_fails_if_it_dies_finds_no_test_leaks_a_process_or_skips_in_ci() -> anyhow::Result<()> {
        let logs = tempfile::tempdir()?;
        let interrupt = Interrupt::default();
        let mut workspace = Workspace::open(Profile::Dev)?;
        for (script, filter, is_ci, expected) in [
            (PASSES.to_owned(), None, true, Tally::PASSED),
            (
                format!("{PASSES}; exit 1"),
                None,
                false,
                Tally::PASSED + Tally::FAILED,
            ),
            ("exit 1".to_owned(), Some("a"), false, Tally::FAILED),
            (FINDS_NOTHING.to_owned(), None, false, Tally::FAILED),
            (FINDS_NOTHING.to_owned(), Some("a"), false, Tally::EMPTY),
            (
                format!("cd $TMPDIR; sleep 600 & {PASSES}"),
                None,
                false,
                Tally::PASSED + Tally::FAILED,
            ),
            (format!("{SKIPS}; {PASSES}"), None, false, Tally::SKIPPED),
            (format!("{SKIPS}; {PASSES}"), None, true, Tally::FAILED),
        ] {
            workspace.is_ci = is_ci;
            let workspace = &workspace;
            let interrupt = &interrupt;
            let logs = logs.path();
            let context = StepContext {
                workspace,
                interrupt,
                step: "test",
                logs,
                time_limit: Duration::from_secs(60),
                filter,
                build: None,
                times: &StepTimes::default(),
                cpu_meter: None,
            };
            let tally = context.tests(
                "script",
                Command::new("sh").args(["-c", &script]),
                libtest::read,
            )?;
            assert_eq!(tally, expected, "{script}");
        }
        Ok(())
    }
}
