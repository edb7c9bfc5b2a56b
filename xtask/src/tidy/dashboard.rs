//! The committed build of the dashboard's page is current. This check needs no Node.js.

use std::{fs, path::Path};

use super::Violation;
use crate::ui;

/// The build, if its sources have changed since it was made.
pub fn stale(root: &Path) -> anyhow::Result<Vec<Violation>> {
    let recorded = fs::read_to_string(root.join(ui::RECORD)).unwrap_or_default();
    if recorded.trim() == ui::sources_hash(root)? {
        return Ok(Vec::new());
    }
    let problem = "its sources, its lock file or a public proto changed; run `cargo xtask ui` and commit the result";
    Ok(vec![Violation {
        place: ui::DIST.to_owned(),
        problem: problem.to_owned(),
    }])
}
