//! Each crate that `ARCHITECTURE.md` calls pure turns on clippy's checks for it, whose lists are in `clippy.toml`.

use super::{Source, Violation};

const ARCHITECTURE: &str = "ARCHITECTURE.md";

/// The attribute with which a crate's `lib.rs` turns the checks on, without its white space.
const CHECKS: &str = "#![cfg_attr(not(test),warn(clippy::disallowed_macros,clippy::disallowed_methods,clippy::disallowed_types))]";

/// The pure crates that clippy doesn't check.
pub fn unchecked(sources: &[Source]) -> Vec<Violation> {
    let text_of = |path: &str| {
        let source = sources.iter().find(|source| source.path == path);
        source.map_or("", |source| source.text.as_str())
    };

    let directories = pure_directories(text_of(ARCHITECTURE));
    if directories.is_empty() {
        return vec![Violation {
            place: ARCHITECTURE.to_owned(),
            problem: "its table of crates calls none pure, so this rule checks nothing".to_owned(),
        }];
    }

    let mut broken = Vec::new();
    for directory in directories {
        let path = format!("{directory}src/lib.rs");
        let code: String = text_of(&path).split_whitespace().collect();
        if !code.contains(CHECKS) {
            broken.push(Violation {
                place: path,
                problem: format!("it lacks `{CHECKS}`"),
            });
        }
    }

    broken
}

/// The directories of the table's rows that have anything in the column "Pure".
fn pure_directories(architecture: &str) -> Vec<&str> {
    let rows = architecture
        .lines()
        .skip_while(|line| *line != "| Directory | Contents | Pure |")
        .take_while(|line| line.starts_with('|'))
        .skip(2);

    let mut directories = Vec::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        if let ["", directory, _, purity, ""] = cells[..]
            && !purity.is_empty()
        {
            directories.push(directory.trim_matches('`'));
        }
    }

    directories
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;
    use crate::workspace::{Profile, Workspace};

    #[test]
    fn a_pure_crate_without_the_checks_is_found() {
        let table = "| Directory | Contents | Pure |\n|---|---|---|\n\
                     | `a/` | A | yes |\n| `b/` | B | except its files |\n| `c/` | C | |\n";
        let sources =
            [(ARCHITECTURE, table), ("a/src/lib.rs", CHECKS)].map(|(path, text)| Source {
                path: path.to_owned(),
                text: text.to_owned(),
            });

        let places: Vec<String> = unchecked(&sources)
            .into_iter()
            .map(|broken| broken.place)
            .collect();

        assert_eq!(places, ["b/src/lib.rs"]);
        assert_eq!(unchecked(&[])[0].place, ARCHITECTURE);
    }

    #[test]
    fn clippy_finds_impure_code_under_any_name() -> anyhow::Result<()> {
        let workspace = Workspace::open(Profile::Ci)?;
        if !workspace.is_linted {
            test_needs::skip("clippy", "run `rustup component add clippy`");
            return Ok(());
        }

        let directory = tempfile::tempdir()?;
        let code = r#"
            use std::{collections::HashMap as Table, fs::read as load, time::UNIX_EPOCH};
            pub fn table() -> Table<u8, u8> { Table::new() }
            pub fn file() -> bool { load("a").is_ok() }
            pub fn clock() -> bool { UNIX_EPOCH.elapsed().is_ok() }
            pub fn print() { eprint!("a") }"#;
        fs::write(directory.path().join("lib.rs"), format!("{CHECKS}{code}"))?;

        let output = Command::new("clippy-driver")
            .args([
                "--edition=2024",
                "--crate-type=lib",
                "--emit=metadata",
                "lib.rs",
            ])
            .env("CLIPPY_CONF_DIR", &workspace.root)
            .current_dir(directory.path())
            .output()?;

        let warnings = String::from_utf8(output.stderr)?;
        for item in [
            "collections::HashMap",
            "fs::read",
            "time::SystemTime::elapsed",
            "eprint",
        ] {
            assert!(
                warnings.contains(&format!("`std::{item}`")),
                "{item}: {warnings}"
            );
        }
        Ok(())
    }
}
