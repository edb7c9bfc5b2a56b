//! The steps of `cargo xtask test`.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use super::{
    Tally, cgroup2, compat, deny, images, infrastructure, leftovers, libtest, python, release, ruff, simulation, ui,
};
use crate::{
    docs,
    process::{self, Ended, Interrupt},
    python::Environment,
    tidy, tools,
    workspace::{BINARIES, Workspace},
};

/// The context of each step.
pub struct Surroundings<'a> {
    /// The repository.
    pub workspace: &'a Workspace,
    /// Whether to stop.
    pub interrupt: &'a Interrupt,
    /// A folder for what the steps print.
    pub logs: &'a Path,
    /// A filter on the names of tests.
    pub filter: Option<&'a str>,
}

impl Surroundings<'_> {
    /// Whether the filter lets a test of this name run.
    pub fn selects(&self, name: &str) -> bool {
        self.filter.is_none_or(|filter| name.contains(filter))
    }
}

/// A step.
pub struct Step {
    /// The step's name for `--only`.
    pub name: &'static str,
    /// A description of what the step checks.
    pub about: &'static str,
    /// Runs the step. An error counts as a failure.
    pub run: fn(&Surroundings) -> anyhow::Result<Tally>,
}

/// All steps, those with quick results first. They run one at a time: tests of real processes measure times.
pub const STEPS: &[Step] = &[
    Step { name: "tidy", about: "layers, purity, length, leftovers", run: tidy },
    Step { name: "fmt", about: "cargo fmt --check", run: fmt },
    Step { name: "ruff", about: "lints, formatting and types of Python files", run: ruff::run },
    Step { name: "deny", about: "cargo deny: licences, sources, advisories", run: deny::run },
    Step { name: "build", about: "the programs and their tests", run: build },
    Step { name: "clippy", about: "the build has no warning of rustc or clippy", run: clippy },
    Step { name: "compat", about: "the interface of the last release still exists", run: compat::run },
    Step { name: "docs", about: "the manual: generated pages, links and search", run: docs::check },
    Step { name: "units", about: "the tests of every crate", run: units },
    Step { name: "cgroup2", about: "limits and systemd with cgroup v2, in a virtual machine", run: cgroup2::run },
    Step { name: "e2e", about: "real processes, driven through the command line", run: e2e },
    Step { name: "ui", about: "the dashboard's page: lints, its build, and tests in Chromium", run: ui::run },
    Step { name: "python", about: "the Python package: types, and its tests against real processes", run: python::run },
    Step { name: "infrastructure", about: "Terraform and Packer, without AWS", run: infrastructure::run },
    Step { name: "simulation", about: "a grid on one thread, with faults", run: simulation::run },
    Step { name: "release", about: "a release, packed and unpacked", run: release::run },
];

/// The steps of `cargo xtask soak`.
pub const SOAK: &[Step] = &[
    Step { name: "e2e", about: "slow and heavy tests of real processes", run: soak },
    Step { name: "python", about: "slow tests of the Python package", run: python::soak },
    Step { name: "infrastructure", about: "long stories on the emulated AWS", run: infrastructure::soak },
    Step { name: "simulation", about: "every planted bug", run: simulation::soak },
    Step { name: "release", about: "a release with its bill of materials", run: release::soak },
    Step { name: "doc", about: "cargo doc, warnings denied", run: doc },
];

/// The version of uv that builds the tests' Python environments: that of `packer/requirements.txt`.
const UV: &str = "uv==0.13.15";

/// The tests of single sign-on run an OpenID provider from npm.
pub const NPM: (&str, &str) = ("npm", "npm");

/// No command may hang a build for ever. The longest, which compiles everything, takes half of this on two idle cores.
const LIMIT: Duration = Duration::from_secs(70 * 60);

/// The most lines of a failed step's output that are printed; its file has all.
const MOST_LINES: usize = 400;

fn tidy(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    for finding in tidy::check(surroundings.workspace)? {
        if finding.broken.is_empty() {
            tally.passed += 1;
            continue;
        }
        tally.failed += 1;
        println!("   broken: {}", finding.rule);
        for broken in finding.broken {
            println!("     {broken}");
        }
    }
    Ok(tally)
}

