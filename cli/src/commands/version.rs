//! `millgrid version`

use cli_base::{failure::Failure, view::output::Formatter};
use millgrid_config::release;
use serde::Serialize;

#[derive(Serialize)]
struct Version {
    name: &'static str,
    version: &'static str,
    commit: &'static str,
}

/// Says which release this is.
pub fn run(output: Formatter) -> Result<(), Failure> {
    let version = Version {
        name: "millgrid",
        version: env!("CARGO_PKG_VERSION"),
        commit: release::commit(),
    };
    output.one(&version, version.version, || {
        format!("millgrid {}", release::name())
    })
}
