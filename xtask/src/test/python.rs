//! The Python package: installed into an environment of its own, with its types checked and its tests run.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};

use super::{
    Tally,
    infrastructure::made,
    leftovers,
    steps::{Surroundings, logged, plain, show},
};
use crate::{
    process::{self, Ended},
    python::{Environment, INTERPRETERS, on_path},
};

/// The version of PyTorch for the checkpoint example. PyPI's build would bring gigabytes of CUDA along.
const TORCH: &str = "2.13.0";
/// Names a Python that has PyTorch.
pub const TORCH_PYTHON: &str = "MILLGRID_TEST_TORCH_PYTHON";

/// Options of pytest. The tests wait more than they work, and those of one file share a grid.
const IN_PARALLEL: &[&str] = &["-n", "3", "--dist", "loadfile", "--max-worker-restart=0"];
const SOAK: &[&str] = &["-m", "soak"];

/// Installs, checks and tests.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let package = surroundings.workspace.root.join("python");
    let (environment, mut total) = (install(surroundings, &package)?, Tally::default());
    let mut pyright = environment.command(["-m", "pyright", "--pythonpath"]);
    pyright.arg(&environment.python);
    for (name, mut check) in [("python-mypy", environment.command(["-m", "mypy"])), ("python-pyright", pyright)] {
        check.current_dir(&package);
        total.add(&plain(surroundings, name, check)?);
    }
    total.add(&pytest(surroundings, &environment, &package, IN_PARALLEL)?);
    if surroundings.filter.is_none() {
        total.add(&others(surroundings, &environment, &package)?);
    }
    Ok(total)
}

/// Runs the tests that are marked `soak`, one at a time.
pub fn soak(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let package = surroundings.workspace.root.join("python");
    pytest(surroundings, &install(surroundings, &package)?, &package, SOAK)
}

fn install(surroundings: &Surroundings, package: &Path) -> anyhow::Result<Environment> {
    let environment = Environment::open(&surroundings.workspace.target.join("xtask/python"), surroundings.interrupt)?;
    let mut needs = environment.pip(["install"]);
    needs.arg(format!("{}[test]", package.display()));
    for (name, command) in [("python-install", needs), ("python-reinstall", environment.reinstall(package))] {
        ensure!(plain(surroundings, name, command)?.failed == 0, "the package can't be installed");
    }
    Ok(environment)
}

fn pytest(
    surroundings: &Surroundings,
    environment: &Environment,
    package: &Path,
    options: &[&str],
) -> anyhow::Result<Tally> {
    let mut tests = environment.command(["-m", "pytest", "-p", "no:cacheprovider", "-rfEs"]);
    tests.args(options);
    if let Some(filter) = surroundings.filter {
        tests.args(["-k", filter]);
    }
    let torch = if options == SOAK { torch(surroundings)? } else { None };
    tests.current_dir(package).envs(torch.map(|python| (TORCH_PYTHON, python)));
    let (ended, output, mut tally) = watched(surroundings, "python-pytest", tests)?;
    // The filter of `soak` may be meant for another step.
    if options == SOAK
        && surroundings.filter.is_some()
        && count(&output) == Tally::default()
        && output.contains(" deselected")
    {
        return Ok(Tally::default());
    }
    tally.add(&count(&output));
    output.lines().filter(|line| line.starts_with("SKIPPED")).for_each(|line| println!("   {line}"));
    // A run without any passed test counts as a failure.
    if ended != Ended::Success || count(&output).passed == 0 {
        tally.failed = tally.failed.max(1);
        show(surroundings, "python-pytest", ended, &output);
    }
    Ok(tally)
}

/// A Python with PyTorch, apart from the environment whose packages the other tests send to workers.
pub fn torch(surroundings: &Surroundings) -> anyhow::Result<Option<PathBuf>> {
    if let Some(python) = env::var_os(TORCH_PYTHON) {
        return Ok(Some(python.into()));
    }
    if on_path("micromamba").is_none() {
        let missing = format!("PyTorch is NOT tested: install `micromamba`, or set {TORCH_PYTHON}");
        ensure!(env::var_os("CI").is_none(), "{missing}");
        println!("   {missing}");
        return Ok(None);
    }
    let folder = surroundings.workspace.target.join("xtask/torch").join(TORCH);
    let install = format!(
        "micromamba create --quiet --yes --no-pyc --prefix \"$PWD/env\" --channel conda-forge \
        python=3.12 'pytorch={TORCH}=cpu_generic*'"
    );
    Ok(Some(made(surroundings, &folder, &install, &[])?.join("env/bin/python")))
}

