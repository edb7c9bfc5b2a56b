//! The repository: where it is, what it is made of, how cargo is called in it.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::{
    cross::{self, Target},
    process::{self, Interrupt},
};

/// The programs that make up the product.
pub const BINARIES: [&str; 3] = ["millgrid", "millgrid-coordinator", "millgrid-worker"];

const CLIPPY: &str = "clippy-driver";
/// The script that compiles the members with clippy.
const COMPILER: &str = "xtask/compiler.sh";

/// The oldest macOS on which the client starts. `python/programs/add_programs.py` tags the wheel with it.
const MACOS: &str = "11.0";

/// The repository this program was built from.
#[derive(Clone)]
pub struct Workspace {
    /// The folder of the root `Cargo.toml`.
    pub root: PathBuf,
    /// Cargo's target folder.
    pub target: PathBuf,
    /// Every member, by name.
    pub packages: Vec<Package>,
    /// The targets of all members that have tests.
    pub test_targets: Vec<TestTarget>,
    /// The profile in which programs are built and looked up.
    pub profile: Profile,
    /// The `--target` for which programs are built and looked up; `None` for this system.
    pub cross: Option<Target>,
    /// Whether clippy compiles the members, so that a build also lints them; see `docs/design/builds.md`.
    pub is_linted: bool,
    /// Whether `CI=true` is set, under which a skipped check fails.
    pub is_ci: bool,
}

/// A Cargo profile; see `docs/design/builds.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// The quickest to build, with overflow checks and debug assertions.
    Dev,
    /// Like `Dev`, and optimised where the long tests need the speed.
    Ci,
    /// Optimised where the code is hot, for programs that are installed from source or measured.
    Release,
    /// Fully optimised, with LTO, for programs that are published.
    Dist,
}

impl Profile {
    /// The name for Cargo's `--profile`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::Ci => "ci",
            Self::Release => "release",
            Self::Dist => "dist",
        }
    }

    /// Whether users may get the profile's programs.
    pub fn is_shipped(self) -> bool {
        matches!(self, Self::Release | Self::Dist)
    }

    fn directory(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            other => other.name(),
        }
    }
}

/// One member crate.
#[derive(Debug, Clone)]
pub struct Package {
    /// The name, as in its `Cargo.toml`.
    pub name: String,
    /// The direct dependencies.
    pub dependencies: Vec<Dependency>,
}

/// A Cargo target that has tests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestTarget {
    /// The directory of its crate.
    pub directory: PathBuf,
    /// The target's name.
    pub name: String,
    /// Where its tests are.
    pub kind: TargetKind,
}

/// The kind of a [`TestTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetKind {
    /// The unit tests of a library.
    Library,
    /// The unit tests of a program.
    Program,
    /// A file or directory in the crate's `tests/`.
    Integration,
}

impl TestTarget {
    /// Reads a target as Cargo's metadata and messages describe it; `None` if it has no tests.
    pub fn read(manifest_path: &Value, target: &Value) -> Option<Self> {
        // An integration test with `test = false` is only too slow for plain `cargo test`.
        let kind = match target["kind"][0].as_str()? {
            "test" => TargetKind::Integration,
            "lib" if target["test"] == true => TargetKind::Library,
            "bin" if target["test"] == true => TargetKind::Program,
            _ => return None,
        };
        if target["required-features"].is_array() {
            return None;
        }

        Some(Self {
            directory: Path::new(manifest_path.as_str()?).with_file_name(""),
            name: target["name"].as_str()?.to_owned(),
            kind,
        })
    }

    /// Whether this is `DIRECTORY/tests/NAME`.
    pub fn is(&self, directory: &str, name: &str) -> bool {
        self.kind == TargetKind::Integration
            && self.directory.ends_with(directory)
            && self.name == name
    }
}

