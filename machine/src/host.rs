//! The machine's own system: where its files are, and the programs that come with it.

use std::{
    env, fmt, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{process::Command, time::timeout};

/// The timeout of a program: enough to format a large volume, and a bound on a hung mount.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(180);

/// The system below a folder, which is `/` but for tests.
#[derive(Debug, Clone)]
pub struct Host {
    root: PathBuf,
}

/// A program with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    program: &'static str,
    arguments: Vec<String>,
}

/// The failure of an external program.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The program can't be started; most likely it isn't installed.
    #[error("can't start `{program}`: {error}; install it in the machine's image")]
    NotStarted {
        /// The program's name.
        program: &'static str,
        /// The operating system's error.
        error: io::Error,
    },
    /// The program did not exit with code 0.
    #[error("`{call}` failed: {message}")]
    Refused {
        /// The program and its arguments.
        call: Call,
        /// The last line of its output.
        message: String,
    },
    /// The program timed out and was killed.
    #[error("`{}` timed out after {} s", .0, PROGRAM_TIMEOUT.as_secs())]
    Slow(Call),
}

/// A program's output and exit code.
#[derive(Debug)]
pub struct ProgramOutput {
    /// The program's exit code; none if a signal ended it.
    pub code: Option<i32>,
    /// The program's standard output.
    pub output: String,
    error: String,
}

impl Host {
    /// The system below this folder.
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// The real location of a system file: `path` is absolute.
    pub fn at(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }
}

impl Call {
    /// A call of a program that is on the path.
    pub fn new<const N: usize>(program: &'static str, arguments: [&str; N]) -> Self {
        Self {
            program,
            arguments: arguments.map(str::to_owned).to_vec(),
        }
    }

    /// Appends arguments.
    pub fn with(mut self, more: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        self.arguments.extend(
            more.into_iter()
                .map(|argument| argument.as_ref().display().to_string()),
        );
        self
    }

    /// Runs the program; an exit code other than 0 is a failure.
    pub async fn run(&self) -> Result<(), Failed> {
        tracing::info!("{self}");
        let said = self.ask().await?;
        if said.code == Some(0) {
            return Ok(());
        }
        let lines: Vec<&str> = said
            .error
            .lines()
            .chain(said.output.lines())
            .filter(|line| !line.is_empty())
            .collect();
        Err(Failed::Refused {
            call: self.clone(),
            message: lines.last().copied().unwrap_or("no reason").to_owned(),
        })
    }

    /// Runs the program and returns its output, whatever its exit code.
    pub async fn ask(&self) -> Result<ProgramOutput, Failed> {
        let mut command = Command::new(self.program);
        // The `sbin` folders aren't on every user's PATH.
        let path = format!("{}:/usr/sbin:/sbin", env::var("PATH").unwrap_or_default());
        command
            .args(&self.arguments)
            .env("PATH", path)
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let ended = timeout(PROGRAM_TIMEOUT, command.output())
            .await
            .map_err(|_| Failed::Slow(self.clone()))?;
        let ended = ended.map_err(|error| Failed::NotStarted {
            program: self.program,
            error,
        })?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(ProgramOutput {
            code: ended.status.code(),
            output: text(&ended.stdout),
            error: text(&ended.stderr),
        })
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.program)?;
        self.arguments
            .iter()
            .try_for_each(|argument| write!(f, " {argument}"))
    }
}
