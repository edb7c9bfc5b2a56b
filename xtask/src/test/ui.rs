//! The dashboard's page: lints, types, its committed build, and tests in Chromium against a real grid.

use std::{collections::BTreeMap, ffi::OsString, fs, path::Path, time::Duration};

use anyhow::Context;
use serde_json::Value;

use super::{StepContext, Tally, step_context::Report, times::TestTime};
use crate::{
    process, tools,
    ui::{self, npm},
};

/// The Debian packages that [`run`] needs.
pub const PACKAGES: &[(&str, &str)] = &[("chromium", "chromium")];

/// Runs the tests in Chromium.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        logs,
        filter,
        ..
    } = context;
    if let Err(error) = ui::check_node(interrupt).and_then(|()| tools::apt(PACKAGES, interrupt)) {
        return Ok(context.skip(error));
    }
    ui::install(workspace, interrupt)?;
    let report = tempfile::NamedTempFile::new_in(logs)?;
    let mut playwright = npm(workspace, &["test", "--", "--reporter=list,json"]);
    playwright.args(filter.map(|filter| format!("--grep={filter}")));
    playwright
        .env("MILLGRID_PROGRAM", workspace.program("millgrid"))
        .env("PLAYWRIGHT_JSON_OUTPUT_FILE", report.path());
    context.tests("ui", &mut playwright, |output, has_succeeded| {
        // Without a report, Playwright died before it could count.
        let report: Value =
            serde_json::from_slice(&fs::read(&report).unwrap_or_default()).unwrap_or_default();
        let count = |name: &str| report["stats"][name].as_u64().unwrap_or_default();
        // A filter that selects nothing may be meant for another step.
        let has_run_nothing = report["errors"][0]["message"]
            .as_str()
            .is_some_and(|text| text.contains("No tests found"));
        let failed = (count("unexpected") + count("flaky"))
            .max(u64::from(!has_succeeded && !has_run_nothing));
        let tally = Tally {
            passed: count("expected"),
            failed,
            skipped: count("skipped"),
        };
        Report {
            tally,
            skipped: Vec::new(),
            times: read_times(&report),
            rest: output.to_owned(),
        }
    })
}

/// The times in Playwright's report, or in one of its nested suites.
fn read_times(suite: &Value) -> Vec<TestTime> {
    let list = |key: &str| suite[key].as_array().into_iter().flatten();
    let read_time = |spec: &Value| {
        Some(TestTime {
            name: spec["title"].as_str()?.to_owned(),
            elapsed: Duration::from_millis(spec["tests"][0]["results"][0]["duration"].as_u64()?),
        })
    };

    let nested = list("suites").flat_map(read_times);
    list("specs").filter_map(read_time).chain(nested).collect()
}

/// Checks the page's committed build, its types and its lints.
pub fn check_sources(context: &StepContext) -> anyhow::Result<Tally> {
    if let Err(error) = ui::check_node(context.interrupt) {
        return Ok(context.skip(error));
    }
    ui::install(context.workspace, context.interrupt)?;
    // The build generates the types that the other checks need.
    let mut tally = check_build(context)?;
    for script in ["types", "lint"] {
        tally += context.check(
            &format!("ui-{script}"),
            &mut npm(context.workspace, &["run", script]),
        )?;
    }
    Ok(tally)
}

/// A fresh build equals the committed one, byte for byte.
fn check_build(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        logs,
        ..
    } = context;
    let fresh = tempfile::tempdir_in(logs)?;
    process::output(
        npm(workspace, &["run", "build", "--", "--outDir"]).arg(fresh.path()),
        interrupt,
    )?;
    if files(fresh.path())? == files(&workspace.root.join(ui::DIST))? {
        return Ok(Tally::PASSED);
    }
    context.say(format!(
        "{} is not what its sources build; run `cargo xtask ui` and commit the result",
        ui::DIST
    ));
    Ok(Tally::FAILED)
}

fn files(directory: &Path) -> anyhow::Result<BTreeMap<OsString, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in
        fs::read_dir(directory).with_context(|| format!("can't list {}", directory.display()))?
    {
        let entry = entry?;
        let content = fs::read(entry.path())
            .with_context(|| format!("can't read {}", entry.path().display()))?;
        files.insert(entry.file_name(), content);
    }
    Ok(files)
}
