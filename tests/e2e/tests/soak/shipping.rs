//! A uv project with a local package, pandas and a 50 MB data file, on a worker that sees none of them. Needs `uv`, and PyPI.

use std::{collections::BTreeSet, fs, time::Duration};

use e2e::{CommandLine, Grid, Options, text, until};
use test_needs::Need;

const PROJECT: &str = r#"set -e; mkdir -p src/lab data
    printf '[project]\nname = "lab"\nversion = "1"\nrequires-python = ">=3.9"\ndependencies = ["pandas"]\n' > pyproject.toml
    printf '[build-system]\nrequires = ["hatchling"]\nbuild-backend = "hatchling.build"\n' >> pyproject.toml
    echo 'FACTOR = 2' > src/lab/__init__.py
    echo data > .gitignore; echo '!data' > .millgridignore
    seq 1000000 7249999 > data/numbers.csv
    cat > fit.py <<'END'
import sys, lab, pandas
numbers = pandas.read_csv("data/numbers.csv", header=None, nrows=101)[0]
print("result", numbers[int(sys.argv[1])] * lab.FACTOR, sys.prefix)
END
    uv lock --system-certs --python /usr/bin/python3"#;
const SWEEP: [&str; 9] = [
    "--ship",
    ".",
    "--uv",
    "--sweep",
    "row=1..100",
    "--",
    "python",
    "fit.py",
    "{row}",
];
const TIMEOUT: Duration = Duration::from_secs(900);

#[test]
fn a_sweep_of_a_uv_project_uploads_once_and_builds_one_environment() {
    if !Need::PyPi.is_met() {
        return;
    }

    let Some(grid) = Grid::start_sandboxed(Options {
        workers: 1,
        cpus: 8,
        ..Options::default()
    }) else {
        return;
    };
    grid.shell(PROJECT).ok();
    assert_eq!(
        fs::metadata(grid.file("data/numbers.csv")).unwrap().len(),
        50_000_000
    );
    let submit = || grid.millgrid([&["submit"][..], &SWEEP].concat()).ok();
    let mut environments = BTreeSet::new();
    let mut check = |job: u64, factor: u64| {
        grid.succeeds(job, TIMEOUT);
        let logs = grid.logs(job);
        let results = logs
            .lines()
            .filter_map(|line| line.split_once("result ")?.1.split_once(' '));
        let (values, prefixes): (BTreeSet<_>, Vec<_>) = results
            .map(|(n, at)| (n.parse::<u64>().unwrap(), at.to_owned()))
            .unzip();
        assert_eq!(
            values,
            (1_000_001..=1_000_100)
                .map(|number| number * factor)
                .collect()
        );
        environments.extend(prefixes);
    };

    let first = submit().complains(&["is being uploaded"]).id();
    until("`explain` shows the build", TIMEOUT, || {
        text(&grid.json(&["explain", &first.to_string()]), "summary")
            .contains("its Python environment")
    });
    check(first, 2);
    let second = submit();
    assert!(!second.stderr.contains("uploaded"), "{}", second.stderr);
    check(second.id(), 2);
    fs::write(grid.file("src/lab/__init__.py"), "FACTOR = 3").unwrap();
    check(submit().id(), 3);

    assert_eq!(environments.len(), 1, "{environments:?}");
    let log = fs::read_to_string(grid.state().join("log/worker-1.log")).unwrap();
    assert_eq!(log.matches("built a Python environment").count(), 1);
}
