//! `cargo xtask fuzz`: coverage-guided fuzzing of the code that reads untrusted input.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, bail};

use crate::{
    process::{self, Interrupt},
    workspace::Workspace,
};

/// Compiler flags for libFuzzer's coverage instrumentation.
const COVERAGE: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
/// The time limit of one input, in seconds.
const INPUT_TIMEOUT_S: u32 = 5;
/// The memory limit, in MiB.
const MAX_MEMORY_MIB: u32 = 2048;

/// What to try.
#[derive(clap::Args)]
pub struct Options {
    /// One target; all, one after the other, if left out. `list` prints them
    name: Option<String>,
    /// For each target
    #[arg(long, value_name = "M", default_value_t = 1.0)]
    minutes: f64,
    /// Try this input alone, one that was found before
    #[arg(long, value_name = "FILE", requires = "name")]
    repeat: Option<PathBuf>,
}

/// Runs the fuzzer. A finding gives exit code 1, and its input is kept.
pub fn run(
    workspace: &Workspace,
    interrupt: &Interrupt,
    options: &Options,
) -> anyhow::Result<ExitCode> {
    let folder = workspace.target.join("fuzz");
    let program = build(workspace, interrupt, &folder)?;
    let listed = Command::new(&program)
        .env("FUZZ_TARGET", "list")
        .output()
        .context("can't run the fuzzer")?;
    let listed = String::from_utf8(listed.stdout)?;
    let names: Vec<&str> = listed.lines().collect();
    let names = match options.name.as_deref() {
        None => names,
        Some("list") => {
            names.iter().for_each(|name| println!("{name}"));
            return Ok(ExitCode::SUCCESS);
        }
        Some(name) if names.contains(&name) => vec![name],
        Some(name) => bail!(
            "there is no target `{name}`; there are: {}",
            names.join(", ")
        ),
    };
    let mut found = Vec::new();
    for name in names {
        println!("== {name}");
        if !try_one(&program, &folder, name, options, interrupt)? {
            found.push(name);
        }
    }
    for name in &found {
        let kept = folder.join("found");
        println!("found: {name}; its input is in {}", kept.display());
        println!(
            "again: cargo xtask fuzz {name} --repeat {}/{name}-...",
            kept.display()
        );
    }
    Ok(if found.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Builds the fuzzer and all that it tests with the compiler's counters, in a folder of its own.
fn build(workspace: &Workspace, interrupt: &Interrupt, folder: &Path) -> anyhow::Result<PathBuf> {
    let version = Command::new("rustc")
        .arg("-vV")
        .output()
        .context("can't run rustc")?;
    let version = String::from_utf8(version.stdout)?;
    let host = version
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .context("rustc names no host")?;
    // With an explicit `--target`, `RUSTFLAGS` doesn't apply to build scripts.
    let mut build = workspace.cargo([
        "build",
        "--locked",
        "--package",
        "fuzz",
        "--features",
        "coverage",
    ]);
    build
        .args(["--target", host, "--target-dir"])
        .arg(folder)
        .env("RUSTFLAGS", COVERAGE.join(" "));
    // Checks stay on, but unoptimised parsers would try too few inputs a second.
    build.env("CARGO_PROFILE_DEV_OPT_LEVEL", "1");
    if !process::run(&mut build, interrupt)? {
        bail!("the build failed; it needs a C++ compiler besides what the tests need");
    }
    Ok(folder.join(host).join("debug/fuzz"))
}

/// Fuzzes one target; returns true if nothing was found.
fn try_one(
    program: &Path,
    folder: &Path,
    name: &str,
    options: &Options,
    interrupt: &Interrupt,
) -> anyhow::Result<bool> {
    let corpus = folder.join("corpus").join(name);
    let found = folder.join("found");
    for folder in [&corpus, &found] {
        fs::create_dir_all(folder).with_context(|| format!("can't make {}", folder.display()))?;
    }
    let mut fuzzer = Command::new(program);
    fuzzer.env("FUZZ_TARGET", name).env("FUZZ_CORPUS", &corpus);
    fuzzer.arg(format!("-artifact_prefix={}/{name}-", found.display()));
    fuzzer.args([
        format!("-timeout={INPUT_TIMEOUT_S}"),
        format!("-rss_limit_mb={MAX_MEMORY_MIB}"),
    ]);
    match &options.repeat {
        Some(input) => fuzzer.arg(input),
        None => fuzzer
            .arg(format!(
                "-max_total_time={}",
                (options.minutes * 60.0).ceil() as u64
            ))
            .arg(&corpus),
    };
    process::run(&mut fuzzer, interrupt)
}
