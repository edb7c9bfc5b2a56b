//! The `console` examples of the README and the manual print what they show.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use e2e::{COORDINATORS, CommandLine, Grid, Options, Running, blocks, matches};

/// Separates one command's output from the next.
const MARK: &str = "=-= end of step";

#[test]
fn every_console_block_of_the_readme_and_the_quickstart_does_what_it_shows() {
    check(&["README.md", "docs/quickstart.md"]);
}

#[test]
fn every_console_block_of_the_user_guide_does_what_it_shows() {
    let entries = fs::read_dir(root().join("docs/guide")).unwrap();
    let mut pages: Vec<String> =
        entries.map(|entry| format!("docs/guide/{}", entry.unwrap().file_name().to_str().unwrap())).collect();
    pages.retain(|page| !blocks(&fs::read_to_string(root().join(page)).unwrap()).is_empty());
    pages.sort();
    check(&pages.iter().map(String::as_str).collect::<Vec<_>>());
}

#[test]
fn every_console_block_about_queues_does_what_it_shows() {
    check(&["docs/operate/queues.md", "docs/operate/preemption.md"]);
}

#[test]
fn every_console_block_about_the_history_does_what_it_shows() {
    check(&["docs/operate/history.md"]);
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs the `console` blocks of the pages, in order, on one grid.
fn check(pages: &[&str]) {
    let mut examples = Vec::new();
    for page in pages {
        let text = fs::read_to_string(root().join(page)).unwrap();
        assert!(!blocks(&text).is_empty(), "{page} has no examples");
        examples.extend(blocks(&text).into_iter().map(|block| (page, block)));
    }
    assert!(examples.len() >= 3, "{pages:?} have too few examples");
    // The test uses the default state, so that the context `dev` is found without any variable.
    let grid = Grid::start(Options { default_state: true, ..Options::default() });
    let millgrid = grid.bare_command().get_program().to_owned();
    let path = format!("{}:{}", Path::new(&millgrid).parent().unwrap().display(), std::env::var("PATH").unwrap());
    // All blocks share one shell: a later block may use what an earlier one left.
    let mut script = String::new();
    for step in examples.iter().flat_map(|(_, block)| &block.steps) {
        script += &format!("{{ {}\n}} 2>&1\nprintf '\\n{MARK} %s\\n' $?\n", step.command);
    }
    let mut shell = e2e::bare("/bin/bash");
    shell.arg("-c").arg(script).current_dir(grid.work()).env("PATH", path).env("HOME", grid.folder().join("home"));
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = Running::start(&mut shell).output();
    let mut rest = output.stdout.as_str();
    for (page, block) in &examples {
        for step in &block.steps {
            let what = format!("{page}, block at line {}: {}", block.line, step.command);
            let Some((found, after)) = rest.split_once(&format!("\n{MARK} ")) else {
                panic!("{what}: the shell ended before it\n{rest}\n{}", output.stderr);
            };
            let (code, after) = after.split_once('\n').unwrap();
            rest = after;
            assert_eq!(code, "0", "{what}\n{found}");
            let found: Vec<&str> = found.lines().collect();
            let expected: Vec<&str> = step.expected.iter().map(String::as_str).collect();
            assert!(matches(&expected, &found), "{what}\n--- expected\n{expected:#?}\n--- found\n{found:#?}");
        }
    }
    // The quickstart kills the leader; it is restarted, so that all three can be compared.
    for name in COORDINATORS {
        if grid.process(name)["pid"].is_null() {
            grid.dev("restart", &[name]).ok();
        }
    }
}
