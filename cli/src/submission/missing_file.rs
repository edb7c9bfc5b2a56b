//! The hint for a task that failed because it lacked a file which exists on this machine.

use std::{path::Path, time::Duration};

use proto::v1::{Cause, Job, LogStream, ReadLogsRequest};
use tokio::time::timeout;

use super::archive;
use crate::{
    connection::context::Context,
    terminal::{one_line, tell},
    tracking::tail,
};

/// The ways in which shells and interpreters say that a file is missing, in lower case.
const MISSING_FILE_PHRASES: [&str; 6] = [
    "no such file",
    "not found",
    "can't open",
    "cannot open",
    "cannot find",
    "no module named",
];
/// The last lines of standard error that are searched.
const LINES: usize = 20;
/// The hint is skipped if the log can't be read by then.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the hint on stderr, if it applies to the job's first failure.
pub async fn hint(job: &Job, grid: &client::Grid, context: &Context) {
    let Some((failure, spec)) = job
        .failures
        .first()
        .zip(job.spec.as_deref())
        .filter(|_| !context.globals.quiet)
    else {
        return;
    };
    let errors = match failure.cause() {
        Cause::CommandNotFound => format!(
            "{} not found",
            spec.command.first().map_or("", String::as_str)
        ),
        Cause::ExitCode => {
            let index = failure.indexes.first().copied().unwrap_or_default();
            let request = ReadLogsRequest {
                job_id: job.id,
                index,
                ..ReadLogsRequest::default()
            };
            let Ok(Ok(tail)) = timeout(
                LOG_TIMEOUT,
                tail::read(grid, &request, LogStream::Stderr, LINES),
            )
            .await
            else {
                return;
            };
            String::from_utf8_lossy(&tail.content).into_owned()
        }
        _ => return,
    };
    let Some(path) = missing_file(&errors, |path| Path::new(path).is_file()) else {
        return;
    };
    let advice = match spec.project() {
        _ if path.starts_with('/') => {
            "send its directory with `--ship DIR`, and name it by a path relative to that"
        }
        None => "send this directory with the job: `--ship .`",
        Some(_) => &advice_for_project(&path),
    };
    // The task had the file if it was uploaded, or if it ran in this directory.
    let had_it = spec
        .files
        .iter()
        .any(|file| file.path == path.trim_start_matches("./"))
        || std::env::current_dir().is_ok_and(|here| here == Path::new(&spec.chdir))
        || (path.starts_with('/') && context.config.dev);
    if !had_it {
        tell!(
            "hint: `{}` exists on this machine but not on the worker; {}",
            one_line(&path),
            one_line(advice)
        );
    }
}

/// The way to send a file that a project lacks, if the current directory is the project.
fn advice_for_project(path: &str) -> String {
    let lines = archive::lines_to_ship(Path::new("."), Path::new(path)).unwrap_or_default();
    if lines.is_empty() {
        return "put it into the directory that you ship, or send it with `--in`".to_owned();
    }
    let steps = Vec::from_iter(
        lines
            .iter()
            .map(|(line, file)| format!("the line `{line}` to `{}`", file.display())),
    );
    format!("to ship it, append {}", steps.join(", and "))
}

/// The first file that `errors` report as missing and that `is_local` accepts.
fn missing_file(errors: &str, is_local: impl Fn(&str) -> bool) -> Option<String> {
    errors.lines().find_map(|line| {
        let lower = line.to_ascii_lowercase();
        let complaint = MISSING_FILE_PHRASES
            .iter()
            .find(|complaint| lower.contains(**complaint))?;
        // A line begins with the name of the program that complains, which is not the missing file.
        let subject = line
            .split_once(": ")
            .filter(|(_, rest)| rest.contains(": ") || rest.contains(['\'', '"']));
        let words = subject
            .map_or(line, |(_, rest)| rest)
            .split([' ', '\'', '"', '`', ':', ',']);
        let mut paths = words
            .filter(|word| !word.is_empty())
            .flat_map(|word| match *complaint {
                "no module named" => {
                    let module = word.replace('.', "/");
                    vec![format!("{module}.py"), format!("{module}/__init__.py")]
                }
                // Python makes a script's path absolute, below the task's directory.
                _ => {
                    let relative = word
                        .match_indices("/work/")
                        .map(|(at, marker)| &word[at + marker.len()..]);
                    relative.chain([word]).map(str::to_owned).collect()
                }
            });
        paths.find(|path| is_local(path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_file_is_recognized_in_the_errors_of_common_programs() {
        let local = [
            "train.py",
            "./fit",
            "run.sh",
            "fit.R",
            "utils/__init__.py",
            "/home/a/x.py",
            "/usr/bin/python3",
        ];
        for (errors, expected) in [
            (
                "/usr/bin/python3: can't open file '/s/tasks/1.0.1/work/train.py': [Errno 2] No such file",
                Some("train.py"),
            ),
            (
                "/usr/bin/python3: can't open file '/home/a/x.py': [Errno 2] No such file",
                Some("/home/a/x.py"),
            ),
            (
                "/usr/bin/python3: can't open file 'other.py': [Errno 2] No such file or directory",
                None,
            ),
            ("./fit not found", Some("./fit")),
            ("/s/tasks/1.0.1/script: 3: ./fit: not found", Some("./fit")),
            ("bash: run.sh: No such file or directory", Some("run.sh")),
            (
                "Fatal error: cannot open file 'fit.R': No such file or directory",
                Some("fit.R"),
            ),
            (
                "ModuleNotFoundError: No module named 'utils'",
                Some("utils/__init__.py"),
            ),
            (
                "  File \"train.py\", line 1\nZeroDivisionError: division by zero",
                None,
            ),
        ] {
            assert_eq!(
                missing_file(errors, |path| local.contains(&path)).as_deref(),
                expected,
                "{errors}"
            );
        }
    }
}
