//! The software bill of materials of a release, written by `cargo-cyclonedx`.

use std::{fs, process::Command};

use anyhow::Context;

use super::place;
use crate::{
    process::{self, Interrupt},
    tools, ui,
    workspace::Workspace,
};

const CYCLONEDX_VERSION: &str = "0.5.10";

/// The crates that hold the programs of a release, with their directories.
const PACKAGES: [(&str, &str); 4] =
    [("cli", "cli"), ("coordinator", "coordinator/server"), ("worker-agent", "worker/agent"), ("machine", "machine")];

/// The lock file, and the directories that hold the workspace's crates.
const COPIED: [&str; 9] = ["Cargo.lock", "cli", "coordinator", "lib", "machine", "proto", "tests", "worker", "xtask"];

/// Returns a CycloneDX 1.5 document, in JSON, of the crates and npm packages that the programs are built from.
pub fn of_materials(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<String> {
    let program = tools::cargo(workspace, "cargo-cyclonedx", CYCLONEDX_VERSION, interrupt)?;
    // The tool writes one document per crate, beside its manifest. In a copy of the workspace, a crate that depends on all
    // programs gives one document for the release, and the sources stay untouched.
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("sources.tar");
    let mut pack = Command::new("tar");
    pack.arg("--exclude=node_modules").arg("-cf").arg(&archive).args(COPIED).current_dir(&workspace.root);
    process::output(&mut pack, interrupt)?;
    process::output(Command::new("tar").arg("-xf").arg(&archive).current_dir(&folder), interrupt)?;
    let mut manifest = fs::read_to_string(workspace.root.join("Cargo.toml"))?;
    manifest += "[package]\nname = 'millgrid'\nversion.workspace = true\nlicense.workspace = true\n[dependencies]\n";
    for (name, directory) in PACKAGES {
        manifest += &format!("{name}.path = '{directory}'\n");
        // Cargo ignores a dependency that has no library.
        fs::write(folder.path().join(directory).join("src/lib.rs"), "")?;
    }
    fs::write(folder.path().join("Cargo.toml"), manifest)?;
    fs::write(place(folder.path(), "src/main.rs")?, "")?;

    let mut cyclonedx = Command::new(program);
    cyclonedx.args(["cyclonedx", "--format", "json", "--spec-version", "1.5", "--no-build-deps"]);
    process::output(cyclonedx.current_dir(&folder), interrupt)?;
    let bill = fs::read_to_string(folder.path().join("millgrid.cdx.json")).context("cargo-cyclonedx wrote no file")?;
    // References to this repository's crates would name directories of the build machine.
    let bill = bill.replace(&format!("file://{}", folder.path().display()), "file://.");
    let mut bill: serde_json::Value = serde_json::from_str(&bill)?;
    let components = bill["components"].as_array_mut().context("cargo-cyclonedx listed no components")?;
    components.extend(ui::components(&workspace.root)?);
    Ok(format!("{bill:#}\n"))
}
