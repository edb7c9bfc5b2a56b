//! Explains "not found" for a program that exists: the interpreter in its first line or its header is missing.

use std::{
    fs::File,
    io::Read,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// The system reads no more of a first line.
const LINE_BYTES: u64 = 256;

/// Describes the missing interpreter; `None` if the program itself is missing or unreadable.
///
/// Tasks can put anything there, so that only regular files are read.
pub fn missing(command: &str, directory: &str) -> Option<String> {
    if !command.contains('/') {
        return None;
    }
    let path: PathBuf = Path::new(directory).join(command);
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY)
        .open(path)
        .ok()?;
    if !file.metadata().ok()?.is_file() {
        return None;
    }
    let mut start = Vec::new();
    file.take(LINE_BYTES).read_to_end(&mut start).ok()?;
    let Some(line) = start.strip_prefix(b"#!") else {
        return Some(format!(
            "`{command}` exists, but its loader doesn't: it was built for another system or C library"
        ));
    };
    let line = line.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let interpreter = line
        .trim_matches([' ', '\t'])
        .split([' ', '\t'])
        .next()
        .unwrap_or_default();
    Some(match interpreter.strip_suffix('\r') {
        Some(meant) => format!(
            "`{command}` has the line ends of DOS, so that its interpreter `{meant}` was looked for with a carriage \
             return in its name; save it with those of Unix"
        ),
        None => format!(
            "`{interpreter}` was not found, the interpreter that the first line of `{command}` names"
        ),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn what_a_program_needs_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().to_str().unwrap();
        for (content, expected) in [
            (
                &b"#!/no/such/python3 -u\nprint(1)\n"[..],
                "`/no/such/python3` was not found, the interpreter",
            ),
            (
                b"#! /bin/bash\r\necho\r\n",
                "`./run` has the line ends of DOS, so that its interpreter `/bin/bash`",
            ),
            (b"\x7fELF", "`./run` exists, but its loader doesn't"),
        ] {
            std::fs::write(folder.path().join("run"), content).unwrap();
            let told = missing("./run", directory).unwrap();
            assert!(told.starts_with(expected), "{told}");
        }
        for command in ["./none", "run", "/dev/null", "."] {
            assert_eq!(missing(command, directory), None, "{command}");
        }
    }
}
