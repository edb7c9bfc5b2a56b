//! Follows pages of the manual as a reader would, and compares what the commands print with what the pages show.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use crate::{CommandLine, Grid, Running, bare, transcript::blocks};

/// Separates one command's output from the next.
const MARK: &str = "=-= end of step";
/// The time for all commands together, which may install packages.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The root of the repository.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs the `console` blocks of the pages in one shell, beside a copy of `examples/` and with `tools` first on the PATH.
///
/// The grid needs `default_state`, so that the shell finds the context `dev` without any variable.
pub fn follow_pages(grid: &Grid, pages: &[&str], tools: Option<&Path>) {
    let mut examples = Vec::new();
    for page in pages {
        let found = blocks(&fs::read_to_string(repository().join(page)).unwrap());
        assert!(!found.is_empty(), "{page} has no examples");
        examples.extend(found.into_iter().map(|block| (page, block)));
    }
    let mut script = "cp -r \"$1\" . && shift\n".to_owned();
    for step in examples.iter().flat_map(|(_, block)| &block.steps) {
        script += &format!(
            "{{ {}\n}} 2>&1\nprintf '\\n{MARK} %s\\n' $?\n",
            step.command
        );
    }
    let mut shell = start_shell(grid, &script, tools);
    shell.ends_within(TIMEOUT);
    let output = shell.output();
    let mut rest = output.stdout.as_str();
    for (page, block) in &examples {
        for step in &block.steps {
            let what = format!("{page}, block at line {}: {}", block.line, step.command);
            let Some((found, after)) = rest.split_once(&format!("\n{MARK} ")) else {
                panic!(
                    "{what}: the shell ended before it\n{rest}\n{}",
                    output.stderr
                );
            };
            let (code, after) = after.split_once('\n').unwrap();
            rest = after;
            assert_eq!(code, "0", "{what}\n{found}");
            let expected = step.expected.join("\n");
            assert!(
                block.accepts(step, found),
                "{what}\n--- expected\n{expected}\n--- found\n{found}"
            );
        }
    }
}

fn start_shell(grid: &Grid, script: &str, tools: Option<&Path>) -> Running {
    let millgrid = PathBuf::from(grid.bare_command().get_program());
    let inherited = env::var_os("PATH").unwrap();
    let path = tools
        .into_iter()
        .chain(millgrid.parent())
        .map(Path::to_path_buf)
        .chain(env::split_paths(&inherited));
    let mut shell = bare("/bin/bash");
    shell
        .args(["-c", script, "bash"])
        .arg(repository().join("examples"))
        .current_dir(grid.work());
    shell
        .env("PATH", env::join_paths(path).unwrap())
        .env("HOME", grid.folder().join("home"));
    Running::start(
        shell
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    )
}
