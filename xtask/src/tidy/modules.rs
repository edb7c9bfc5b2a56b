//! The files of the coordinator's core import one another in no circle and keep their state to themselves, so that each
//! can be read and changed alone. The CLI has two layers, and no import cycle between its top-level modules.

use std::collections::{BTreeMap, BTreeSet};

use super::{Broken, Source};

const CORE: &str = "coordinator/core/src/";
const CLI: &str = "cli/src/";
/// The directories that this module checks.
pub const DIRECTORIES: [&str; 2] = [CORE, CLI];

/// The top layer of the CLI, with `lib.rs`.
const CLI_TOP: [&str; 3] = ["commands", "slurm", "dev"];

/// The structs that may have public fields: arguments and answers, not state.
const RECORDS: [&str; 16] = [
    "Asker",
    "Audited",
    "Build",
    "CallId",
    "Expression",
    "FleetDone",
    "FleetOrder",
    "Look",
    "Metrics",
    "Parts",
    "Patterns",
    "PendingWrite",
    "PoolDeclarations",
    "PoolMetrics",
    "ScheduleMetrics",
    "Settings",
];

/// A path from the root of the crate; empty for `lib.rs`.
type Name<'a> = Vec<&'a str>;

/// One file.
struct Module<'a> {
    path: &'a str,
    /// The file's words and punctuation, without comments and without its own tests.
    tokens: Vec<&'a str>,
    imports: BTreeSet<Name<'a>>,
}

/// The files in an import cycle. Only a file and one of its own submodules may import each other.
pub fn circles(sources: &[Source]) -> Vec<Broken> {
    let modules = modules(sources, CORE);
    let reached: BTreeMap<&Name, BTreeSet<Name>> = modules.keys().map(|name| (name, reach(&modules, name))).collect();
    let mut broken = Vec::new();
    for (name, module) in &modules {
        let circle: Vec<&Name> = reached[&name].iter().filter(|other| reached[other].contains(name)).collect();
        if circle.len() > 2 || (circle.len() == 2 && !circle[1].starts_with(circle[0])) {
            let problem = "it imports others in a circle: pass in what it needs, or return what is to be done";
            broken.push(Broken { place: module.path.to_owned(), problem: problem.to_owned() });
        }
    }
    broken
}

/// The files of the CLI's lower layer that import from its top layer. Tests may.
pub fn cli_layers(sources: &[Source]) -> Vec<Broken> {
    let modules = modules(sources, CLI);
    let is_top = |name: &Name| name.first().is_none_or(|first| CLI_TOP.contains(first));
    let mut broken = Vec::new();
    for (_, module) in modules.iter().filter(|(name, _)| !is_top(name) && !name.contains(&"tests")) {
        for import in module.imports.iter().filter(|import| is_top(import)) {
            let problem = format!("it imports {}: move the shared code to a lower module", modules[import].path);
            broken.push(Broken { place: module.path.to_owned(), problem });
        }
    }
    broken
}

/// The imports that close a cycle between two top-level modules of the CLI.
pub fn cli_cycles(sources: &[Source]) -> Vec<Broken> {
    let mut modules = modules(sources, CLI);
    // `lib.rs` is the parent of all modules, and completion needs its parser. `cli_layers` limits who may import it.
    modules.values_mut().for_each(|module| module.imports.retain(|import| !import.is_empty()));
    let mut broken = Vec::new();
    for (name, module) in &modules {
        for import in module.imports.iter().filter(|import| import.first() != name.first()) {
            if reach(&modules, import).contains(name) {
                let problem = format!("it imports {}, which leads back to it", modules[import].path);
                broken.push(Broken { place: module.path.to_owned(), problem });
            }
        }
    }
    broken
}

/// The two ways to a field of another file: a public field, and a submodule, from which Rust hides nothing.
pub fn fields(sources: &[Source]) -> Vec<Broken> {
    let modules = modules(sources, CORE);
    let mut broken = Vec::new();
    for (name, module) in &modules {
        let mut report = |problem: String| broken.push(Broken { place: module.path.to_owned(), problem });
        for item in module.tokens.split(|token| *token == "struct").skip(1) {
            if has_public_field(item) && !RECORDS.contains(&item[0]) {
                report(format!("`{}` has a public field: give it a method, or list it as a record", item[0]));
            }
        }
        let is_test = module.tokens.windows(3).any(|three| three == ["#", "[", "test"]);
        for above in module.imports.iter().filter(|import| *import != name && name.starts_with(import)) {
            if !is_test && modules[above].tokens.contains(&"struct") {
                report(format!(
                    "it imports {}, whose fields are open to it: pass in what it needs",
                    modules[above].path
                ));
            }
        }
    }
    broken
}

/// Whether `pub` stands in the struct with whose name these tokens begin.
fn has_public_field(item: &[&str]) -> bool {
    let mut arrays = 0;
    for token in item {
        match *token {
            "pub" => return true,
            "[" => arrays += 1,
            "]" => arrays -= 1,
            "}" | ";" if arrays == 0 => break,
            _ => {}
        }
    }
    false
}

