//! The parts of the coordinator's core import one another in no circle, so that each can be read and changed alone.

use std::collections::BTreeSet;

use super::{Broken, Source};

const FOLDER: &str = "coordinator/core/src/";

/// The files in an import cycle. Imports by `super`, within a file's own folder, don't count.
pub fn check(sources: &[Source]) -> Vec<Broken> {
    let name = |source: &Source| Some(source.path.strip_prefix(FOLDER)?.strip_suffix(".rs")?.replace('/', "::"));
    let files: Vec<(String, &str)> =
        sources.iter().filter_map(|source| Some((name(source)?, source.text.as_str()))).collect();
    let names: BTreeSet<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let mut left: Vec<(&str, BTreeSet<&str>)> =
        files.iter().map(|(name, text)| (name.as_str(), imports(text, &names))).collect();
    // A module that imports none of the remaining ones, or is imported by none of them, is in no cycle.
    loop {
        let importing: BTreeSet<&str> = left.iter().map(|(name, _)| *name).collect();
        let imported: BTreeSet<&str> = left.iter().flat_map(|(_, imports)| imports.iter().copied()).collect();
        left.retain(|(name, imports)| imported.contains(name) && !imports.is_disjoint(&importing));
        if left.len() == importing.len() {
            break;
        }
    }
    let problem = "it imports others in a circle: pass in what it needs, or return what is to be done".to_owned();
    let place = |name: &str| format!("{FOLDER}{}.rs", name.replace("::", "/"));
    left.into_iter().map(|(name, _)| Broken { place: place(name), problem: problem.clone() }).collect()
}

/// Those of these modules that a file names from the root of the crate, each alone or in a list.
fn imports<'a>(text: &str, modules: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    for (at, root) in text.match_indices("crate::") {
        let (mut depth, mut path) = (0, String::new());
        for letter in text[at + root.len()..].chars().filter(|letter| !letter.is_whitespace()) {
            let inside = letter.is_alphanumeric() || letter == '_' || letter == ':';
            if inside && depth < 2 {
                path.push(letter);
                continue;
            }
            // The longest name is meant: `core::desk::Desk` is in `core::desk`.
            let named = modules.iter().filter(|module| path == **module || path.starts_with(&format!("{module}::")));
            found.extend(named.max_by_key(|module| module.len()));
            path.clear();
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            if depth == 0 {
                break;
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_circle_is_found_and_what_hangs_on_it_is_not_blamed() {
        let source = |path: &str, text: &str| Source { path: format!("{FOLDER}{path}.rs"), text: text.to_owned() };
        let found = check(&[
            source("core", "use crate::{\n    CallId,\n    logs::{self, Logs},\n    watches::Watches,\n};"),
            source("core/desk", "use crate::limits;"),
            source("logs", "use crate::{core::desk::Desk, limits, watches::{Watches, sent}};"),
            source("watches", "use crate::CallId;\nfn wake(logs: &mut crate::logs::Logs) {}"),
            source("limits", "use super::nothing;"),
        ]);
        let places: Vec<String> = found.into_iter().map(|broken| broken.place).collect();
        assert_eq!(places, ["logs", "watches"].map(|name| format!("{FOLDER}{name}.rs")));
    }
}
