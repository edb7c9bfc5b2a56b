//! `--target`: builds for Linux against an old glibc, with Zig as the C compiler and linker (`docs/design/builds.md`).
//!
//! Zig also compiles the C code of ring and mimalloc, so `bench` and `prove` need `--target` to measure the programs
//! that are released.

use std::{env, path::Path, process::Command};

use anyhow::ensure;

use crate::{
    process::{self, Interrupt},
    python::Environment,
    workspace::Workspace,
};

/// The oldest glibc on which the programs start: that of RHEL 8 and Debian 10.
pub const GLIBC: &str = "2.28";

/// An architecture for which Linux programs are released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// x86-64, also written x86_64-unknown-linux-gnu
    #[value(aliases = ["x86_64-unknown-linux-gnu", "x86_64", "x86-64"])]
    Amd64,
    /// 64-bit Arm, such as Graviton, also written aarch64-unknown-linux-gnu
    #[value(aliases = ["aarch64-unknown-linux-gnu", "aarch64"])]
    Arm64,
}

/// A command's own options, and `--target`.
#[derive(clap::Args)]
pub struct WithTarget<T: clap::Args> {
    #[command(flatten)]
    pub options: T,
    /// Build portable programs, for any Linux with glibc 2.28 or newer [default: for this system]
    #[arg(long)]
    pub target: Option<Target>,
}

impl Target {
    /// This machine's architecture.
    pub const HOST: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm64
    } else {
        Self::Amd64
    };

    /// The name that Debian, OCI and `packer/` use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name that Rust, wheels and `uname` use.
    pub fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Rust's name of the target.
    pub fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    /// Whether this machine can run the target's programs.
    pub fn runs_here(self) -> bool {
        cfg!(target_os = "linux") && self.machine() == env::consts::ARCH
    }

    /// Fails unless Rust's standard library for the target is installed.
    pub fn require_std(self, interrupt: &Interrupt) -> anyhow::Result<()> {
        let triple = self.triple();
        ensure!(
            has_std(&triple, interrupt)?,
            "Rust's standard library for {triple} is not installed; run `rustup target add {triple}`"
        );
        Ok(())
    }
}

/// Whether Rust's standard library for a target is installed.
pub fn has_std(triple: &str, interrupt: &Interrupt) -> anyhow::Result<bool> {
    let mut rustc = Command::new("rustc");
    let directory = process::output(
        rustc.args(["--print", "target-libdir", "--target", triple]),
        interrupt,
    )?;
    Ok(Path::new(directory.trim_end())
        .read_dir()
        .is_ok_and(|mut files| files.next().is_some()))
}

/// Installs `cargo-zigbuild` and Zig, and returns the command that takes the place of `cargo`.
pub fn zig_cargo(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<Command> {
    let Environment { python } = Environment::locked(workspace, "zig", interrupt)?;
    let mut cargo = workspace.cargo_at(&python.with_file_name("cargo-zigbuild"));
    cargo.env("CARGO_ZIGBUILD_PYTHON_PATH", python);
    Ok(cargo)
}
