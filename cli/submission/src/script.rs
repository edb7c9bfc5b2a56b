//! A script that is sent with its job.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
};

use cli_base::{failure::Failure, local::files};
use proto::limits::SPEC_BYTES;

use super::{archive, directives, options::Options, sbatch};

/// The mark that some editors put in front of UTF-8 text. No interpreter's line begins with it.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// A file with a zero byte among this many first bytes is a binary.
const BINARY_CHECK_BYTES: usize = 1024;
/// The programs that run a file without a `#!` line, by its extension. A worker gives any other to `sh`.
const INTERPRETERS: [(&str, &str); 5] = [
    ("py", "python3"),
    ("r", "Rscript"),
    ("jl", "julia"),
    ("pl", "perl"),
    ("rb", "ruby"),
];

/// A script, and what its lines ask for.
#[derive(Debug)]
pub struct Script {
    /// The script's name, for messages and as the job's name.
    pub name: String,
    /// The path that it was read from.
    pub file: Option<PathBuf>,
    /// The content that is run.
    pub body: Vec<u8>,
    /// The options from the script's directives.
    pub options: Options,
    /// Present if the script has `#SBATCH` lines.
    pub slurm: Option<(sbatch::Shape, sbatch::Placement)>,
    /// Notes for the submitter.
    pub notes: Vec<String>,
}

impl Script {
    /// Gives a file without a `#!` line to its language's interpreter. Such a file of the shipped project runs in its place
    /// there, so that it finds the modules beside it. So does a Python file with that line, if the job `is_plain`: it has
    /// no image, which may lack a shell, and no other working directory.
    pub fn choose_interpreter(&mut self, project: Option<&Path>, is_plain: bool) {
        let Some(shebang) = self.shebang() else {
            self.run_by_extension(project);
            return;
        };

        if is_plain && self.extension() == "py" {
            self.run_in_project(&shebang, project);
        }
    }

    /// The text after the `#!` of the first line.
    fn shebang(&self) -> Option<String> {
        let text = String::from_utf8_lossy(&self.body);
        let first_line = text.lines().next()?;
        first_line.strip_prefix("#!").map(str::to_owned)
    }

    /// The extension of the script's file; empty if it has none.
    fn extension(&self) -> &OsStr {
        let extension = self.file.as_deref().and_then(Path::extension);
        extension.unwrap_or_default()
    }

    /// If the project ships the script, replaces the body by a command that gives that copy to the shebang's interpreter.
    fn run_in_project(&mut self, shebang: &str, project: Option<&Path>) {
        let Some(path) = self.path_in(project) else {
            return;
        };
        let shipped_copy = format!("./{path}");

        // The kernel passes everything after the interpreter as one argument.
        let interpreter = shebang.trim().splitn(2, [' ', '\t']).map(str::trim);
        if let Ok(command) = shlex::try_join(interpreter.chain([shipped_copy.as_str()])) {
            self.body = format!("exec {command} \"$@\"\n").into_bytes();
        }
    }

    /// Has the interpreter for the file's extension run the script, if there is one: the project's copy if the script is
    /// shipped, and otherwise the body with a `#!` line added.
    fn run_by_extension(&mut self, project: Option<&Path>) {
        let Some(program) = interpreter_for(self.extension()) else {
            return;
        };

        if let Some(path) = self.path_in(project)
            && let Ok(quoted_path) = shlex::try_quote(&path)
        {
            self.body = format!("exec {program} ./{quoted_path} \"$@\"\n").into_bytes();
            return;
        }

        let line = format!("#!/usr/bin/env {program}");
        self.notes.push(format!(
            "`{}` has no `#!` line, so `{line}` is added; its line numbers grow by one",
            self.name
        ));
        self.body = [line.as_bytes(), b"\n", &self.body].concat();
    }

    /// The script's path in the project; `None` unless it is shipped.
    pub fn path_in(&self, project: Option<&Path>) -> Option<String> {
        let project = project?;
        let file = self.file.as_ref()?.canonicalize().ok()?;
        let path = file.strip_prefix(project.canonicalize().ok()?).ok()?;

        let is_shipped = archive::lines_to_ship(project, path)?.is_empty();
        if !is_shipped {
            return None;
        }
        path.to_str().map(str::to_owned)
    }
}

/// The program that runs files with this extension.
pub fn interpreter_for(extension: &OsStr) -> Option<&'static str> {
    INTERPRETERS
        .into_iter()
        .find(|(known, _)| extension.eq_ignore_ascii_case(known))
        .map(|(_, program)| program)
}

/// Reads a script; `-` is stdin.
pub fn read(path: &str) -> Result<Script, Failure> {
    let name = name_of(path);
    let body = read_body(path)?;

    let has_zero_byte = body.iter().take(BINARY_CHECK_BYTES).any(|byte| *byte == 0);
    if has_zero_byte && !is_utf16(&body) {
        let message = format!("`{name}` is a binary, not a script");
        return Err(Failure::usage("", message).hint(format!(
            "to run a program that is installed on the worker, put `--` before it: `-- {path}`"
        )));
    }

    Ok(Script {
        file: Some(PathBuf::from(path)),
        ..of_text(name, body)?
    })
}

