//! The house rules, and the lints of the Rust toolchain.
//!
//! Each Rust version adds lints and may format differently. Findings therefore fail a run only under the version that
//! `Cargo.toml` names. Under another, they are printed and the check counts as skipped.

use std::process::Command;

use super::{StepContext, Tally};
use crate::{process, tidy};

const RUST_VERSION: &str = env!("CARGO_PKG_RUST_VERSION");

/// One check for each house rule.
pub fn tidy(surroundings: &StepContext) -> anyhow::Result<Tally> {
    let count = |finding: tidy::Finding| {
        if finding.broken.is_empty() {
            return Tally::PASSED;
        }
        surroundings.say(format!("broken: {}", finding.rule));
        finding
            .broken
            .iter()
            .for_each(|broken| surroundings.say(format!("  {broken}")));
        Tally::FAILED
    };
    Ok(tidy::check(surroundings.workspace)?
        .into_iter()
        .map(count)
        .sum())
}

/// The sources are formatted.
pub fn fmt(surroundings: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = surroundings;
    if process::output(&mut workspace.cargo(["fmt", "--version"]), interrupt).is_err() {
        return Ok(
            surroundings.skip("rustfmt is not installed; run `rustup component add rustfmt`")
        );
    }
    judge(
        surroundings,
        surroundings.check("fmt", &mut workspace.cargo(["fmt", "--all", "--check"]))?,
    )
}

/// The build, for which clippy was the compiler, has no warning.
pub fn clippy(surroundings: &StepContext) -> anyhow::Result<Tally> {
    if !surroundings.workspace.is_linted {
        return Ok(surroundings.skip("clippy is not installed; run `rustup component add clippy`"));
    }
    let warnings = &surroundings.build()?.warnings;
    warnings
        .iter()
        .for_each(|warning| surroundings.say(warning));
    judge(
        surroundings,
        if warnings.is_empty() {
            Tally::PASSED
        } else {
            Tally::FAILED
        },
    )
}

/// `cargo doc` has no warning, and the examples in doc comments compile.
pub fn doc(surroundings: &StepContext) -> anyhow::Result<Tally> {
    if !surroundings.selects("doc") {
        return Ok(Tally::EMPTY);
    }
    let mut doc = surroundings.workspace.cargo([
        "doc",
        "--workspace",
        "--locked",
        "--no-deps",
        "--keep-going",
    ]);
    let warnings = judge(
        surroundings,
        surroundings.check("doc", doc.env("RUSTDOCFLAGS", "-D warnings"))?,
    )?;
    let mut examples = surroundings
        .workspace
        .cargo(["test", "--workspace", "--locked", "--doc"]);
    Ok(warnings + surroundings.tests("doc-tests", &mut examples, super::libtest::read)?)
}

fn judge(surroundings: &StepContext, tally: Tally) -> anyhow::Result<Tally> {
    let version = process::output(
        Command::new("rustc").arg("--version"),
        surroundings.interrupt,
    )?;
    if tally.failed == 0 || version.starts_with(&format!("rustc {RUST_VERSION}.")) {
        return Ok(tally);
    }
    Ok(surroundings.skip(format!(
        "these findings are from {}, and only Rust {RUST_VERSION}'s count",
        version.trim()
    )))
}