fn modules<'a>(sources: &'a [Source], folder: &str) -> BTreeMap<Name<'a>, Module<'a>> {
    let mut files: BTreeMap<Name, &Source> = BTreeMap::new();
    for source in sources {
        if let Some(file) = source.path.strip_prefix(folder).and_then(|file| file.strip_suffix(".rs")) {
            files.insert(file.split('/').filter(|part| *part != "lib").collect(), source);
        }
    }
    let mut modules = BTreeMap::new();
    for (name, &source) in &files {
        let tokens = tokens(&source.text);
        // The longest name is meant: `core::context::Context` is in `core::context`.
        let imports: BTreeSet<Name> = paths(name, &tokens)
            .iter()
            .filter_map(|path| files.keys().rfind(|file| path.starts_with(file)).cloned())
            .collect();
        modules.insert(name.clone(), Module { path: &source.path, tokens, imports });
    }
    modules
}

fn tokens(text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    for line in
        text.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim_start().starts_with("//"))
    {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(rest.len());
            let (token, behind) = rest.split_at(if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) });
            tokens.push(token);
            rest = behind.trim_start();
        }
    }
    tokens
}

/// Every path in a file, alone or in a list, from the root of the crate. A path that begins with another crate or with an
/// imported name seems to lie in the file itself.
fn paths<'a>(file: &[&'a str], tokens: &[&'a str]) -> Vec<Name<'a>> {
    let (mut paths, mut path) = (Vec::new(), file.to_vec());
    let mut lists: Vec<Name> = Vec::new();
    for three in tokens.windows(3) {
        let (continues, goes_on) = (three[0] == "::", three[2] == "::");
        match three[1] {
            "{" if continues => lists.push(path.clone()),
            "}" => _ = lists.pop(),
            "::" | "," | "as" => {}
            word if continues || goes_on || (!lists.is_empty() && three[0] != "as") => {
                if !continues {
                    path = lists.last().cloned().unwrap_or_else(|| file.to_vec());
                }
                match word {
                    "crate" => path.clear(),
                    "super" => _ = path.pop(),
                    "self" => {}
                    _ => path.push(word),
                }
                if !goes_on {
                    paths.push(path.clone());
                }
            }
            _ => {}
        }
    }
    paths
}

/// A module, and all that it imports directly or through others.
fn reach<'a>(modules: &BTreeMap<Name<'a>, Module<'a>>, from: &[&'a str]) -> BTreeSet<Name<'a>> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![from.to_vec()]);
    while let Some(name) = next.pop() {
        if reached.insert(name.clone()) {
            next.extend(modules[&name].imports.iter().cloned());
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: fn(&[Source]) -> Vec<Broken>, files: &[(&str, &str)], expected: &[&str]) {
        check_in(CORE, rule, files, expected);
    }

    fn check_in(folder: &str, rule: fn(&[Source]) -> Vec<Broken>, files: &[(&str, &str)], expected: &[&str]) {
        let path = |name: &str| format!("{folder}{name}.rs");
        let sources: Vec<Source> =
            files.iter().map(|&(name, text)| Source { path: path(name), text: text.to_owned() }).collect();
        let places: Vec<String> = rule(&sources).into_iter().map(|broken| broken.place).collect();
        assert_eq!(places, expected.iter().copied().map(path).collect::<Vec<_>>());
    }

    #[test]
    fn a_circle_is_found_and_what_hangs_on_it_is_not_blamed() {
        let files = [
            ("core", "use crate::{\n    CallId,\n    logs::{self, Logs},\n    watches::Watches,\n};"),
            ("core/desk", "use crate::limits;"),
            ("logs", "use crate::{core::desk::Desk, limits, watches::{Watches, sent}};"),
            ("watches", "use crate::CallId;\nfn wake(logs: &mut crate::logs::Logs) {}"),
            ("limits", "use super::nothing;"),
        ];
        check(circles, &files, &["logs", "watches"]);
    }

    #[test]
    fn relative_paths_and_the_root_count_and_comments_and_tests_do_not() {
        let files =
            [("a", "use self::b::B;\nfn f() { c::g() }"), ("a/b", "use super::A;"), ("a/c", "use super::{b::B};")];
        check(circles, &files, &["a", "a/b", "a/c"]);
        check(circles, &files[..2], &[]);
        let root = |b| [("lib", "pub use a::A;"), ("a", "use crate::b::B;"), ("b", b)];
        check(circles, &root("use crate::Effect;"), &["lib", "a", "b"]);
        check(circles, &root("/// See [`crate::A`].\nmod tests {\n    use super::*;\n}"), &[]);
    }

    #[test]
    fn only_the_top_layer_of_the_cli_imports_from_it() {
        let files = [
            ("lib", "use crate::commands::run;"),
            ("commands/run", "use crate::view;"),
            ("slurm", "use crate::commands::run;"),
            ("table", "use crate::Cli;"),
            ("view", "use crate::commands::run::Args;"),
            ("view/tests", "use crate::slurm;"),
        ];
        check_in(CLI, cli_layers, &files, &["table", "view"]);
    }

    #[test]
    fn a_cycle_in_the_cli_must_stay_within_one_top_level_module() {
        let files = |job| [("table", "use crate::view::Row;"), ("view", "use self::job::Job;"), ("view/job", job)];
        check_in(CLI, cli_cycles, &files("use super::Row;"), &[]);
        check_in(CLI, cli_cycles, &files("use crate::table;"), &["table", "view/job"]);
    }

    #[test]
    fn fields_are_open_only_in_records() {
        let files = [
            ("a", "struct Desk { hash: [u8; 32], pub(super) now_ms: u64 }"),
            ("b", "struct Asker { pub call: u64 }\nstruct Held(u32);\npub fn held() {}"),
            ("b/c", "impl super::Held {}"),
        ];
        check(fields, &files, &["a", "b/c"]);
    }
}