/// The last part of a script's path, or `stdin`.
fn name_of(path: &str) -> String {
    if path == "-" {
        return "stdin".to_owned();
    }

    match Path::new(path).file_name() {
        Some(name) => name.to_string_lossy().into_owned(),
        None => path.to_owned(),
    }
}

fn read_body(path: &str) -> Result<Vec<u8>, Failure> {
    if path == "-" {
        return files::read_bounded(None, SPEC_BYTES)
            .map_err(|error| Failure::file("read the script from", Path::new("stdin"), &error));
    }

    let file = Path::new(path);
    files::read_bounded(Some(file), SPEC_BYTES).map_err(|error| {
        Failure::file("read the script", file, &error).hint(format!(
            "to run a command that is installed on the worker, put `--` before it: `-- {path}`"
        ))
    })
}

fn is_utf16(body: &[u8]) -> bool {
    body.starts_with(b"\xff\xfe") || body.starts_with(b"\xfe\xff")
}

/// Makes a script of its text: undoes what editors on Windows add, and reads its directives.
pub fn of_text(name: String, mut body: Vec<u8>) -> Result<Script, Failure> {
    if is_utf16(&body) {
        let message = format!("the script `{name}` is UTF-16 text, which can't be run");
        return Err(Failure::usage("", message).hint("save it as UTF-8"));
    }
    if body.len() > SPEC_BYTES {
        return Err(too_large(&name));
    }

    let mut notes = Vec::new();
    if let Some(converted) = with_unix_line_ends(&body) {
        body = converted;
        notes.push(format!(
            "`{name}` has DOS line endings (CRLF); they were converted to Unix line endings for the job"
        ));
    }
    if body.starts_with(BYTE_ORDER_MARK) {
        body.drain(..BYTE_ORDER_MARK.len());
    }

    if body.is_empty() {
        return Err(Failure::usage("", format!("the script `{name}` is empty"))
            .hint("write its commands into it, or give a command after `--`"));
    }

    let directives = directives::read(&name, &body)?;
    notes.extend(directives.note);
    Ok(Script {
        name,
        file: None,
        body,
        options: directives.options,
        slurm: directives.slurm,
        notes,
    })
}

/// The script, or what it needs beside it, doesn't fit into a job.
pub fn too_large(name: &str) -> Failure {
    let most = SPEC_BYTES >> 10;
    Failure::usage(
        "",
        format!("the script `{name}` is too large: a job and its script may take {most} KiB"),
    )
    .hint("pass data and programs as inputs with `--in`, or install them on the workers")
}

/// Converts CRLF to LF; `None` if the first line has no CRLF, since later carriage returns are then deliberate. A
/// carriage return would become part of the interpreter's name, and of each command's last word.
fn with_unix_line_ends(body: &[u8]) -> Option<Vec<u8>> {
    let lines = body.split(|byte| *byte == b'\n');
    let first_line = lines.clone().next()?;
    if !first_line.ends_with(b"\r") {
        return None;
    }

    let stripped: Vec<&[u8]> = lines
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
        .collect();
    Some(stripped.join(&b'\n'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(content: &[u8], expected: &[u8], notes: usize) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("job.sh");
        std::fs::write(&path, content).unwrap();
        let script = read(path.to_str().unwrap()).unwrap();
        assert_eq!(
            (script.body.as_slice(), script.notes.len()),
            (expected, notes),
            "{:?}",
            script.notes
        );
    }

    #[test]
    fn a_script_of_windows_runs_and_its_submitter_is_told() {
        check(b"#!/bin/bash\r\necho 1\r\n", b"#!/bin/bash\necho 1\n", 1);
        check(
            b"\xef\xbb\xbf#!/bin/bash\r\necho 1",
            b"#!/bin/bash\necho 1",
            1,
        );
        check(b"echo 1\r", b"echo 1", 1);
        check(b"\xef\xbb\xbfecho 1\n", b"echo 1\n", 0);
        // The first line has no CRLF, so the later ones are deliberate.
        check(
            b"#!/bin/sh\ntr -d '\r\n' <<.\r\n.\n",
            b"#!/bin/sh\ntr -d '\r\n' <<.\r\n.\n",
            0,
        );
        check(
            b"#!/bin/bash\r\n#MILLGRID --cpus 2\r\n",
            b"#!/bin/bash\n#MILLGRID --cpus 2\n",
            1,
        );
    }

    #[test]
    fn what_cannot_run_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let large = vec![b'x'; SPEC_BYTES + 1];
        for (content, expected) in [
            (&b""[..], "empty"),
            (b"\xef\xbb\xbf", "empty"),
            (b"\xff\xfee\0c\0h\0o\0", "UTF-16"),
            (b"\x7fELF\0\0", "binary"),
            (&large, "256 KiB"),
        ] {
            let path = folder.path().join("job.sh");
            std::fs::write(&path, content).unwrap();
            let refused = read(path.to_str().unwrap()).unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        assert!(
            read("/dev/zero").is_err(),
            "a file without an end is not read to it"
        );
    }
}
