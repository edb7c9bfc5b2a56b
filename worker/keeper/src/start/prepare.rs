//! The arguments of a new process, converted to C types in advance: nothing may allocate between clone and exec.

use std::{ffi::CString, os::raw::c_char, ptr};

use bytes::Bytes;
use worker_core::End;

use crate::{
    isolation::{alias::Alias, user::Isolation},
    protocol::Spawn,
};

/// The search path for a program without a slash when the task's environment has no PATH.
const DEFAULT_PATH: &[u8] = b"/usr/local/bin:/usr/bin:/bin";

/// A `Spawn` as the system wants it.
pub(crate) struct Prepared {
    /// The candidate paths of the program, tried in this order.
    pub programs: Vec<CString>,
    pub arguments: Strings,
    pub environment: Strings,
    pub directory: CString,
    pub isolation: Isolation,
    pub alias: Option<Alias>,
    /// The process's standard output is a terminal, whose session it is to lead.
    pub has_terminal: bool,
}

/// A null-terminated array of C strings.
pub(crate) struct Strings {
    /// Points into `owned`, whose heap block stays where it is.
    pointers: Vec<*const c_char>,
    /// All strings with their terminators, in one allocation.
    owned: Vec<u8>,
}

// SAFETY: the pointers lead only into `owned`, which moves with them.
#[allow(unsafe_code)]
unsafe impl Send for Strings {}

impl Strings {
    /// `None` if a string contains a zero byte.
    pub fn new(strings: &[impl AsRef<[u8]>]) -> Option<Strings> {
        let strings = || strings.iter().map(AsRef::as_ref);
        let mut owned = Vec::with_capacity(strings().map(|string| string.len() + 1).sum());
        for string in strings() {
            if string.contains(&0) {
                return None;
            }
            owned.extend_from_slice(string);
            owned.push(0);
        }
        let mut next = owned.as_ptr();
        let start = |string: &[u8]| {
            let start = next;
            next = next.wrapping_add(string.len() + 1);
            start.cast()
        };
        Some(Strings {
            pointers: strings().map(start).chain([ptr::null()]).collect(),
            owned,
        })
    }

    /// The first string, without its terminator; empty when there is none.
    pub fn first(&self) -> &[u8] {
        self.owned
            .split(|byte| *byte == 0)
            .next()
            .unwrap_or_default()
    }

    /// The array, null-terminated.
    pub fn pointers(&self) -> &[*const c_char] {
        &self.pointers
    }
}

impl Prepared {
    /// Refuses what no system call could express.
    pub fn new(spawn: &Spawn) -> Result<Prepared, (End, String)> {
        let Some(program) = spawn.argv.first().filter(|program| !program.is_empty()) else {
            return Err((End::CommandNotFound, "the command is empty".into()));
        };
        let isolation = Isolation::of(spawn.isolation.as_ref());
        if spawn
            .sandbox()
            .is_some_and(|sandbox| sandbox.root.is_empty())
            && !isolation.is_apart()
        {
            return Err((
                End::NotStarted,
                "a sandbox needs a user other than root".into(),
            ));
        }
        Ok(Prepared {
            programs: programs(program, &spawn.env)?,
            arguments: Strings::new(&spawn.argv).ok_or_else(|| has_zero("an argument"))?,
            environment: Strings::new(&spawn.env)
                .ok_or_else(|| has_zero("an environment variable"))?,
            directory: string(spawn.directory.as_bytes(), "the directory")?,
            isolation,
            has_terminal: false,
            alias: Alias::of(spawn.isolation.as_ref()).map_err(|error| {
                (
                    End::NotStarted,
                    format!("cannot make a user namespace for the image's user: {error}"),
                )
            })?,
        })
    }

    /// The program as the user named it.
    pub fn command(&self) -> &[u8] {
        self.arguments.first()
    }
}

/// The files that `program` may be: itself if it has a slash, else one in each directory of the task's PATH.
fn programs(program: &[u8], environment: &[Bytes]) -> Result<Vec<CString>, (End, String)> {
    if program.contains(&b'/') {
        return Ok(vec![string(program, "the command")?]);
    }
    let path = environment
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix(b"PATH="))
        .unwrap_or(DEFAULT_PATH);
    path.split(|byte| *byte == b':')
        .map(|directory| {
            // POSIX: an empty element is the working directory.
            let directory = if directory.is_empty() {
                b"."
            } else {
                directory
            };
            string(&[directory, b"/", program].concat(), "the command")
        })
        .collect()
}

fn string(bytes: &[u8], what: &str) -> Result<CString, (End, String)> {
    CString::new(bytes).map_err(|_| has_zero(what))
}

fn has_zero(what: &str) -> (End, String) {
    (
        End::CommandNotExecutable,
        format!("{what} contains a zero byte"),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn check(program: &str, environment: &[&'static str], expected: &[&str]) {
        let environment: Vec<Bytes> = environment
            .iter()
            .map(|entry| Bytes::from_static(entry.as_bytes()))
            .collect();
        let found = programs(program.as_bytes(), &environment).unwrap();
        assert_eq!(
            found
                .iter()
                .map(|path| path.to_str().unwrap())
                .collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn a_program_with_a_slash_is_not_looked_for() {
        check("./run", &["PATH=/a:/b"], &["./run"]);
    }

    #[test]
    fn a_program_is_looked_for_in_the_path_of_the_task() {
        check(
            "run",
            &["HOME=/", "PATH=/a::/b"],
            &["/a/run", "./run", "/b/run"],
        );
        check(
            "run",
            &[],
            &["/usr/local/bin/run", "/usr/bin/run", "/bin/run"],
        );
    }

    #[test]
    fn the_last_of_several_paths_counts() {
        check("run", &["PATH=/a", "PATH=/b"], &["/b/run"]);
    }
}