/// A direct dependency.
#[derive(Debug, Clone)]
pub struct Dependency {
    /// The package's name.
    pub name: String,
    /// The kind of a dependency.
    pub kind: Kind,
    /// Whether the dependency sits behind a feature.
    pub optional: bool,
    /// The features asked for.
    pub features: Vec<String>,
}

/// The kind of a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A dependency of the crate itself.
    Normal,
    /// A dependency of its tests.
    Dev,
    /// A dependency of its build script.
    Build,
}

impl Workspace {
    /// Reads the repository's metadata.
    pub fn open(profile: Profile) -> anyhow::Result<Self> {
        // The run-time variable comes first, because the repository may have moved since this program was compiled.
        let manifest = env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
        let manifest = manifest.unwrap_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")));
        let root = manifest
            .parent()
            .context("xtask has no folder above it")?
            .to_owned();
        let output = cargo_in(&root, &cargo_program())
            .args(["metadata", "--no-deps", "--locked", "--format-version", "1"])
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .context("can't run cargo")?;
        if !output.status.success() {
            bail!("`cargo metadata` failed");
        }
        let metadata: Value =
            serde_json::from_slice(&output.stdout).context("`cargo metadata` is no JSON")?;
        let target = metadata["target_directory"]
            .as_str()
            .context("`cargo metadata` names no target folder")?
            .into();
        let packages = metadata["packages"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let has_clippy = || {
            Command::new(CLIPPY)
                .arg("--version")
                .output()
                .is_ok_and(|output| output.status.success())
        };
        let is_linted = profile == Profile::Ci && has_clippy();
        let is_ci = env::var("CI").is_ok_and(|ci| ci == "true");
        Ok(Self {
            root,
            target,
            packages: packages.iter().map(package).collect(),
            test_targets: packages.iter().flat_map(test_targets).collect(),
            profile,
            cross: None,
            is_linted,
            is_ci,
        })
    }

    /// Cargo at the root, without what an outer cargo put into the environment: build scripts that watch those
    /// variables would run again.
    pub fn cargo<const N: usize>(&self, arguments: [&str; N]) -> Command {
        let mut command = self.cargo_at(&cargo_program());
        command.args(arguments);
        command
    }

    /// Like [`Self::cargo`], for a program that takes cargo's place.
    pub fn cargo_at(&self, program: &Path) -> Command {
        let mut command = cargo_in(&self.root, program);
        if self.is_linted {
            command.env("RUSTC_WORKSPACE_WRAPPER", self.root.join(COMPILER));
        }
        // With the real commit in them, the programs would be compiled again after each commit.
        if !self.profile.is_shipped() && !self.is_ci && env::var_os("MILLGRID_COMMIT").is_none() {
            command.env("MILLGRID_COMMIT", "dev");
        }
        command
    }

    /// Runs cargo, and returns its standard output.
    pub fn output(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = self.cargo([]);
        let output = command
            .args(arguments)
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output();
        let output = output.context("can't run cargo")?;
        if !output.status.success() {
            bail!("`cargo {}` failed", arguments.join(" "));
        }
        String::from_utf8(output.stdout).context("cargo prints no text")
    }

    /// The path of a tool or log that xtask keeps in the target directory.
    pub fn cache(&self, name: &str) -> PathBuf {
        self.target.join("xtask").join(name)
    }

    /// The architecture of the built programs.
    pub fn architecture(&self) -> Target {
        self.cross.unwrap_or(Target::HOST)
    }

    /// Whether programs are built for macOS rather than Linux.
    pub fn is_for_macos(&self) -> bool {
        cfg!(target_os = "macos") && self.cross.is_none()
    }

    /// Whether a program exists for the system that is built for. macOS has only the client.
    pub fn can_build(&self, program: &str) -> bool {
        program == "millgrid" || !self.is_for_macos()
    }

    /// The directory of the built programs.
    pub fn programs(&self) -> PathBuf {
        self.target
            .join(self.cross.map(Target::triple).unwrap_or_default())
            .join(self.profile.directory())
    }

    /// The path of a built program.
    pub fn program(&self, name: &str) -> PathBuf {
        self.programs().join(name)
    }

    /// Builds the programs of the product and nothing else.
    pub fn build_binaries(&self, interrupt: &Interrupt) -> anyhow::Result<()> {
        self.build(BINARIES, interrupt)
    }

    /// Builds the programs of the product without their optional features, which a local grid doesn't use.
    pub fn build_local_binaries(&self, interrupt: &Interrupt) -> anyhow::Result<()> {
        ensure!(!self.is_for_macos(), "a local grid needs Linux");

        let mut build = self.cargo(["build", "--locked", "--no-default-features"]);
        build.args(["--profile", self.profile.name()]);
        // Each of these packages is named after its program.
        for name in BINARIES {
            build.args(["--package", name, "--bin", name]);
        }

        ensure!(
            process::run_cargo(&mut build, interrupt)?,
            "the build failed"
        );
        Ok(())
    }

    /// Builds one program; the command that starts it.
    pub fn built(&self, name: &str, interrupt: &Interrupt) -> anyhow::Result<Command> {
        self.build([name], interrupt)?;
        Ok(Command::new(self.program(name)))
    }

    /// Builds the programs of these names.
    pub fn build<'a>(
        &self,
        programs: impl IntoIterator<Item = &'a str>,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        let mut build = self.cargo_build(interrupt)?;
        for name in programs {
            ensure!(
                self.can_build(name),
                "`{name}` needs Linux; on macOS, only `install` and `wheel` build programs"
            );
            build.args(["--bin", name]);
        }
        ensure!(
            process::run_cargo(&mut build, interrupt)?,
            "the build failed"
        );
        Ok(())
    }

