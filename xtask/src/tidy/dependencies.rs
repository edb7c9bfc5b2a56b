//! Checks of third-party crates: their source, their licences, and that programs and tests share their builds.

use anyhow::Context;
use serde_json::Value;
use spdx::{Expression, ParseMode};

use super::Broken;
use crate::workspace::Workspace;

/// Licences under which others' code may be part of the programs.
const LICENCES: [&str; 11] = [
    "0BSD",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "CC0-1.0",
    "ISC",
    "MIT",
    "MIT-0",
    // Its copyleft applies to modified files, and none is modified here.
    "MPL-2.0",
    "Unicode-3.0",
    "Zlib",
];
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";
/// Where the programs run; others' code for other systems isn't built.
const PLATFORM: &str = "x86_64-unknown-linux-gnu";

/// Code from elsewhere than the registry, or under other licences.
pub fn foreign(workspace: &Workspace) -> anyhow::Result<Vec<Broken>> {
    let listed = workspace.output(&["metadata", "--locked", "--format-version", "1", "--filter-platform", PLATFORM])?;
    let metadata: Value = serde_json::from_str(&listed).context("`cargo metadata` is no JSON")?;
    let packages = metadata["packages"].as_array().context("`cargo metadata` names no packages")?;
    let problem = |package: &Value| {
        let source = package["source"].as_str()?;
        if source != REGISTRY {
            return Some(format!("it comes from {source}"));
        }
        let licence = package["license"].as_str().unwrap_or_default();
        (!is_allowed(licence)).then(|| format!("its licence is `{licence}`"))
    };
    let broken = packages.iter().filter_map(|package| {
        let place = format!("{} {}", package["name"].as_str()?, package["version"].as_str()?);
        Some(Broken { place, problem: problem(package)? })
    });
    Ok(broken.collect())
}

fn is_allowed(licence: &str) -> bool {
    let parsed = Expression::parse_mode(licence, ParseMode::LAX);
    parsed.is_ok_and(|terms| {
        terms.evaluate(|asked| {
            asked.license.id().is_some_and(|id| LICENCES.contains(&id.name)) && asked.addition.is_none()
        })
    })
}

/// Crates whose features are others for tests than for programs: they, and whatever builds on them, are compiled twice.
pub fn unshared(workspace: &Workspace) -> anyhow::Result<Vec<Broken>> {
    let of = |edges: &str| {
        let format = ["--prefix", "none", "--no-dedupe", "--format", "{p} {f}"];
        let tree = workspace.output(&[&["tree", "--locked", "--workspace", "--edges", edges][..], &format].concat())?;
        anyhow::Ok(tree.lines().map(str::to_owned).collect::<std::collections::BTreeSet<String>>())
    };
    let (programs, tests) = (of("normal,build")?, of("normal,build,dev")?);
    let name = |line: &str| line.split(" v").next().unwrap_or_default().to_owned();
    // What only tests need is compiled once.
    let gone = programs.difference(&tests);
    Ok(gone
        .map(|line| Broken {
            place: name(line),
            problem: "a dependency of tests gives it other features; ask for that one in `fuzz/Cargo.toml`, too"
                .to_owned(),
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_licence_is_read_as_crates_write_it() {
        for good in ["MIT", "MIT/Apache-2.0", "GPL-3.0 OR MIT", "(MIT OR Apache-2.0) AND Unicode-3.0", "MPL-2.0+"] {
            assert!(is_allowed(good), "{good}");
        }
        for bad in ["", "GPL-3.0", "MIT AND GPL-3.0", "MIT OR", "LicenseRef-own"] {
            assert!(!is_allowed(bad), "{bad}");
        }
    }
}
