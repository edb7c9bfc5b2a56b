//! The findings of a run: on the terminal as they come, and at the end in a file that can be shared.

use std::{
    env,
    fs::{self, File},
    path::Path,
};

use cli_base::{
    failure::Failure,
    view::{counted, output::Formatter},
};
use millgrid_config::release;
use serde::Serialize;

use super::{
    boot_times::BootTimes,
    findings::{Finding, Outcome},
    redaction::Redactor,
};
use crate::{account::Account, console::Console};

/// The report of a run.
#[derive(Serialize)]
pub struct Report {
    version: &'static str,
    time: String,
    grid: String,
    region: String,
    /// Whether no check has failed, and none is missing.
    passed: bool,
    interrupted: bool,
    /// The pools that were checked, each with its machine.
    pools: Vec<String>,
    /// The boot of one machine of each pool on EC2.
    boots: Vec<BootTimes>,
    /// With `--new`: the resources that still exist; `None` if that isn't known.
    left: Option<Vec<String>>,
    checks: Vec<Finding>,
    #[serde(skip)]
    redactor: Redactor,
    #[serde(skip)]
    console: Console,
}

/// Fails unless the report can be written. Changes nothing.
pub fn ensure_writable(path: &Path) -> Result<(), Failure> {
    let opened = if path.exists() {
        File::options().append(true).open(path)
    } else {
        let parent = path.parent().filter(|parent| *parent != Path::new(""));
        tempfile::tempfile_in(parent.unwrap_or(Path::new(".")))
    };
    opened
        .map(drop)
        .map_err(|error| Failure::file("write", path, &error))
}

impl Report {
    /// A report without findings.
    pub fn new(grid: &str, account: &Account, console: Console) -> Self {
        let home = env::var("HOME").unwrap_or_default();
        Self {
            version: release::name(),
            time: format!("{:.0}", jiff::Timestamp::now()),
            grid: grid.to_owned(),
            region: account.region.clone(),
            passed: true,
            interrupted: false,
            pools: Vec::new(),
            boots: Vec::new(),
            left: None,
            checks: Vec::new(),
            redactor: Redactor::new(&account.caller, &account.id, &home),
            console,
        }
    }

    /// Prints a finding, and keeps it.
    pub(super) fn add(&mut self, finding: Finding) {
        for line in finding.lines() {
            self.console.say(&line);
        }
        self.passed &= finding.outcome != Outcome::Failed;
        self.checks.push(finding);
    }

    /// Notes a pool whose checks begin.
    pub(super) fn add_pool(&mut self, description: String) {
        self.pools.push(description);
    }

    /// Prints the steps of a boot, and keeps them.
    pub(super) fn add_boot(&mut self, boot: BootTimes) {
        for line in boot.lines() {
            self.console.say(&line);
        }
        self.boots.push(boot);
    }

    /// Notes what a deleted grid has left.
    pub(super) fn set_left(&mut self, resources: Vec<String>) {
        self.left = Some(resources);
    }

    /// Notes that a signal has ended the checks.
    pub fn interrupt(&mut self) {
        self.interrupted = true;
        self.passed = false;
    }

    /// Writes the file, prints the summary, and returns the exit code.
    pub fn conclude(&self, path: &Path, output: Formatter) -> Result<u8, Failure> {
        let mut document = serde_json::to_value(self).expect("all keys are strings");
        self.redactor.redact(&mut document);
        let written = fs::write(path, format!("{document:#}\n"));

        let mut lines = self.summary();
        if written.is_ok() {
            lines.push(format!(
                "The report is in {}, without secrets and account IDs.",
                path.display()
            ));
        }
        let printed = output.one(&document, &self.grid, || lines);
        written.map_err(|error| Failure::file("write", path, &error))?;

        // A closed pipe is no error, and would hide that a check has failed.
        match printed {
            Ok(()) | Err(Failure::BrokenPipe) => {}
            Err(failure) => return Err(failure),
        }
        if self.interrupted {
            return Ok(130);
        }
        Ok(u8::from(!self.passed))
    }

    fn summary(&self) -> Vec<String> {
        let count = |outcome: Outcome| {
            let findings = self.checks.iter();
            findings.filter(|one| one.outcome == outcome).count() as u64
        };
        let ending = if self.interrupted {
            "was interrupted"
        } else if self.passed {
            "has passed"
        } else {
            "has FAILED"
        };
        let mut lines = vec![format!(
            "The check of `{}` {ending}: {} passed, {} failed, {}, {} skipped",
            self.grid,
            count(Outcome::Passed),
            count(Outcome::Failed),
            counted(count(Outcome::Warning), "warning"),
            count(Outcome::Skipped)
        )];

        for finding in self.checks.iter().filter(|one| one.is_trouble()) {
            lines.extend(finding.lines());
        }
        match self.left.as_deref() {
            None => {}
            Some([]) => lines.push(
                "Nothing that costs money is left. AWS keeps the disabled KMS key for seven days, and its role for Spot instances."
                    .to_owned(),
            ),
            Some(resources) => {
                lines.push("LEFT in the account, and possibly billed:".to_owned());
                lines.extend(resources.iter().map(|resource| format!("  {resource}")));
            }
        }
        lines
    }
}
