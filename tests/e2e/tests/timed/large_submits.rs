//! The largest submits are replicated within an election timeout.

use std::fs;

use e2e::{CommandLine, Options};

use crate::start_alone;

#[test]
fn a_flow_within_the_limit_passes_every_coordinator_and_a_larger_one_is_refused() {
    let (_turn, grid) = start_alone(Options::default());
    let flow = |bytes| {
        let shared = format!(
            "name = 'large'\nhold = true\nenv.A = '{}'\n",
            "x".repeat(bytes)
        );
        fs::write(
            grid.file("large.toml"),
            shared + &"[[job]]\ncommand = ['true']\n".repeat(1_000),
        )
        .unwrap();
        grid.file("large.toml").display().to_string()
    };
    // Two of the three relay the submit to the leader.
    for (endpoint, bytes) in grid
        .variable("MILLGRID_ENDPOINT")
        .split(',')
        .zip([6_000, 6_000, 9_000])
    {
        let submitted = grid
            .millgrid(["--endpoint", endpoint, "submit", "-f", &flow(bytes)])
            .ok()
            .stdout;
        assert_eq!(submitted.lines().count(), 1_000);
    }
    let refused = grid.millgrid(["submit", "-f", &flow(17_000)]);
    assert!(refused.code == 2, "{}", refused.stderr);
    assert!(refused.stderr.contains("16 MiB"), "{}", refused.stderr);
}