fn fmt(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    plain(surroundings, "fmt", surroundings.workspace.cargo(["fmt", "--all", "--check"]))
}

/// Clippy has compiled the workspace, and cargo repeats the warnings of a crate that is up to date.
fn clippy(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    for mut build in builds(surroundings.workspace) {
        let (ended, output) = logged(surroundings, "clippy", &mut build)?;
        if ended != Ended::Success || output.lines().any(is_warning_count) {
            show(surroundings, "clippy", ended, &output);
            return Ok(Tally::FAILED);
        }
    }
    Ok(Tally::PASSED)
}

/// Whether this is the line by which cargo sums up the warnings of a crate.
fn is_warning_count(line: &str) -> bool {
    line.contains("warning") && line.contains(") generated ")
}

fn doc(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    if !surroundings.selects("doc") {
        return Ok(Tally::default());
    }
    let mut doc = surroundings.workspace.cargo(["doc", "--workspace", "--locked", "--no-deps", "--keep-going"]);
    doc.env("RUSTDOCFLAGS", "-D warnings");
    plain(surroundings, "doc", doc)
}

fn build(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    for (name, build) in ["build", "build-soak"].into_iter().zip(builds(surroundings.workspace)) {
        tally.add(&plain(surroundings, name, build)?);
    }
    Ok(tally)
}

/// `--tests` leaves out a test program with `test = false`, even if the same command names it.
fn builds(workspace: &Workspace) -> [Command; 2] {
    ["--tests", "--test=soak"].map(|tests| {
        let mut build = with_tests(workspace, "build");
        build.args(["--bins", "--examples", tests, "--keep-going"]);
        build
    })
}

/// Cargo, for a verb that compiles tests. With the features of single packages, half of all crates would be compiled again.
pub fn with_tests(workspace: &Workspace, verb: &str) -> Command {
    workspace.cargo([verb, "--workspace", "--locked"])
}

/// Installs tools that single tests need. Without them those tests are skipped, and the others still run.
fn install(surroundings: &Surroundings, needs: &[(&str, &str)]) {
    if let Err(error) = tools::apt(needs, surroundings.interrupt) {
        println!("   {error:#}");
    }
}

fn units(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    install(surroundings, &[("ip", "iproute2"), NPM]);
    let mut units = with_tests(surroundings.workspace, "test");
    units.args(["--tests", "--exclude", "e2e", "--no-fail-fast", "--", "--show-output"]).args(surroundings.filter);
    // This test needs the virtual machine of the step `cgroup2`, which runs it.
    units.args(["--skip", "systemd_restarts_and_upgrades_the_worker"]);
    // One change, one verdict: random tests start from one seed unless the caller names another.
    if env::var_os("PROPTEST_RNG_SEED").is_none() {
        units.env("PROPTEST_RNG_SEED", "20261122");
    }
    tests(surroundings, "units", units)
}

fn e2e(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    match images::prepare(surroundings) {
        // Only one test needs them, and a container or a machine without a network can run the others.
        Err(error) if env::var_os("CI").is_none() => {
            println!("   no Debian root for the test of a registry: {error:#}")
        }
        prepared => prepared?,
    }
    // Tests wait more than they work, but a grid is nine processes: more at once would measure the machine.
    real_processes(surroundings, "e2e", &["--test=grid", "--test=attacks"], "4", &[])
}

fn soak(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    install(surroundings, &[("Rscript", "r-cran-rslurm"), ("mpicc", "libopenmpi-dev")]);
    let mut pythons = vec![("MILLGRID_TEST_TOIL_PYTHON", python_tool(surroundings, "toil==9.6.0")?.join("python"))];
    pythons.extend(python::torch(surroundings)?.map(|program| (python::TORCH_PYTHON, program)));
    let tally = real_processes(surroundings, "soak", &["--test=soak"], "1", &pythons)?;
    // The check for leftover processes counts only beside tests.
    Ok(if tally == Tally::PASSED { Tally::default() } else { tally })
}

