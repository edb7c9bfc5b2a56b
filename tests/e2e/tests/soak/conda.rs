//! Sweeps of conda and pixi projects, on workers that see none of the user's files. Needs micromamba, pixi, conda-forge and PyPI.

use std::{collections::BTreeSet, fs, time::Duration};

use e2e::{CommandLine, Grid, Options};
use test_needs::Need;

const CODE: &str = r#"set -e; mkdir -p src/lab
    printf '[project]\nname = "lab"\nversion = "1"\ndependencies = ["six"]\n' > pyproject.toml
    printf '[build-system]\nrequires = ["hatchling"]\nbuild-backend = "hatchling.build"\n' >> pyproject.toml
    touch src/lab/__init__.py
    echo 'import sys, lab, six; print("result", int(sys.argv[1]) * lab.FACTOR, sys.prefix)' > fit.py"#;
const ENVIRONMENT: &str =
    "channels: [conda-forge]\ndependencies: [python=3.12, pip, { pip: [-e .] }]\n";
/// Without a mapping of its own, pixi asks another server for the PyPI names of conda packages.
const MANIFEST: &str = "[workspace]\nchannels = ['conda-forge']\nplatforms = ['linux-64']
    conda-pypi-map = { conda-forge = 'names.json' }
    [dependencies]\npython = '3.12.*'\n[pypi-dependencies]\nlab = { path = '.', editable = true }\n";

#[test]
fn a_sweep_of_a_conda_project_builds_one_environment_for_each_worker() {
    if !test_needs::are_met(&[Need::Program("micromamba"), Need::PyPi]) {
        return;
    }

    sweep(
        &format!("echo '{ENVIRONMENT}' > environment.yml"),
        "--conda environment.yml",
    );
}

#[test]
fn a_sweep_of_a_locked_pixi_project_builds_one_environment_for_each_worker() {
    if !test_needs::are_met(&[Need::Program("pixi"), Need::PyPi]) {
        return;
    }

    sweep(
        &format!("echo {{}} > names.json; echo \"{MANIFEST}\" > pixi.toml; pixi lock"),
        "--pixi",
    );
}

/// Runs two versions of the project's code.
fn sweep(files: &str, option: &str) {
    let Some(grid) = Grid::start_sandboxed(Options::default()) else {
        return;
    };
    grid.shell(&format!("{CODE}\n{files}")).ok();
    let mut prefixes = BTreeSet::new();
    for factor in [2, 3] {
        fs::write(
            grid.file("src/lab/__init__.py"),
            format!("FACTOR = {factor}"),
        )
        .unwrap();
        let job = grid
            .shell(&format!(
                "millgrid submit --ship . {option} --sweep n=1..20 -- python fit.py {{n}}"
            ))
            .ok()
            .id();
        grid.succeeds(job, Duration::from_secs(900));
        let logs = grid.logs(job);
        let mut values = BTreeSet::new();
        for (value, prefix) in logs
            .lines()
            .filter_map(|line| line.split_once("result ")?.1.split_once(' '))
        {
            values.insert(value.parse::<u64>().unwrap());
            prefixes.insert(prefix.to_owned());
        }
        assert_eq!(values, (1..=20).map(|n| n * factor).collect());
    }
    assert_eq!(prefixes.len(), 2, "{prefixes:?}");
    for worker in 1..=2 {
        let log =
            fs::read_to_string(grid.state().join(format!("log/worker-{worker}.log"))).unwrap();
        assert_eq!(log.matches("built a Python environment").count(), 1);
    }
}
