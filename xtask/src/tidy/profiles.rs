//! The profiles that ship optimise every crate alike, and have no debug assertions.

use anyhow::Context;
use toml::{Table, Value};

use super::{Source, Violation};

/// The files that can configure a profile or the compiler's flags.
const FILES: [&str; 2] = ["Cargo.toml", ".cargo/config.toml"];

/// The profiles whose programs users get.
const SHIPPED: [&str; 2] = ["release", "dist"];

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
        broken.extend(problems(&table).into_iter().map(|problem| Violation {
            place: source.path.clone(),
            problem,
        }));
    }
    Ok(broken)
}

fn problems(file: &Table) -> Vec<String> {
    let mut problems = Vec::new();
    if has_rustflags(file) {
        problems.push("`rustflags` would override the profiles".to_owned());
    }

    for name in SHIPPED {
        let setting = |key: &str| file.get("profile")?.get(name)?.get(key);
        if setting("opt-level").is_some_and(|level| level.as_integer() != Some(3)) {
            problems.push(format!(
                "the profile `{name}` has another `opt-level` than 3"
            ));
        }
        if setting("debug-assertions").is_some_and(|on| on.as_bool() != Some(false)) {
            problems.push(format!(
                "the profile `{name}` has debug assertions, which enable the tests' planted panics"
            ));
        }
        if setting("package").is_some() {
            problems.push(format!("the profile `{name}` has per-package overrides"));
        }
        if setting("inherits").is_some_and(|parent| parent.as_str() != Some("release")) {
            problems.push(format!(
                "the profile `{name}` doesn't inherit from `release`"
            ));
        }
    }

    problems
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
            ("Cargo.toml", "[profile.dist]\ndebug-assertions = true", 1),
            (
                "Cargo.toml",
                "[profile.dist]\ninherits = 'release'\nopt-level = 3",
                0,
            ),
            (
                "Cargo.toml",
                "[profile.dist]\ninherits = 'release'\nopt-level = 's'",
                1,
            ),
            ("Cargo.toml", "[profile.dist]\ninherits = 'dev'", 1),
            ("Cargo.toml", "[profile.dist.package.cli]\nopt-level = 1", 1),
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