/// Installs a package from PyPI into an environment of its own, and returns the folder of its programs.
fn python_tool(surroundings: &Surroundings, requirement: &str) -> anyhow::Result<PathBuf> {
    let folder = surroundings.workspace.target.join("xtask").join(requirement.replace("==", "-"));
    let environment = Environment::open(&folder, surroundings.interrupt)?;
    process::output(&mut environment.pip(["install", requirement]), surroundings.interrupt)?;
    Ok(folder.join("bin"))
}

/// Runs test programs of the crate `e2e`.
fn real_processes(
    surroundings: &Surroundings,
    name: &str,
    programs: &[&str],
    threads: &str,
    variables: &[(&str, PathBuf)],
) -> anyhow::Result<Tally> {
    install(surroundings, &[("ip", "iproute2"), ("tmux", "tmux"), NPM]);
    let root = tempfile::Builder::new().prefix("millgrid-e2e-").tempdir()?;
    let mut e2e = with_tests(surroundings.workspace, "test");
    // Cargo's fingerprints depend on the selected targets. Without the programs it would compile `proto` once more.
    e2e.args(BINARIES.map(|name| format!("--bin={name}")));
    e2e.arg("--no-fail-fast").args(programs).args(["--", "--show-output", "--test-threads", threads]);
    e2e.args(surroundings.filter).env("TMPDIR", root.path()).envs(variables.iter().cloned());
    let path = env::var_os("PATH").unwrap_or_default();
    e2e.env("PATH", env::join_paths(env::split_paths(&path).chain([python_tool(surroundings, UV)?]))?);
    let tally = tests(surroundings, name, e2e);
    // Whatever happened to the tests, no process of theirs outlives them.
    let left = leftovers::kill(root.path())?;
    let mut tally = tally?;
    match left.as_slice() {
        [] => tally.passed += 1,
        left => {
            println!("   left behind, and killed:");
            left.iter().for_each(|process| println!("     {process}"));
            tally.failed += 1;
        }
    }
    Ok(tally)
}

/// One check: the command's exit code.
pub fn plain(surroundings: &Surroundings, name: &str, mut command: Command) -> anyhow::Result<Tally> {
    let (ended, output) = logged(surroundings, name, &mut command)?;
    if ended == Ended::Success {
        return Ok(Tally::PASSED);
    }
    show(surroundings, name, ended, &output);
    Ok(Tally::FAILED)
}

/// Runs test programs, and counts each test as a check.
fn tests(surroundings: &Surroundings, name: &str, mut command: Command) -> anyhow::Result<Tally> {
    let (ended, output) = logged(surroundings, name, &mut command)?;
    let libtest::Report { mut tally, skipped, rest } = libtest::read(&output);
    skipped.iter().for_each(|test| println!("   {test}"));
    if ended == Ended::Success {
        return Ok(tally);
    }
    // The build failed, or a test program died before it could count.
    tally.failed = tally.failed.max(1);
    show(surroundings, name, ended, &rest);
    Ok(tally)
}

/// Runs a command with its output in a file of its name.
pub fn logged(surroundings: &Surroundings, name: &str, command: &mut Command) -> anyhow::Result<(Ended, String)> {
    let log = surroundings.logs.join(format!("{name}.log"));
    process::run_into(command, &log, LIMIT, surroundings.interrupt)
}

/// Prints what matters of a failed step.
pub fn show(surroundings: &Surroundings, name: &str, ended: Ended, output: &str) {
    if ended == Ended::TimeLimit {
        println!("   it ran longer than {} s and was killed", LIMIT.as_secs());
    }
    let noise = ["   Compiling ", "    Checking ", "  Downloaded ", " Downloading ", "     Running "];
    let passed = |line: &str| line.starts_with("test ") && line.ends_with("... ok");
    let matters = |line: &&str| !noise.iter().any(|word| line.starts_with(word)) && !passed(line);
    let lines: Vec<&str> = output.lines().filter(matters).collect();
    let skipped = lines.len().saturating_sub(MOST_LINES);
    if skipped > 0 {
        println!("   ... {skipped} lines before");
    }
    lines.iter().skip(skipped).for_each(|line| println!("   | {line}"));
    println!("   all of it: {}", surroundings.logs.join(format!("{name}.log")).display());
}
