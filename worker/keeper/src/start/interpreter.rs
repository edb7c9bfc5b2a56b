//! Explains "not found" for a program that exists: the interpreter in its first line or its header is missing.

use rustix::fs::{FileType, Mode, OFlags, fstat, open};

use super::prepare::Prepared;

/// The system reads no more of a first line.
const LINE_BYTES: usize = 256;

/// The first bytes of a program.
#[derive(Clone, Copy)]
pub(crate) struct ProgramHead {
    bytes: [u8; LINE_BYTES],
    length: usize,
}

impl ProgramHead {
    /// Reads a program that is named by its path; `None` if it is missing, unreadable or no regular file.
    ///
    /// The new process calls this, because it has the task's permissions, and can be killed if the read hangs. So this must not
    /// allocate.
    pub fn read(prepared: &Prepared) -> Option<Self> {
        if !prepared.command().contains(&b'/') {
            return None;
        }

        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = open(prepared.programs.first()?.as_c_str(), flags, Mode::empty()).ok()?;
        if FileType::from_raw_mode(fstat(&file).ok()?.st_mode) != FileType::RegularFile {
            return None;
        }

        let mut bytes = [0; LINE_BYTES];
        let length = rustix::io::read(&file, &mut bytes[..]).ok()?;
        Some(Self { bytes, length })
    }

    /// Describes the interpreter that the program lacks.
    pub fn missing_interpreter(&self, command: &str) -> String {
        let Some(line) = self.bytes[..self.length].strip_prefix(b"#!") else {
            return format!(
                "`{command}` exists, but its loader doesn't: it was built for another system or C library"
            );
        };
        let line = line.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = String::from_utf8_lossy(line);
        let interpreter = line
            .trim_matches([' ', '\t'])
            .split([' ', '\t'])
            .next()
            .unwrap_or_default();
        match interpreter.strip_suffix('\r') {
            Some(meant) => format!(
                "`{command}` has the line ends of DOS, so that its interpreter `{meant}` was looked for with a carriage \
             return in its name; save it with those of Unix"
            ),
            None => format!(
                "`{interpreter}` was not found, the interpreter that the first line of `{command}` names"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::protocol::Spawn;

    fn missing(command: &str, directory: &str) -> Option<String> {
        let path = command.replace("./", &format!("{directory}/"));
        let spawn = Spawn {
            argv: vec![path.into()],
            ..Spawn::default()
        };
        let head = ProgramHead::read(&Prepared::new(&spawn).unwrap())?;
        Some(head.missing_interpreter(command))
    }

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
