//! Packages optimise every crate, and an installation from source every crate that is hot. Neither has debug assertions.

use anyhow::Context;
use toml::{Table, Value};

use super::{Source, Violation};

/// The files that can configure a profile or the compiler's flags.
const FILES: [&str; 2] = ["Cargo.toml", ".cargo/config.toml"];

/// The profiles whose programs users get.
const SHIPPED: [&str; 2] = ["release", "dist"];

/// The crates beside the AWS SDKs that `release` may leave unoptimised. No task, request or transfer waits for their code.
const COLD: [&str; 6] = [
    "aws-config",
    "installer",
    "k8s-openapi",
    "kube-client",
    "kube-core",
    "millgrid-machine",
];

/// The settings through which users could get a crate unoptimised although they shouldn't.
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
        if setting("inherits").is_some_and(|parent| parent.as_str() != Some("release")) {
            problems.push(format!(
                "the profile `{name}` doesn't inherit from `release`"
            ));
        }
    }

    problems.extend(override_problems(file));
    problems
}

/// `release` may lower the level of cold crates, and `dist`, which inherits that, must raise each again.
fn override_problems(file: &Table) -> Vec<String> {
    let release = overrides(file, "release");
    let dist = overrides(file, "dist");
    let mut problems = Vec::new();

    for (package, settings) in &release {
        if !is_cold(package) || sole_level(settings).is_none() {
            problems.push(format!(
                "the profile `release` overrides `{package}`; it may only set the `opt-level` of cold crates"
            ));
        } else if !dist.contains_key(package) {
            problems.push(format!(
                "the profile `dist` inherits the `opt-level` of `{package}`; set it to 3 there"
            ));
        }
    }

    for (package, settings) in &dist {
        if sole_level(settings) != Some(&Value::Integer(3)) {
            problems.push(format!(
                "the profile `dist` overrides `{package}` with more than `opt-level = 3`"
            ));
        }
    }
    problems
}

/// A profile's settings for single packages.
fn overrides(file: &Table, profile: &str) -> Table {
    let packages = || {
        file.get("profile")?
            .get(profile)?
            .get("package")?
            .as_table()
    };
    packages().cloned().unwrap_or_default()
}

fn is_cold(package: &str) -> bool {
    let is_sdk = package.starts_with("aws-sdk-");
    COLD.contains(&package) || (is_sdk && package != "aws-sdk-s3")
}

/// The `opt-level` of an override that sets nothing else.
fn sole_level(settings: &Value) -> Option<&Value> {
    let settings = settings.as_table()?;
    settings.get("opt-level").filter(|_| settings.len() == 1)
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
            (
                "Cargo.toml",
                "profile.release.package.aws-sdk-ec2.opt-level = 0",
                1,
            ),
            (
                "Cargo.toml",
                "[profile]\nrelease.package.aws-sdk-ec2.opt-level = 0\ndist.package.aws-sdk-ec2.opt-level = 3",
                0,
            ),
            (
                "Cargo.toml",
                "[profile]\nrelease.package.aws-sdk-s3.opt-level = 0\ndist.package.aws-sdk-s3.opt-level = 3",
                1,
            ),
            (
                "Cargo.toml",
                "[profile]\nrelease.package.installer.debug-assertions = true\ndist.package.installer.opt-level = 3",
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
