//! The hint for a task that failed because it didn't find a file which exists on this machine.

mod output_directory;
mod spelling;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use cli_base::{
    connection::context::Context,
    local::files,
    terminal::{one_line, tell},
    tracking::tail,
};
use proto::v1::{Cause, Job, JobSpec, LogStream, ReadLogsRequest};
use tokio::time::timeout;

use super::{archive, script, sent_files};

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
/// The bytes at a file's start in which its `#!` line is looked for.
const SHEBANG_BYTES: usize = 256;

/// Whether a task had a file, as far as its spec and this machine can tell.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Presence {
    /// It was among the task's inputs, or the task ran in this directory.
    Present,
    /// It was shipped if its local directory is the job's project.
    Likely,
    /// It wasn't sent, and this is the way to send it.
    Absent(String),
}

/// The way in which a task used the file that it didn't find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    /// As a program without a `/`, which is looked up on the `PATH`.
    ProgramName,
    /// As the path of a program.
    ProgramPath,
    Other,
}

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

    // Other workers have the file, so sending it is not the remedy.
    let on_broken_workers = job
        .worker_failures
        .as_ref()
        .map_or(&[][..], |failures| &failures.indexes);
    if failure
        .indexes
        .first()
        .is_some_and(|index| on_broken_workers.contains(index))
    {
        return;
    }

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
            let Ok(Ok(lines)) = timeout(
                LOG_TIMEOUT,
                tail::excerpt(grid, &request, LogStream::Stderr, LINES),
            )
            .await
            else {
                return;
            };
            lines.join("\n")
        }
        _ => return,
    };
    if let Some(advice) = output_directory::advice(&errors, spec) {
        tell!("hint: {}", one_line(&advice));
        return;
    }
    if let Some(advice) = spelling::advice(&errors, &origins(spec)) {
        tell!("hint: {}", one_line(&advice));
        return;
    }

    let here = PathBuf::from(".");
    let project = sent_files::project_directory(spec);
    let directory_with = |path: &str| {
        let mut directories = project.iter().chain([&here]);
        directories.find(|directory| directory.join(path).is_file())
    };
    let Some(path) = missing_file(&errors, |path| directory_with(path).is_some()) else {
        return;
    };
    let directory = directory_with(&path).unwrap_or(&here);

    let is_shared = path.starts_with('/') && context.config.dev;
    let presence = if is_shared {
        Presence::Present
    } else {
        presence(&path, directory, spec)
    };
    if let Some(advice) = advice(&path, directory, use_of(&path, &errors), presence) {
        tell!("hint: {}", one_line(&advice));
    }
}

/// The local paths of what a job was sent. If this machine has no note of them, they may be in the current directory.
fn origins(spec: &JobSpec) -> Vec<(&str, PathBuf)> {
    let mut origins = sent_files::origins(spec);
    let has_other_files =
        origins.len() < spec.archives.len() + spec.files.len() || !spec.inputs.is_empty();
    if has_other_files {
        origins.push((".", PathBuf::from(".")));
    }
    origins
}

/// Whether a task had the file that is at `path` below the local `directory`.
fn presence(path: &str, directory: &Path, spec: &JobSpec) -> Presence {
    let file = Path::new(path.trim_start_matches("./"));
    let mut destinations = (spec.files.iter().map(|one| &one.path))
        .chain(spec.inputs.iter().map(|one| &one.path))
        .chain(spec.archives.iter().map(|one| &one.path));

    let is_input = destinations.any(|destination| file.starts_with(destination));
    let ran_here = std::env::current_dir().is_ok_and(|here| here == Path::new(&spec.chdir));
    if is_input || ran_here {
        return Presence::Present;
    }

    let absent = |way: &str| Presence::Absent(way.to_owned());
    if file.is_absolute() {
        return absent(
            "send its directory with `--ship DIR`, and name it by a path relative to that",
        );
    }
    if spec.project().is_none() {
        return absent("send this directory with the job: `--ship .`");
    }

    let Some(lines) = archive::lines_to_ship(directory, file) else {
        return absent("put it into the directory that you ship, or send it with `--in`");
    };
    if lines.is_empty() {
        return Presence::Likely;
    }
    let here = std::env::current_dir().unwrap_or_default();
    let steps = lines.iter().map(|(line, file)| {
        let file = here.join(directory).join(file);
        let file = file.strip_prefix(&here).unwrap_or(&file);
        format!("the line `{line}` to `{}`", file.display())
    });
    absent(&format!(
        "to ship it, append {}",
        Vec::from_iter(steps).join(", and ")
    ))
}

