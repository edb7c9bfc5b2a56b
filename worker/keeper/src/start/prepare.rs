//! The arguments of a new process, converted to C types in advance: nothing may allocate between clone and exec.

use std::{ffi::CString, os::raw::c_char, ptr};

use bytes::Bytes;

use crate::{
    isolation::{alias::Alias, user::Isolation},
    protocol::Spawn,
    start::error::StartError,
    system::descriptors,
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
    /// `None`: the keeper's own.
    pub open_files_limit: Option<libc::rlimit>,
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
        let length = strings.iter().map(|string| string.as_ref().len() + 1).sum();
        let mut owned = Vec::with_capacity(length);
        for string in strings {
            let string = string.as_ref();
            if string.contains(&0) {
                return None;
            }
            owned.extend_from_slice(string);
            owned.push(0);
        }

        let mut pointers = Vec::with_capacity(strings.len() + 1);
        let mut next = owned.as_ptr();
        for string in strings {
            pointers.push(next.cast());
            next = next.wrapping_add(string.as_ref().len() + 1);
        }
        pointers.push(ptr::null());

        Some(Strings { pointers, owned })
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
    pub fn new(spawn: &Spawn) -> Result<Prepared, StartError> {
        let Some(program) = spawn.argv.first().filter(|program| !program.is_empty()) else {
            return Err(StartError::not_found("the command is empty"));
        };

        spawn.check_account().map_err(StartError::not_started)?;
        let isolation = Isolation::of(spawn.isolation.as_ref());
        let has_image = spawn
            .sandbox()
            .is_some_and(|sandbox| !sandbox.root.is_empty());
        let has_sandbox_without_image = spawn.sandbox().is_some() && !has_image;
        if has_sandbox_without_image && !isolation.is_apart() {
            return Err(StartError::not_started(
                "a sandbox needs a user other than root",
            ));
        }

        let programs = programs(program, &spawn.env)?;
        let arguments = Strings::new(&spawn.argv).ok_or_else(|| has_zero("an argument"))?;
        let environment =
            Strings::new(&spawn.env).ok_or_else(|| has_zero("an environment variable"))?;
        let directory = string(spawn.directory.as_bytes(), "the directory")?;
        let alias = Alias::of(spawn.isolation.as_ref()).map_err(|error| {
            StartError::cannot_make("user namespace for the image's user", error)
        })?;

        let open_files_limit = if has_image {
            descriptors::limit_in_image()
        } else {
            descriptors::limit().copied()
        };

        Ok(Prepared {
            programs,
            arguments,
            environment,
            directory,
            isolation,
            alias,
            open_files_limit,
            has_terminal: false,
        })
    }

    /// The program as the user named it.
    pub fn command(&self) -> &[u8] {
        self.arguments.first()
    }
}

/// The files that `program` may be: itself if it has a slash, else one in each directory of the task's PATH.
fn programs(program: &[u8], environment: &[Bytes]) -> Result<Vec<CString>, StartError> {
    if program.contains(&b'/') {
        return Ok(vec![string(program, "the command")?]);
    }

    let last_path = environment
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix(b"PATH="));
    let path = last_path.unwrap_or(DEFAULT_PATH);

    let mut candidates = Vec::new();
    for element in path.split(|byte| *byte == b':') {
        // POSIX: an empty element is the working directory.
        let directory = if element.is_empty() { b"." } else { element };
        let candidate = [directory, b"/", program].concat();
        candidates.push(string(&candidate, "the command")?);
    }
    Ok(candidates)
}

fn string(bytes: &[u8], what: &str) -> Result<CString, StartError> {
    CString::new(bytes).map_err(|_| has_zero(what))
}

fn has_zero(what: &str) -> StartError {
    StartError::not_executable(format!("{what} contains a zero byte"))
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
