//! Builds the programs and tests of the selected steps, once. The steps start the test programs themselves, so none waits
//! for cargo's lock.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::Instant,
};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::{StepContext, seconds, steps::TestStep};
use crate::{
    process,
    workspace::{TargetKind, TestTarget},
};

/// The programs that a step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Programs {
    /// The programs of these names.
    Named(&'static [&'static str]),
    /// Every program and example of the workspace.
    All,
}

/// The result of a build.
#[derive(Default)]
pub struct Build {
    /// The test programs, by directory and name.
    pub tests: BTreeSet<TestProgram>,
    /// The warnings of rustc and clippy. Cargo repeats those of a crate that is up to date.
    pub warnings: BTreeSet<String>,
    errors: BTreeSet<String>,
}

/// A compiled program of tests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestProgram {
    /// The target that it was compiled from.
    pub target: TestTarget,
    /// The program.
    pub path: PathBuf,
}

impl Build {
    /// Compiles what these steps run, and prints the errors.
    pub fn run(context: &StepContext, steps: &[&TestStep]) -> anyhow::Result<Self> {
        context.say("started");
        let start = Instant::now();
        let mut build = Self::default();

        // The tests come first, because they keep all cores busy while the programs' libraries are compiled.
        let tests = select_tests(&context.workspace.test_targets, steps);
        build.compile(context, &["test", "--no-run"], &tests)?;
        build.compile(context, &["build", "--keep-going"], &select_programs(steps))?;

        context.say(format!("finished in {}", seconds(start.elapsed())));
        Ok(build)
    }

    fn compile(
        &mut self,
        context: &StepContext,
        verb: &[&str],
        targets: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        // Without a selection, cargo would build its default targets.
        if targets.is_empty() {
            return Ok(());
        }

        let log = context.logs.join("build.json");
        let mut cargo = context.workspace.cargo([]);
        cargo.args(verb).args(targets);
        // With the features of single packages, half of all crates would be compiled again.
        cargo.args(["--workspace", "--locked", "--message-format=json"]);
        cargo.args(["--profile", context.workspace.profile.name()]);
        cargo.arg("--timings");
        let has_succeeded = context.measured(&mut cargo, |cargo| {
            process::run_cargo_with_lines(cargo.stdout(File::create(&log)?), context.interrupt)
        })?;
        keep_timings(context, verb[0])?;

        self.read(&fs::read_to_string(&log)?)?;
        for error in &self.errors {
            context.say(error);
        }
        ensure!(has_succeeded, "the build failed");
        Ok(())
    }

    /// The program of `DIRECTORY/tests/NAME`.
    pub fn test(&self, directory: &str, name: &str) -> anyhow::Result<&TestProgram> {
        let found = self
            .tests
            .iter()
            .find(|test| test.target.is(directory, name));
        found.with_context(|| format!("cargo built no test program `{name}` in {directory}"))
    }

    fn read(&mut self, messages: &str) -> anyhow::Result<()> {
        let text = |value: &Value| {
            value
                .as_str()
                .map(str::to_owned)
                .context("cargo's message lacks a field")
        };
        for line in messages.lines() {
            let message: Value =
                serde_json::from_str(line).with_context(|| format!("cargo printed `{line}`"))?;
            if message["reason"] == "compiler-message" {
                let list = if message["message"]["level"] == "warning" {
                    &mut self.warnings
                } else {
                    &mut self.errors
                };
                list.insert(text(&message["message"]["rendered"])?);
            } else if message["profile"]["test"] == true {
                let target = TestTarget::read(&message["manifest_path"], &message["target"]);
                if let Some(target) = target {
                    let path = text(&message["executable"])?.into();
                    self.tests.insert(TestProgram { target, path });
                }
            }
        }
        Ok(())
    }
}

/// Moves Cargo's report on each crate's time to the logs, where the next run replaces it.
fn keep_timings(context: &StepContext, verb: &str) -> anyhow::Result<()> {
    let reports = context.workspace.target.join("cargo-timings");
    let newest = reports.join("cargo-timing.html");
    // Cargo writes none if it fails before it compiles.
    if !newest.exists() {
        return Ok(());
    }

    let kept = context.logs.join(format!("cargo-{verb}-timings.html"));
    fs::copy(newest, &kept).with_context(|| format!("can't write {}", kept.display()))?;
    fs::remove_dir_all(&reports).with_context(|| format!("can't remove {}", reports.display()))
}