/// One call and one job with each other Python that is here: the package as a wheel, and nothing but what it needs.
fn others(surroundings: &Surroundings, tested: &Environment, package: &Path) -> anyhow::Result<Tally> {
    let mut asked = tested.command(["-c", "import sys; print('python%d.%d' % sys.version_info[:2])"]);
    let tested_name = process::capture(&mut asked, surroundings.interrupt)?.stdout;
    let wheels = tempfile::Builder::new().prefix("millgrid-python-").tempdir()?;
    let mut build = tested.pip(["wheel", "--no-deps", "--wheel-dir"]);
    build.arg(wheels.path()).arg(package);
    let mut total = plain(surroundings, "python-wheel", build)?;
    if total.failed > 0 {
        return Ok(total);
    }
    let wheel = only_file(wheels.path())?;
    for name in INTERPRETERS.into_iter().filter(|name| name.contains('.') && *name != tested_name.trim()) {
        let folder = surroundings.workspace.target.join("xtask").join(name);
        let Ok(Some(environment)) = Environment::of(&folder, name, surroundings.interrupt) else {
            total.add(&Tally::skip(format!("{name} is not installed, or can't create a virtual environment")));
            continue;
        };
        println!("   {name}");
        let mut needs = environment.pip(["install"]);
        needs.arg(&wheel);
        for (step, command) in [("install", needs), ("reinstall", environment.reinstall(&wheel))] {
            total.add(&plain(surroundings, &format!("{name}-{step}"), command)?);
        }
        let log = format!("{name}-smoke");
        let mut smoke = environment.command([]);
        smoke.arg(package.join("tests/smoke.py"));
        let (ended, output, tally) = watched(surroundings, &log, smoke)?;
        total.add(&tally);
        if ended == Ended::Success {
            total.passed += 1;
        } else {
            total.failed += 1;
            show(surroundings, &log, ended, &output);
        }
    }
    Ok(total)
}

fn only_file(folder: &Path) -> anyhow::Result<PathBuf> {
    let mut entries = fs::read_dir(folder).with_context(|| format!("can't list {}", folder.display()))?;
    let entry = entries.next().with_context(|| format!("nothing in {}", folder.display()))??;
    Ok(entry.path())
}

/// Runs with this repository's programs; no process of it outlives it, which is one check.
pub fn watched(
    surroundings: &Surroundings,
    name: &str,
    mut command: Command,
) -> anyhow::Result<(Ended, String, Tally)> {
    let root = tempfile::Builder::new().prefix("millgrid-python-").tempdir()?;
    command.env("TMPDIR", root.path()).env_remove("PYTHONPATH");
    command.env("MILLGRID_PROGRAM", surroundings.workspace.program("millgrid"));
    let ran = logged(surroundings, name, &mut command);
    let left = leftovers::kill(root.path())?;
    let (ended, output) = ran?;
    if left.is_empty() {
        return Ok((ended, output, Tally::PASSED));
    }
    println!("   left behind, and killed:");
    left.iter().for_each(|process| println!("     {process}"));
    Ok((ended, output, Tally::FAILED))
}

/// The counts in pytest's last line.
pub fn count(output: &str) -> Tally {
    let mut tally = Tally::default();
    let Some(line) = output.lines().rev().find(|line| line.contains(" in ") && line.contains(['d', 'r'])) else {
        return tally;
    };
    for (number, word) in line.split(", ").filter_map(|part| part.trim_start_matches(['=', ' ']).split_once(' ')) {
        let Ok(number) = number.parse::<u64>() else { continue };
        match word.split_whitespace().next() {
            Some("passed") => tally.passed += number,
            Some("skipped") => tally.skipped += number,
            Some("failed" | "error" | "errors") => tally.failed += number,
            _ => {}
        }
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_of_pytest_is_counted() {
        let table = [
            ("....\n90 passed in 38.76s\n", 90, 0, 0),
            ("F\n=== short test summary info ===\n1 failed, 90 passed, 2 skipped in 38.76s\n", 90, 1, 2),
            ("==== 2 passed, 1 error in 1.00s ====\n", 2, 1, 0),
            ("no tests ran in 0.01s\n", 0, 0, 0),
            ("", 0, 0, 0),
        ];
        for (output, passed, failed, skipped) in table {
            assert_eq!(count(output), Tally { passed, failed, skipped }, "{output}");
        }
    }
}
