//! The release profile optimises every crate alike.

use anyhow::Context;
use toml::{Table, Value};

use super::{Source, Violation};

/// The files that can configure a profile or the compiler's flags.
const FILES: [&str; 2] = ["Cargo.toml", ".cargo/config.toml"];

/// The settings through which `cargo xtask package` could ship an unoptimised crate.
pub fn unoptimised(sources: &[Source]) -> anyhow::Result<Vec<Violation>> {
    let mut broken = Vec::new();
    for source in sources
        .iter()
        .filter(|source| FILES.contains(&source.path.as_str()))
    {
        let table: Table = source
            .text
            .parse()
            .with_context(|| format!("can't parse {}", source.path))?;
        let release = |key: &str| table.get("profile")?.get("release")?.get(key);
        let problems = [
            (
                release("opt-level").and_then(Value::as_integer) == Some(0),
                "the release profile has `opt-level = 0`",
            ),
            (
                release("package").is_some(),
                "the release profile has per-package overrides",
            ),
            (
                has_rustflags(&table),
                "`rustflags` would override the release profile",
            ),
        ];
        for (_, problem) in problems.into_iter().filter(|(found, _)| *found) {
            broken.push(Violation {
                place: source.path.clone(),
                problem: problem.to_owned(),
            });
        }
    }
    Ok(broken)
}

fn has_rustflags(table: &Table) -> bool {
    table.contains_key("rustflags")
        || table
            .values()
            .filter_map(Value::as_table)
            .any(has_rustflags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_an_unoptimised_release_is_found() {
        for (path, text, expected) in [
            (
                "Cargo.toml",
                "[profile.release]\nlto = 'thin'\n[profile.dev.package]\nring.opt-level = 0",
                0,
            ),
            ("Cargo.toml", "[profile.release]\nopt-level = 0", 1),
            (
                "Cargo.toml",
                "[profile.release.package.cli]\nopt-level = 1",
                1,
            ),
            (".cargo/config.toml", "profile.release.opt-level = 0", 1),
            (
                ".cargo/config.toml",
                "[target.'cfg(unix)']\nrustflags = ['-Copt-level=0']",
                1,
            ),
        ] {
            let found = unoptimised(&[Source {
                path: path.to_owned(),
                text: text.to_owned(),
            }]);
            assert_eq!(found.expect("the text is TOML").len(), expected, "{text}");
        }
    }
}