    /// The command that builds in this profile and for this target. The caller selects the programs.
    pub fn cargo_build(&self, interrupt: &Interrupt) -> anyhow::Result<Command> {
        let mut build = self.cargo(["build"]);
        if let Some(target) = self.cross {
            build = cross::zig_cargo(self, interrupt)?;
            build.args([
                "zigbuild",
                "--target",
                &format!("{}.{}", target.triple(), cross::GLIBC),
            ]);
        }
        if self.is_for_macos() {
            build
                .args(["--package", "millgrid"])
                .env("MACOSX_DEPLOYMENT_TARGET", MACOS);
        } else {
            // Programs selected by name have the features of the whole workspace, as in `test`. With other features,
            // what they share with the rest would be compiled twice.
            build.arg("--workspace");
        }
        build.args(["--locked", "--profile", self.profile.name()]);
        Ok(build)
    }
}

fn cargo_program() -> PathBuf {
    env::var_os("CARGO")
        .unwrap_or_else(|| "cargo".into())
        .into()
}

fn cargo_in(root: &Path, program: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root);
    let ours = [
        "CARGO_PKG_",
        "CARGO_MANIFEST_",
        "CARGO_BIN_",
        "CARGO_CRATE_",
        "CARGO_PRIMARY_",
        "OUT_DIR",
    ];
    for (name, _) in env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| ours.iter().any(|prefix| name.starts_with(prefix)))
        {
            command.env_remove(name);
        }
    }
    command
}

fn test_targets(package: &Value) -> impl Iterator<Item = TestTarget> {
    let targets = package["targets"].as_array().into_iter().flatten();
    targets.filter_map(|target| TestTarget::read(&package["manifest_path"], target))
}

fn package(value: &Value) -> Package {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let name = text(&value["name"]);
    let dependencies = list(&value["dependencies"])
        .iter()
        .map(|dependency| Dependency {
            name: text(&dependency["name"]),
            kind: match dependency["kind"].as_str() {
                Some("dev") => Kind::Dev,
                Some("build") => Kind::Build,
                _ => Kind::Normal,
            },
            optional: dependency["optional"] == true,
            features: list(&dependency["features"]).iter().map(text).collect(),
        })
        .collect();
    Package { name, dependencies }
}