/// Tells from the words of a shell, or those that stand for a worker's, whether the file was to be run.
fn use_of(path: &str, errors: &str) -> Use {
    let phrases = [
        " not found",
        ": not found",
        ": command not found",
        ": cannot execute",
    ];
    let is_program = phrases
        .iter()
        .any(|phrase| errors.contains(&format!("{path}{phrase}")));

    match (is_program, path.contains('/')) {
        (true, false) => Use::ProgramName,
        (true, true) => Use::ProgramPath,
        (false, _) => Use::Other,
    }
}

fn advice(path: &str, directory: &Path, used_as: Use, presence: Presence) -> Option<String> {
    if let Presence::Absent(way) = presence {
        let then = match used_as {
            Use::ProgramName => format!(", and run it as `{}`", command_for(path, directory)),
            Use::ProgramPath | Use::Other => String::new(),
        };
        return Some(format!(
            "`{path}` exists on this machine but not on the worker; {way}{then}"
        ));
    }

    if used_as == Use::ProgramName {
        return Some(format!(
            "a program without a `/` is looked up on the worker's PATH, not in the task's directory; write `{}`",
            command_for(path, directory)
        ));
    }
    if used_as == Use::ProgramPath
        && let Some(problem) = interpreter_problem(path, directory)
    {
        return Some(problem);
    }

    (presence == Presence::Likely).then(|| {
        format!(
            "the task didn't find `{path}`, which exists here; it starts in its copy of the shipped directory, so check \
             that the path is relative to that"
        )
    })
}

/// The command that runs a file of the task's directory.
fn command_for(name: &str, directory: &Path) -> String {
    let is_executable = fs::metadata(directory.join(name))
        .is_ok_and(|found| found.permissions().mode() & 0o100 != 0);
    if is_executable {
        return format!("./{name}");
    }

    let interpreter = Path::new(name)
        .extension()
        .and_then(script::interpreter_for);
    format!("{} {name}", interpreter.unwrap_or("sh"))
}

/// The reason why a script that is there may not be found: the kernel reports a missing interpreter in the same words.
fn interpreter_problem(path: &str, directory: &Path) -> Option<String> {
    let start = files::read_bounded(Some(&directory.join(path)), SHEBANG_BYTES).ok()?;
    let start = String::from_utf8_lossy(&start);
    let line = start.strip_prefix("#!")?.split('\n').next()?;

    if line.ends_with('\r') {
        return Some(format!(
            "`{path}` has DOS line endings, which spoil its `#!` line; convert them, e.g. with `dos2unix`"
        ));
    }
    let interpreter = line.split_whitespace().next()?;
    let is_everywhere = ["/bin/sh", "/usr/bin/env"].contains(&interpreter);
    (!is_everywhere).then(|| {
        format!(
            "if `{path}` was sent, the worker lacks its interpreter `{interpreter}`; change its `#!` line"
        )
    })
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
    fn a_file_that_was_sent_is_never_called_absent() {
        let hint =
            |errors, presence| advice("fit.py", Path::new("."), use_of("fit.py", errors), presence);

        for errors in ["fit.py not found", "sh: 1: fit.py: not found"] {
            for presence in [Presence::Present, Presence::Likely] {
                let hint = hint(errors, presence).unwrap();
                assert!(hint.ends_with("write `python3 fit.py`"), "{hint}");
            }
        }

        let opened = "cat: fit.py: No such file or directory";
        assert_eq!(hint(opened, Presence::Present), None);
        let likely = hint(opened, Presence::Likely).unwrap();
        assert!(!likely.contains("not on the worker"), "{likely}");
    }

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
