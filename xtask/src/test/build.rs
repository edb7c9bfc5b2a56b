//! Builds all programs and tests once. The steps start the test programs themselves, so none waits for cargo's lock.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::{StepContext, seconds};
use crate::process;

/// The result of a build.
#[derive(Default)]
pub struct Build {
    /// The test programs, by directory and name.
    pub tests: Vec<TestProgram>,
    /// The warnings of rustc and clippy. Cargo repeats those of a crate that is up to date.
    pub warnings: BTreeSet<String>,
    errors: BTreeSet<String>,
}

/// A compiled program of tests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestProgram {
    /// The directory of its crate.
    pub directory: PathBuf,
    /// The name of its Cargo target.
    pub name: String,
    /// Whether its source is in the crate's `tests/`.
    pub is_integration: bool,
    /// The program.
    pub path: PathBuf,
}

impl Build {
    /// Compiles everything, and prints the errors.
    pub fn run(context: &StepContext) -> anyhow::Result<Self> {
        context.say("started");
        let start = Instant::now();
        let log = context.logs.join("build.json");
        let mut build = Self::default();
        // `--tests` leaves out a test program with `test = false`, even if the same command names it.
        for tests in ["--tests", "--test=soak"] {
            // With the features of single packages, half of all crates would be compiled again.
            let mut cargo =
                context
                    .workspace
                    .cargo(["build", "--workspace", "--locked", "--keep-going"]);
            cargo
                .args(["--bins", "--examples", tests, "--message-format=json"])
                .stdout(File::create(&log)?);
            let has_succeeded = process::run_cargo_with_lines(&mut cargo, context.interrupt)?;
            build.read(&fs::read_to_string(&log)?)?;
            build.errors.iter().for_each(|error| context.say(error));
            ensure!(has_succeeded, "the build failed");
        }
        build.tests.sort();
        context.say(format!("finished in {}", seconds(start.elapsed())));
        Ok(build)
    }

    /// The program of `DIRECTORY/tests/NAME`.
    pub fn test(&self, directory: &str, name: &str) -> anyhow::Result<&TestProgram> {
        let found = self
            .tests
            .iter()
            .find(|test| test.directory.ends_with(directory) && test.name == name);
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
                self.tests.push(TestProgram {
                    directory: Path::new(&text(&message["manifest_path"])?).with_file_name(""),
                    name: text(&message["target"]["name"])?,
                    is_integration: message["target"]["kind"][0] == "test",
                    path: text(&message["executable"])?.into(),
                });
            }
        }
        Ok(())
    }
}

impl TestProgram {
    /// Starts the program as `cargo test` does.
    pub fn command(&self, filter: Option<&str>) -> Command {
        let mut command = Command::new(&self.path);
        command
            .current_dir(&self.directory)
            .env("CARGO_MANIFEST_DIR", &self.directory);
        // A test reports a skip in its output, which libtest must therefore capture and show.
        command
            .env_remove("RUST_TEST_NOCAPTURE")
            .arg("--show-output")
            .args(filter);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_cargo_yield_the_warnings_and_the_test_programs() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        for (file, text) in [
            (
                "planted/Cargo.toml",
                "[package]\nname = 'planted'\nedition = '2024'\n[lib]\ntest = false\n[workspace]",
            ),
            ("planted/src/lib.rs", "fn never_called() {}"),
            ("planted/tests/outside.rs", ""),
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
            assert!(test.is_integration);
            assert!(test.command(None).output()?.status.success());
        }
        Ok(())
    }
}
