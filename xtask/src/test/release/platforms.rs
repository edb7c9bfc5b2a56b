//! The platforms that the test machine lacks: arm64 under an emulator, and macOS as far as the compiler can tell.

use std::{path::PathBuf, process::Command};

use anyhow::Context;

use super::build_apart;
use crate::{
    cross::{self, Target},
    process,
    test::{StepContext, Tally},
    tools,
    workspace::{BINARIES, Profile, Workspace},
};

/// Debian 12's qemu-user lacks `openat2` and subreapers, which the worker needs.
const QEMU: &str = "qemu-execve-aarch64=10.2.2";
const MACOS: &str = "aarch64-apple-darwin";

/// Runs a job on a grid of arm64 programs, under qemu-user and on the oldest glibc that a release supports.
pub fn arm64(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = *context;
    if !Target::Amd64.runs_here() {
        return Ok(context.skip_even_in_ci("arm64, whose emulator needs an x86-64 machine"));
    }
    if let Err(error) = process::output(&mut in_namespaces("true"), interrupt) {
        return Ok(context.skip(format!(
            "arm64, which needs user namespaces and Linux 6.7 or newer: {error}"
        )));
    }
    let qemu = tools::conda(
        workspace,
        "qemu",
        &format!("{QEMU} sysroot_linux-aarch64={}", cross::GLIBC),
        interrupt,
    )?;
    let mut build = Workspace {
        cross: Some(Target::Arm64),
        profile: Profile::Dev,
        ..workspace.clone()
    }
    .cargo_build(interrupt)?;
    build.args(BINARIES.iter().flat_map(|name| ["--bin", name]));
    let programs = build_for(context, &mut build, &Target::Arm64.triple())?;
    let arguments = [qemu, programs, workspace.program("millgrid")];
    context.check(
        "release-arm64",
        in_namespaces(include_str!("arm64.sh")).args(arguments),
    )
}

/// Checks the client, and xtask, which builds its wheel. Linking them would need Apple's SDK.
pub fn macos(context: &StepContext) -> anyhow::Result<Tally> {
    // A Mac builds them one at a time, so neither gets the features that the other enables.
    for package in ["xtask", "millgrid"] {
        let mut check = cross::zig_cargo(context.workspace, context.interrupt)?;
        build_for(
            context,
            check.args(["check", "--locked", "--target", MACOS, "--package", package]),
            MACOS,
        )?;
    }
    Ok(Tally::PASSED)
}

/// A script with its own processes, network and `binfmt_misc`, so that nothing of it remains when it ends.
fn in_namespaces(script: &str) -> Command {
    let mut unshare = Command::new("unshare");
    for (name, _) in std::env::vars_os() {
        unshare.env_remove(name);
    }
    unshare.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    unshare.args([
        "--map-root-user",
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        "sh",
        "-euc",
    ]);
    unshare
        .arg(format!(
            "mount -t binfmt_misc none /proc/sys/fs/binfmt_misc\n{script}"
        ))
        .arg("sh");
    unshare
}

/// Runs a build, and returns the directory of its programs. A missing standard library is compiled from its sources.
fn build_for(context: &StepContext, cargo: &mut Command, triple: &str) -> anyhow::Result<PathBuf> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = context;
    if !cross::has_std(triple, interrupt)? {
        let version = process::output(Command::new("rustc").arg("--version"), interrupt)?;
        let version = version
            .split_whitespace()
            .nth(1)
            .context("rustc printed no version")?;
        let sources = tools::conda(
            workspace,
            "rust-src",
            &format!("--no-deps rust-src={version}"),
            interrupt,
        )
        .with_context(|| {
            format!("the standard library is missing; run `rustup target add {triple}`")
        })?;
        // Cargo has no other setting for sources outside the toolchain.
        cargo.env(
            "__CARGO_TESTS_ONLY_SRC_ROOT",
            sources.join("lib/rustlib/src/rust/library"),
        );
        cargo.env("RUSTC_BOOTSTRAP", "1").arg("-Zbuild-std");
    }
    Ok(build_apart(context, cargo, "cross-build")?
        .join(triple)
        .join("debug"))
}
