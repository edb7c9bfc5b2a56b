//! Programs and tests share the crates that they build on.

use super::Violation;
use crate::workspace::Workspace;

/// Crates whose features are others for tests than for programs: they, and whatever builds on them, are compiled twice.
pub fn unshared(workspace: &Workspace) -> anyhow::Result<Vec<Violation>> {
    let of = |edges: &str| {
        let format = ["--prefix", "none", "--format", "{p} {f}"];
        let tree = workspace.output(
            &[
                &["tree", "--locked", "--workspace", "--edges", edges][..],
                &format,
            ]
            .concat(),
        )?;
        // Cargo marks a crate that it has listed before.
        anyhow::Ok(
            tree.lines()
                .map(|line| line.trim_end_matches(" (*)").to_owned())
                .collect::<std::collections::BTreeSet<String>>(),
        )
    };
    let programs = of("normal,build")?;
    let tests = of("normal,build,dev")?;
    let name = |line: &str| line.split(" v").next().unwrap_or_default().to_owned();
    // A crate that only tests need is compiled once.
    let gone = programs.difference(&tests);
    Ok(gone
        .map(|line| Violation {
            place: name(line),
            problem: "a dependency of tests gives it other features; ask for that one in `tests/fuzz/Cargo.toml`, too"
                .to_owned(),
        })
        .collect())
}
