//! `cargo xtask ui`: builds the dashboard's page into `cli/ui/dist`, which is committed, so that building `millgrid` needs
//! no Node.js.

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use walkdir::WalkDir;

use crate::{
    process::{self, Interrupt},
    workspace::Workspace,
};

/// The npm package, from the repository's root.
pub const PACKAGE: &str = "cli/ui";
/// The built page.
pub const DIST: &str = "cli/ui/dist";
/// The TypeScript that each build generates from the protos.
pub const GENERATED: &str = "cli/ui/src/gen";
/// The hash of the files that [`DIST`] was built from.
pub const RECORD: &str = "cli/ui/dist.hash";
/// The licenses of the libraries in the page.
pub const LICENSES: &str = "cli/ui/dist/licenses.txt";

const LOCK: &str = "cli/ui/package-lock.json";

/// The files and directories that determine the built page.
const INPUTS: [&str; 9] = [
    "cli/ui/buf.gen.yaml",
    "cli/ui/index.html",
    LOCK,
    "cli/ui/public",
    "cli/ui/scripts/licenses.ts",
    "cli/ui/src",
    "cli/ui/tsconfig.json",
    "cli/ui/vite.config.ts",
    "proto/proto/millgrid/v1",
];

/// The oldest Node.js that Vite runs on, as major and minor version.
const OLDEST_NODE: [u32; 2] = [20, 19];

/// Builds the page, and records the hash of its sources.
pub fn run(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<ExitCode> {
    check_node(interrupt)?;
    install(workspace, interrupt)?;
    ensure!(
        process::run(
            &mut npm(workspace, &["run", "--silent", "build"]),
            interrupt
        )?,
        "the page can't be built"
    );
    let record = workspace.root.join(RECORD);
    fs::write(&record, sources_hash(&workspace.root)? + "\n")
        .with_context(|| format!("can't write {RECORD}"))?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if Node.js is missing or too old.
pub fn check_node(interrupt: &Interrupt) -> anyhow::Result<()> {
    let needed = format!(
        "the dashboard's page needs Node.js {}.{} or newer, with npm",
        OLDEST_NODE[0], OLDEST_NODE[1]
    );
    let found = process::output(Command::new("node").arg("--version"), interrupt)
        .context(needed.clone())?;
    let version: Vec<u32> = found
        .trim_start_matches('v')
        .split('.')
        .map_while(|part| part.parse().ok())
        .collect();
    ensure!(
        version.as_slice() >= OLDEST_NODE.as_slice(),
        "{needed}; this is {}",
        found.trim()
    );
    Ok(())
}

/// Installs the packages of the lock file, unless they are installed.
pub fn install(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<()> {
    let lock = fs::read(workspace.root.join(LOCK)).with_context(|| format!("can't read {LOCK}"))?;
    let installed = workspace
        .root
        .join(PACKAGE)
        .join("node_modules/.installed-lock.json");
    if fs::read(&installed).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }
    process::output(
        &mut npm(workspace, &["ci", "--no-audit", "--no-fund"]),
        interrupt,
    )?;
    fs::write(&installed, lock).with_context(|| format!("can't write {}", installed.display()))
}

/// npm in the package's directory.
pub fn npm(workspace: &Workspace, arguments: &[&str]) -> Command {
    let mut npm = Command::new("npm");
    npm.args(arguments)
        .current_dir(workspace.root.join(PACKAGE))
        .env("npm_config_update_notifier", "false");
    npm
}

/// A hash of the page's sources, its lock file and the public protos.
pub fn sources_hash(root: &Path) -> anyhow::Result<String> {
    let generated = root.join(GENERATED);
    let is_source = |entry: &walkdir::DirEntry| {
        // Editors and file managers leave hidden files behind.
        entry.path() != generated && !entry.file_name().as_encoded_bytes().starts_with(b".")
    };
    let mut hasher = blake3::Hasher::new();
    for input in INPUTS {
        for entry in WalkDir::new(root.join(input))
            .sort_by_file_name()
            .into_iter()
            .filter_entry(is_source)
        {
            let entry = entry.with_context(|| format!("can't read {input}"))?;
            if !entry.file_type().is_file() {
                continue;
            }
            let name = entry.path().strip_prefix(root)?.display().to_string();
            let mut content =
                fs::read(entry.path()).with_context(|| format!("can't read {name}"))?;
            if name.ends_with(".proto") {
                content = without_comments(&String::from_utf8_lossy(&content)).into_bytes();
            }
            hasher
                .update(format!("{name} {}\n", content.len()).as_bytes())
                .update(&content);
        }
    }
    Ok(hasher.finalize().to_hex().to_string())
}

/// Comments don't reach the page, so editing one needs no new build.
fn without_comments(proto: &str) -> String {
    let code = proto
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default());
    code.flat_map(str::split_whitespace)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The libraries in the page, as CycloneDX components.
pub fn components(root: &Path) -> anyhow::Result<Vec<Value>> {
    let lock: Value = serde_json::from_slice(
        &fs::read(root.join(LOCK)).with_context(|| format!("can't read {LOCK}"))?,
    )?;
    let packages = lock["packages"]
        .as_object()
        .with_context(|| format!("{LOCK} lists no packages"))?;
    let shipped = packages
        .iter()
        .filter(|(_, package)| package["dev"].is_null());
    let components = shipped.filter_map(|(path, package)| {
        let name = path.rsplit_once("node_modules/")?.1;
        let version = package["version"].as_str()?;
        let purl = format!("pkg:npm/{}@{version}", name.replace('@', "%40"));
        Some(json!({
            "type": "library",
            "bom-ref": purl,
            "name": name,
            "version": version,
            "purl": purl,
            "licenses": [{ "expression": package["license"] }],
        }))
    });
    Ok(components.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::place;

    #[test]
    fn the_hash_changes_with_sources_and_protos_but_not_with_comments_or_generated_files()
    -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let write =
            |file: &str, text: &str| anyhow::Ok(fs::write(place(root.path(), file)?, text)?);
        for input in INPUTS {
            write(
                &if input.contains('.') {
                    input.to_owned()
                } else {
                    format!("{input}/first")
                },
                "",
            )?;
        }
        let mut last = sources_hash(root.path())?;
        for (file, text, changes) in [
            ("cli/ui/src/pages/a.tsx", "1", true),
            ("cli/ui/src/pages/a.tsx", "2", true),
            (LOCK, "{}", true),
            ("proto/proto/millgrid/v1/a.proto", "message A {}\n", true),
            (
                "proto/proto/millgrid/v1/a.proto",
                "// An A.\nmessage A {} // Since rules 8.\n",
                false,
            ),
            ("cli/ui/src/gen/a_pb.ts", "1", false),
            ("cli/ui/src/.DS_Store", "1", false),
            ("cli/ui/tests/a.spec.ts", "1", false),
        ] {
            write(file, text)?;
            let before = std::mem::replace(&mut last, sources_hash(root.path())?);
            assert_eq!(before != last, changes, "{file}: {text}");
        }
        Ok(())
    }

    #[test]
    fn the_components_are_the_bundled_libraries_and_not_the_tools() -> anyhow::Result<()> {
        let components = components(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/..")))?;
        let has = |name: &str| components.iter().any(|component| component["name"] == name);
        assert!(has("preact"));
        assert!(has("@dagrejs/graphlib"));
        assert!(!has("vite"));
        Ok(())
    }
}
