//! The dashboard's page: lints, types, its committed build, and tests in Chromium against a real grid.

use std::{collections::BTreeMap, ffi::OsString, fs, path::Path, thread};

use anyhow::Context;
use serde_json::Value;

use super::{
    Tally, leftovers,
    steps::{Surroundings, logged, plain, show},
};
use crate::{
    process::{self, Ended},
    tools,
    ui::{self, npm},
};

/// Runs all checks of the page.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let Surroundings { workspace, interrupt, .. } = surroundings;
    if let Err(error) = ui::check_node(interrupt) {
        return Tally::skip_outside_ci(error);
    }
    // Installing Chromium takes as long as the checks that don't need it.
    let (chromium, tally) = thread::scope(|scope| {
        let chromium = scope.spawn(|| tools::apt(&[("chromium", "chromium")], interrupt));
        let tally = ui::install(workspace, interrupt).and_then(|()| check_sources(surroundings));
        (chromium.join().expect("installing doesn't panic"), tally)
    });
    let mut tally = tally?;
    tally.add(&match chromium {
        Ok(()) => browser_tests(surroundings)?,
        Err(error) => Tally::skip_outside_ci(error)?,
    });
    Ok(tally)
}

fn check_sources(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    // The build generates the types that the other checks need.
    let mut tally = check_build(surroundings)?;
    for script in ["types", "lint"] {
        tally.add(&plain(surroundings, &format!("ui-{script}"), npm(surroundings.workspace, &["run", script]))?);
    }
    Ok(tally)
}

/// A fresh build equals the committed one, byte for byte.
fn check_build(Surroundings { workspace, interrupt, logs, .. }: &Surroundings) -> anyhow::Result<Tally> {
    let fresh = tempfile::tempdir_in(logs)?;
    process::output(npm(workspace, &["run", "build", "--", "--outDir"]).arg(fresh.path()), interrupt)?;
    if files(fresh.path())? == files(&workspace.root.join(ui::DIST))? {
        return Ok(Tally::PASSED);
    }
    println!("   {} is not what its sources build; run `cargo xtask ui` and commit the result", ui::DIST);
    Ok(Tally::FAILED)
}

fn files(directory: &Path) -> anyhow::Result<BTreeMap<OsString, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).with_context(|| format!("can't list {}", directory.display()))? {
        let entry = entry?;
        let content = fs::read(entry.path()).with_context(|| format!("can't read {}", entry.path().display()))?;
        files.insert(entry.file_name(), content);
    }
    Ok(files)
}

fn browser_tests(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let root = tempfile::Builder::new().prefix("millgrid-ui-").tempdir()?;
    let report = root.path().join("report.json");
    let mut playwright = npm(surroundings.workspace, &["test", "--", "--reporter=list,json", "--pass-with-no-tests"]);
    playwright.args(surroundings.filter.map(|filter| format!("--grep={filter}")));
    playwright.env("MILLGRID_PROGRAM", surroundings.workspace.program("millgrid"));
    playwright.env("TMPDIR", root.path()).env("PLAYWRIGHT_JSON_OUTPUT_FILE", &report);
    let ran = logged(surroundings, "ui", &mut playwright);
    let left = leftovers::kill(root.path())?;
    let (ended, output) = ran?;

    // Without a report, Playwright died before it could count.
    let report: Value = fs::read(report).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    let count = |name: &str| report["stats"][name].as_u64().unwrap_or_default();
    let mut tally = Tally { passed: count("expected"), failed: count("unexpected"), skipped: count("skipped") };
    if ended != Ended::Success {
        tally.failed = tally.failed.max(1);
        show(surroundings, "ui", ended, &output);
    }
    for process in &left {
        println!("   left behind, and killed: {process}");
    }
    tally.failed += u64::from(!left.is_empty());
    Ok(tally)
}
