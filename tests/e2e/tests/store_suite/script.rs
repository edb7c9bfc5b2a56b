//! The shell in which a case runs its commands.

use std::time::Duration;

use e2e::{Finished, Grid};

/// The timeout for a job or a condition, with room for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a script in a directory of this name. It must succeed, and stops at the first command that doesn't.
#[track_caller]
pub fn run_script(grid: &Grid, directory: &str, script: &str) -> Finished {
    let seconds = TIMEOUT.as_secs();
    grid.shell(&format!(
        "set -eE; trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR
        export MILLGRID_TIMEOUT={seconds}s AWS_EC2_METADATA_DISABLED=true
        mkdir -p {directory}; cd {directory}
        {script}"
    ))
    .ok()
}
