//! The software bill of materials of a release, in CycloneDX 1.5 (cyclonedx.org/docs/1.5/json).

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::workspace::Workspace;

/// The crates that have the programs of a release.
const PACKAGES: [&str; 4] = ["cli", "coordinator-program", "worker-program", "machine"];

/// Lists the crates of others that are linked into the programs.
pub fn of_materials(workspace: &Workspace) -> anyhow::Result<Value> {
    let mut tree =
        vec!["tree", "--locked", "--edges", "normal,no-proc-macro", "--prefix", "none", "--format", "{p}|{l}"];
    tree.extend(PACKAGES.iter().flat_map(|package| ["--package", package]));
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": { "type": "application", "name": "millgrid", "version": super::VERSION } },
        "components": components(&workspace.output(&tree)?),
    }))
}

fn components(tree: &str) -> Vec<Value> {
    let lines: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let component = |line: &str| {
        // Crates of this repository have their path in brackets.
        let (package, licence) = line.split_once('|').filter(|(package, _)| !package.contains('('))?;
        let (name, version) = package.split_once(" v")?;
        Some(json!({
            "type": "library",
            "name": name,
            "version": version,
            "purl": format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
            "licenses": [{ "expression": licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ") }],
        }))
    };
    lines.into_iter().filter_map(component).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_crate_of_others_is_listed_once() {
        let found = components(
            "cli v0.1.0 (/a/cli)|Apache-2.0\nfnv v1.0.7|Apache-2.0 / MIT\n\nfnv v1.0.7|Apache-2.0 / MIT (*)\n",
        );
        assert_eq!(found.len(), 1);
        assert_eq!(found[0]["purl"], "pkg:cargo/fnv@1.0.7");
        assert_eq!(found[0]["licenses"][0]["expression"], "Apache-2.0 OR MIT");
    }
}
