//! `xtask measure`, below which the steps' commands run.

use std::{fs, process::Command};

use test_needs::Need;

/// Leaves an orphan that computes for 300 ms, and exits with 3 once that is gone.
const WITH_ORPHAN: &str = r#"
orphan=$(python3 -c 'import time
while time.process_time() < 0.3: pass' > /dev/null & echo $!)
while [ -e "/proc/$orphan" ]; do sleep 0.05; done
exit 3"#;

/// The exit code of a script, and its CPU time in milliseconds.
fn measure(script: &str) -> (Option<i32>, u64) {
    let report = tempfile::NamedTempFile::new().unwrap();
    let status = Command::new(env!("CARGO_BIN_EXE_xtask"))
        .arg("measure")
        .arg(report.path())
        .args(["--", "sh", "-c", script])
        .status()
        .unwrap();

    let milliseconds = fs::read_to_string(report).unwrap().parse().unwrap();
    (status.code(), milliseconds)
}

#[test]
fn the_time_of_a_command_includes_that_of_its_orphans() {
    if !Need::Program("python3").is_met() {
        return;
    }
    let (code, milliseconds) = measure(WITH_ORPHAN);

    assert_eq!(code, Some(3));
    // User and system time are each rounded down to a tick.
    assert!(milliseconds >= 280, "{milliseconds}");
}

#[test]
fn a_command_that_a_signal_ends_has_failed() {
    assert_eq!(measure("kill -KILL $$").0, Some(137));
}
