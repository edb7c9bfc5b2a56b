//! The hint for a task that couldn't write into an output's directory, because the project leaves that out.

use std::path::{Path, PathBuf};

use proto::v1::JobSpec;

use crate::{archive, sent_files};

/// The ways in which shells and libraries say that a file's directory is missing, in lower case.
const PHRASES: [&str; 5] = [
    "no such file",
    "nonexistent",
    "non-existent",
    "does not exist",
    "doesn't exist",
];

/// The hint, if `errors` miss the directory of an output, and the project has that directory but doesn't ship it.
pub fn advice(errors: &str, spec: &JobSpec) -> Option<String> {
    spec.project()?;
    let project = sent_files::project_directory(spec).unwrap_or_else(|| PathBuf::from("."));

    let mut directories = spec.outputs.iter().map(|output| directory_of(&output.glob));
    let directory = directories
        .find(|directory| is_missed(directory, errors) && is_left_out(&project, directory))?;
    Some(format!(
        "`{directory}/` is not shipped, because git or `.millgridignore` ignores it, and `--out` doesn't create it; \
         have the task run `mkdir -p {}` first",
        shlex::try_quote(directory).ok()?
    ))
}

/// The directories before a pattern's first wildcard or last name. A single name may itself be a directory.
fn directory_of(glob: &str) -> &str {
    let glob = glob.trim_start_matches("./");
    let literal = glob.split(['*', '?', '[', '{']).next().unwrap_or_default();
    literal
        .rsplit_once('/')
        .map_or(literal, |(directory, _)| directory)
}

fn is_missed(directory: &str, errors: &str) -> bool {
    let is_complaint = |line: &str| {
        let lower = line.to_ascii_lowercase();
        PHRASES.iter().any(|phrase| lower.contains(*phrase))
    };
    let mut lines = errors.lines();
    !directory.is_empty() && lines.any(|line| line.contains(directory) && is_complaint(line))
}

fn is_left_out(project: &Path, directory: &str) -> bool {
    let lines = archive::lines_to_ship(project, Path::new(directory));
    project.join(directory).is_dir() && lines.is_some_and(|lines| !lines.is_empty())
}