/// Cargo's options that select the steps' test programs.
fn select_tests(targets: &[TestTarget], steps: &[&TestStep]) -> BTreeSet<String> {
    let is_run = |target: &&TestTarget| steps.iter().any(|step| (step.tests)(target));
    let option = |target: &TestTarget| match target.kind {
        TargetKind::Library => "--lib".to_owned(),
        TargetKind::Program => format!("--bin={}", target.name),
        TargetKind::Integration => format!("--test={}", target.name),
    };

    targets.iter().filter(is_run).map(option).collect()
}

/// Cargo's options that select the steps' programs.
fn select_programs(steps: &[&TestStep]) -> BTreeSet<String> {
    let mut options = BTreeSet::new();
    for step in steps {
        match step.programs {
            Programs::Named(names) => {
                options.extend(names.iter().map(|name| format!("--bin={name}")))
            }
            Programs::All => return ["--bins", "--examples"].map(str::to_owned).into(),
        }
    }

    options
}

impl TestProgram {
    /// Starts the program as `cargo test` does.
    pub fn command(&self, filter: Option<&str>) -> Command {
        let mut command = Command::new(&self.path);
        command
            .current_dir(&self.target.directory)
            .env("CARGO_MANIFEST_DIR", &self.target.directory);
        // A test reports a skip in its output, which libtest must therefore capture and show.
        command
            .env_remove("RUST_TEST_NOCAPTURE")
            .arg("--show-output")
            .args(filter);
        // With this variable, the libtest of stable Rust accepts the option that prints each test's time.
        command
            .env("RUSTC_BOOTSTRAP", "1")
            .args(["-Zunstable-options", "--report-time"]);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        test::steps::{QUICK, STEPS},
        workspace::{Profile, Workspace},
    };

    #[test]
    fn only_what_the_steps_run_is_built() -> anyhow::Result<()> {
        let targets = Workspace::open(Profile::Ci)?.test_targets;
        let options = |steps: Vec<&TestStep>| {
            let tests = select_tests(&targets, &steps);
            Vec::from_iter(tests.into_iter().chain(select_programs(&steps)))
        };
        let only = |name: &str| options(STEPS.iter().filter(|step| step.name == name).collect());

        assert!(only("tidy").is_empty());
        assert_eq!(only("simulation"), ["--bin=simulation"]);
        assert_eq!(
            only("timed"),
            [
                "--test=timed",
                "--bin=millgrid",
                "--bin=millgrid-coordinator",
                "--bin=millgrid-worker"
            ]
        );

        let quick = options(QUICK.iter().collect());
        assert!(quick.contains(&"--test=rules".to_owned()));
        for heavy in ["--bins", "--bin=millgrid", "--test=grid", "--test=model"] {
            assert!(!quick.contains(&heavy.to_owned()), "{heavy}");
        }
        Ok(())
    }

    #[test]
    fn the_messages_of_cargo_yield_the_warnings_and_the_test_programs() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        for (file, text) in [
            (
                "planted/Cargo.toml",
                "[package]\nname = 'planted'\nedition = '2024'\n[lib]\ntest = false\n[workspace]",
            ),
            ("planted/src/lib.rs", "fn never_called() {}"),
            ("planted/tests/outside.rs", "#[test] fn quick() {}"),
        ] {
            fs::write(crate::package::place(directory.path(), file)?, text)?;
        }
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args([
            "build",
            "--offline",
            "--tests",
            "--message-format=json",
            "--target-dir=target",
        ]);
        cargo.current_dir(directory.path().join("planted"));
        // The second build is up to date.
        for _ in 0..2 {
            let mut build = Build::default();
            build.read(&String::from_utf8(cargo.output()?.stdout)?)?;
            assert!(
                build
                    .warnings
                    .iter()
                    .any(|warning| warning.contains("never_called")),
                "{:?}",
                build.errors
            );
            let test = build.test("planted", "outside")?;
            let output = String::from_utf8(test.command(None).output()?.stdout)?;
            assert!(output.contains("test quick ... ok <"), "{output}");
        }
        Ok(())
    }
}
