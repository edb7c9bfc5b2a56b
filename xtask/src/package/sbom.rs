//! The software bill of materials of a release, written by `cargo-cyclonedx`.

use std::{collections::BTreeSet, fs, process::Command};

use anyhow::Context;
use serde_json::Value;

use super::place;
use crate::{
    process::{self, Interrupt},
    tools, ui,
    workspace::Workspace,
};

const CYCLONEDX_VERSION: &str = "0.5.10";

/// The crates that hold the programs of a release, with their directories.
const PACKAGES: [(&str, &str); 4] = [
    ("millgrid", "cli/program"),
    ("millgrid-coordinator", "coordinator/program"),
    ("millgrid-worker", "worker/program"),
    ("millgrid-machine", "machine"),
];

/// The lock file, and the directories that hold the workspace's crates.
const COPIED: [&str; 9] = [
    "Cargo.lock",
    "cli",
    "coordinator",
    "lib",
    "machine",
    "proto",
    "tests",
    "worker",
    "xtask",
];

/// Returns a CycloneDX 1.5 document, in JSON, of the crates and npm packages that the programs are built from.
pub fn of_materials(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<String> {
    let program = tools::cargo(workspace, "cargo-cyclonedx", CYCLONEDX_VERSION, interrupt)?;
    // The tool writes one document per crate, beside its manifest. In a copy of the workspace, a crate that depends on all
    // programs gives one document for the release, and the sources stay untouched.
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("sources.tar");
    let mut pack = Command::new("tar");
    pack.arg("--exclude=node_modules")
        .arg("-cf")
        .arg(&archive)
        .args(COPIED)
        .current_dir(&workspace.root);
    process::output(&mut pack, interrupt)?;
    process::output(
        Command::new("tar")
            .arg("-xf")
            .arg(&archive)
            .current_dir(&folder),
        interrupt,
    )?;
    let mut manifest = fs::read_to_string(workspace.root.join("Cargo.toml"))?;
    manifest += "[package]\nname = 'millgrid-release'\nversion.workspace = true\nlicense.workspace = true\n[dependencies]\n";
    for (name, directory) in PACKAGES {
        manifest += &format!("{name}.path = '{directory}'\n");
        // Cargo ignores a dependency that has no library.
        fs::write(folder.path().join(directory).join("src/lib.rs"), "")?;
    }
    fs::write(folder.path().join("Cargo.toml"), manifest)?;
    fs::write(place(folder.path(), "src/main.rs")?, "")?;

    let mut cyclonedx = Command::new(program);
    cyclonedx.args([
        "cyclonedx",
        "--format",
        "json",
        "--spec-version",
        "1.5",
        "--no-build-deps",
    ]);
    cyclonedx.args(["--target", &workspace.architecture().triple()]);
    process::output(cyclonedx.current_dir(&folder), interrupt)?;
    let bill = fs::read_to_string(folder.path().join("millgrid-release.cdx.json"))
        .context("cargo-cyclonedx wrote no file")?;
    // References to this repository's crates would name directories of the build machine.
    let bill = bill.replace(&format!("file://{}", folder.path().display()), "file://.");
    let mut bill: Value = serde_json::from_str(&bill)?;
    bill["metadata"]["component"]["name"] = "millgrid".into();
    let components = bill["components"]
        .as_array_mut()
        .context("cargo-cyclonedx listed no components")?;
    // The tool reads `cargo metadata`, which also lists an optional dependency that a feature names as in `proptest?/std`.
    let compiled = compiled_crates(workspace)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let is_unused = |one: &mut Value| {
        !compiled.contains(&format!(
            "{} v{}",
            text(&one["name"]),
            text(&one["version"])
        ))
    };
    let unused: Vec<Value> = components
        .extract_if(.., is_unused)
        .map(|one| one["bom-ref"].clone())
        .collect();
    components.extend(ui::components(&workspace.root)?);
    let graph = bill["dependencies"]
        .as_array_mut()
        .context("cargo-cyclonedx listed no dependencies")?;
    graph.retain(|node| !unused.contains(&node["ref"]));
    for edges in graph
        .iter_mut()
        .filter_map(|node| node.get_mut("dependsOn")?.as_array_mut())
    {
        edges.retain(|edge| !unused.contains(edge));
    }
    Ok(format!("{bill:#}\n"))
}

/// The crates that the programs are compiled from, each as `NAME vVERSION`. A release has the whole workspace's features.
fn compiled_crates(workspace: &Workspace) -> anyhow::Result<BTreeSet<String>> {
    let target = format!("--target={}", workspace.architecture().triple());
    let trees = workspace.output(&[
        "tree",
        "--locked",
        "--workspace",
        "--edges=normal",
        "--prefix=none",
        "--no-dedupe",
        &target,
    ])?;
    let is_program = |tree: &&str| {
        PACKAGES
            .iter()
            .any(|(name, _)| tree.starts_with(&format!("{name} v")))
    };
    let lines = trees.split("\n\n").filter(is_program).flat_map(str::lines);
    Ok(lines
        .filter_map(|line| line.split(" (").next())
        .map(str::to_owned)
        .collect())
}
