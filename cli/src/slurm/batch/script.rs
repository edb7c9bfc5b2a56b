//! The script of a job: a file, standard input, or one command.

use std::path::Path;

use cli_base::{failure::Failure, local::files};
use submission::sbatch::getopt::ParsedArgs;

use super::super::wrapper;

/// A script, and the default name of its job.
#[derive(Debug)]
pub struct Script {
    /// The file's name.
    pub name: String,
    /// The content that is run.
    pub body: Vec<u8>,
    /// The script's arguments.
    pub arguments: Vec<String>,
}

/// Reads the script from `--wrap`, a file or standard input.
pub fn read(given: &mut ParsedArgs) -> Result<Script, Failure> {
    let mut words = std::mem::take(&mut given.words).into_iter();
    let path = words.next();

    let (name, body) = match (given.take("wrap"), path) {
        (Some(_), Some(_)) => {
            let message = "Script arguments are not permitted with --wrap option";
            return Err(Failure::usage("", message));
        }
        (Some(command), None) => return Ok(wrapped(&command)),
        (None, Some(path)) => read_file(&path)?,
        (None, None) => ("sbatch".to_owned(), read_stdin()?),
    };

    check(&body)?;
    Ok(Script {
        name,
        body,
        arguments: words.collect(),
    })
}

fn wrapped(command: &str) -> Script {
    let body = format!("#!/bin/sh\n# This script was created by sbatch --wrap.\n\n{command}\n\n");
    Script {
        name: "wrap".to_owned(),
        body: body.into_bytes(),
        arguments: Vec::new(),
    }
}

/// A file's name without its directory, and its content.
fn read_file(path: &str) -> Result<(String, Vec<u8>), Failure> {
    let body = files::read_bounded(Some(Path::new(path)), wrapper::MAX_FILE_BYTES)
        .map_err(|error| Failure::usage("", format!("Unable to open file {path}: {error}")))?;

    let name = Path::new(path).file_name().and_then(|name| name.to_str());
    Ok((name.unwrap_or(path).to_owned(), body))
}

fn read_stdin() -> Result<Vec<u8>, Failure> {
    files::read_bounded(None, wrapper::MAX_FILE_BYTES)
        .map_err(|error| Failure::usage("", format!("Unable to read the script: {error}")))
}

fn check(body: &[u8]) -> Result<(), Failure> {
    if body.len() > wrapper::MAX_FILE_BYTES {
        return Err(Failure::usage(
            "",
            format!(
                "the script has more than {} KiB",
                wrapper::MAX_FILE_BYTES >> 10
            ),
        )
        .hint("move the code into a program that is installed on the workers"));
    }
    if !body.starts_with(b"#!") {
        let message = "This does not look like a batch script.  The first line must start with #! followed by the path to an \
                       interpreter.";
        return Err(Failure::usage("", message).hint("For instance: #!/bin/sh"));
    }
    if body.windows(2).any(|pair| pair == b"\r\n") {
        return Err(Failure::usage(
            "",
            "Batch script contains DOS line breaks (\\r\\n) instead of expected UNIX line breaks (\\n).",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_slurm_would_not_run_is_refused() {
        for (body, expected) in [
            (&b"#!/bin/sh\necho\n"[..], None),
            (b"echo\n", Some("does not look like a batch script")),
            (b"", Some("does not look like a batch script")),
            (b"#!/bin/sh\r\necho\r\n", Some("DOS")),
        ] {
            let found = check(body).err().map(|failure| failure.to_string());
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            assert!(
                found
                    .zip(expected)
                    .is_none_or(|(found, expected)| found.contains(expected))
            );
        }
    }
}
