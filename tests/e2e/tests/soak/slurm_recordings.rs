//! The recordings that CI compares Millgrid with, against a real Slurm.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use e2e::slurm::{self, Answers};
use test_needs::Need;

#[test]
fn the_real_slurm_gives_the_recorded_answers() {
    let needs = [Need::Downloads, Need::Mounts, Need::NetworkNamespaces];
    if !test_needs::are_met(&needs) {
        return;
    }
    let debian_version = fs::read_to_string("/etc/debian_version").unwrap_or_default();
    if !debian_version.starts_with("12.") {
        return test_needs::skip("Debian 12", "the recordings are of its Slurm 22.05");
    }

    let problems: Vec<String> = slurm::recordings()
        .iter()
        .flat_map(|path| compare_with_slurm(path))
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Records a copy again, and describes what has changed.
fn compare_with_slurm(recording: &Path) -> Vec<String> {
    let recorded = fs::read_to_string(recording).unwrap();
    let copy = tempfile::NamedTempFile::new().unwrap();
    fs::write(&copy, &recorded).unwrap();

    let packages = Path::new(env!("CARGO_TARGET_TMPDIR")).join("slurm");
    let mut command = Command::new(slurm::folder().join("record.sh"));
    let status = command.arg(packages).arg(copy.path()).status().unwrap();
    assert!(status.success(), "{}: {status}", recording.display());

    let answered = fs::read_to_string(&copy).unwrap();
    let answers = Answers::parse(&answered).without_errors();
    Answers::parse(&recorded).compare(&answers, &BTreeSet::new())
}
