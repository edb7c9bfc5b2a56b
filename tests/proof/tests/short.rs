//! A short run, which keeps `cargo xtask prove` working.

use std::process::Command;

use test_needs::Need;

#[test]
fn a_few_faults_lose_and_double_nothing() {
    if !Need::NetworkNamespaces.is_met() {
        return;
    }
    let evidence = concat!(env!("CARGO_TARGET_TMPDIR"), "/proof");
    let mut proof = Command::new(env!("CARGO_BIN_EXE_proof"));
    let output = proof
        .args(["--seconds", "10", "--seed", "1", "--evidence", evidence])
        .output()
        .expect("it is built");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{stdout}{stderr}");
    let faults = stdout.lines().find_map(|line| {
        line.strip_prefix("faults: ")?
            .split(' ')
            .next()?
            .parse::<u64>()
            .ok()
    });
    assert!(
        stdout.ends_with("\n0 lost, 0 doubled, 0 failed\n"),
        "{stdout}"
    );
    assert!(faults > Some(0), "{stdout}");
}
