//! The house rules, and the lints of the Rust toolchain.
//!
//! Each Rust version adds lints and may format differently. Findings therefore fail a run only under the version that
//! `Cargo.toml` names. Under another, they are printed and the check counts as skipped.

use std::process::Command;

use super::{StepContext, Tally};
use crate::{process, tidy};

const RUST_VERSION: &str = env!("CARGO_PKG_RUST_VERSION");

/// One check for each house rule.
pub fn tidy(context: &StepContext) -> anyhow::Result<Tally> {
    let count = |finding: tidy::Finding| {
        if finding.broken.is_empty() {
            return Tally::PASSED;
        }
        context.say(format!("broken: {}", finding.rule));
        finding
            .broken
            .iter()
            .for_each(|broken| context.say(format!("  {broken}")));
        Tally::FAILED
    };
    Ok(tidy::check(context.workspace)?.into_iter().map(count).sum())
}

/// The sources are formatted.
pub fn fmt(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = context;
    if process::output(&mut workspace.cargo(["fmt", "--version"]), interrupt).is_err() {
        return Ok(context.skip("rustfmt is not installed; run `rustup component add rustfmt`"));
    }
    judge(
        context,
        context.check("fmt", &mut workspace.cargo(["fmt", "--all", "--check"]))?,
    )
}

/// The build, for which clippy was the compiler, has no warning.
pub fn clippy(context: &StepContext) -> anyhow::Result<Tally> {
    if !context.workspace.is_linted {
        return Ok(context.skip("clippy is not installed; run `rustup component add clippy`"));
    }
    let warnings = &context.build()?.warnings;
    warnings.iter().for_each(|warning| context.say(warning));
    judge(
        context,
        if warnings.is_empty() {
            Tally::PASSED
        } else {
            Tally::FAILED
        },
    )
}

/// `cargo doc` has no warning, and the examples in doc comments compile.
pub fn doc(context: &StepContext) -> anyhow::Result<Tally> {
    if !context.selects("doc") {
        return Ok(Tally::EMPTY);
    }
    let mut doc = context.workspace.cargo([
        "doc",
        "--workspace",
        "--locked",
        "--no-deps",
        "--keep-going",
        "--profile=ci",
    ]);
    let warnings = judge(
        context,
        context.check("doc", doc.env("RUSTDOCFLAGS", "-D warnings"))?,
    )?;
    let mut examples =
        context
            .workspace
            .cargo(["test", "--workspace", "--locked", "--doc", "--profile=ci"]);
    Ok(warnings + context.tests("doc-tests", &mut examples, super::libtest::read)?)
}

fn judge(context: &StepContext, tally: Tally) -> anyhow::Result<Tally> {
    let version = process::output(Command::new("rustc").arg("--version"), context.interrupt)?;
    if tally.failed == 0 || version.starts_with(&format!("rustc {RUST_VERSION}.")) {
        return Ok(tally);
    }
    Ok(context.skip(format!(
        "these findings are from {}, and only Rust {RUST_VERSION}'s count",
        version.trim()
    )))
}
