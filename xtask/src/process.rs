//! Running other programs, so that none outlives a Ctrl-C.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, IsTerminal, Read, Seek},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, ExitCode, ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process_group};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The interval between progress lines of a build when cargo's bar is not shown.
const PROGRESS: Duration = Duration::from_secs(30);

/// Whether the user asked to stop.
#[derive(Clone, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Takes over SIGINT and SIGTERM.
    pub fn register() -> io::Result<Self> {
        let asked = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGINT, Arc::clone(&asked))?;
        signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&asked))?;
        Ok(Self(asked))
    }

    /// An error if the user asked to stop.
    pub fn check(&self) -> anyhow::Result<()> {
        if self.0.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        Ok(())
    }
}

/// Replaces this process with `command`.
pub fn replace(mut command: Command) -> anyhow::Result<ExitCode> {
    let error = command.exec();
    Err(error).with_context(|| format!("can't run {}", command.get_program().display()))
}

/// Runs with the caller's own output; whether it succeeded.
pub fn run(command: &mut Command, interrupt: &Interrupt) -> anyhow::Result<bool> {
    let group = Group::spawn(command.stdin(Stdio::null()))?;
    group
        .wait(interrupt, None)
        .map(|ended| ended == Ended::Success)
}

/// Like `run`, for a build. Cargo shows its bar on a terminal alone; elsewhere a line says now and then how far it is.
pub fn run_cargo(build: &mut Command, interrupt: &Interrupt) -> anyhow::Result<bool> {
    if io::stderr().is_terminal() {
        run(build, interrupt)
    } else {
        run_cargo_with_lines(build, interrupt)
    }
}

/// Like [`run_cargo`], but never with the bar, for a build beside which others print.
pub fn run_cargo_with_lines(build: &mut Command, interrupt: &Interrupt) -> anyhow::Result<bool> {
    build.env("CARGO_TERM_COLOR", "never");
    build
        .env("CARGO_TERM_PROGRESS_WHEN", "always")
        .env("CARGO_TERM_PROGRESS_WIDTH", "80");
    let mut group = Group::spawn(build.stdin(Stdio::null()).stderr(Stdio::piped()))?;
    let stderr = group.child.stderr.take().context("cargo has no stderr")?;
    let reader = thread::spawn(move || {
        let mut told = Instant::now();
        // Each bar ends with a carriage return, so that the next one is drawn over it.
        for drawn in BufReader::new(stderr).split(b'\r').map_while(Result::ok) {
            for line in String::from_utf8_lossy(&drawn).lines() {
                match progress(line) {
                    None if matches!(
                        line.split_whitespace().next(),
                        None | Some("Compiling" | "Downloaded" | "Downloading")
                    ) => {}
                    None => eprintln!("{line}"),
                    Some((done, all)) if told.elapsed() > PROGRESS => {
                        eprintln!("  built  {done} of {all} parts");
                        told = Instant::now();
                    }
                    Some(_) => {}
                }
            }
        }
    });
    let ended = group.wait(interrupt, None)?;
    reader
        .join()
        .ok()
        .context("cargo's output can't be shown")?;
    Ok(ended == Ended::Success)
}

/// The counts in cargo's bar: `    Building [==>      ] 12/470: serde, syn`.
fn progress(line: &str) -> Option<(&str, &str)> {
    let (_, counts) = line
        .trim_start()
        .strip_prefix("Building [")?
        .split_once("] ")?;
    counts.split(':').next()?.split_once('/')
}

/// A program's output, and its exit code if no signal ended it.
#[derive(Debug)]
pub struct Captured {
    /// The exit code; `None` if a signal ended the program.
    pub code: Option<i32>,
    /// The whole standard output.
    pub stdout: String,
    /// The whole standard error.
    pub stderr: String,
}

impl Captured {
    /// Stdout as one document.
    pub fn json(&self) -> anyhow::Result<serde_json::Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("no JSON: {}", self.stdout))
    }
}

/// Runs with output and errors kept.
pub fn capture(command: &mut Command, interrupt: &Interrupt) -> anyhow::Result<Captured> {
    interrupt.check()?;
    let mut stdout = tempfile::tempfile()?;
    let mut stderr = tempfile::tempfile()?;
    command
        .stdin(Stdio::null())
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?);
    let mut group = Group::spawn(command)?;
    let code = group
        .status(interrupt, None)?
        .and_then(|status| status.code());
    let read = |file: &mut File| {
        let mut bytes = Vec::new();
        file.seek(io::SeekFrom::Start(0))?;
        file.read_to_end(&mut bytes)?;
        Ok::<_, io::Error>(String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok(Captured {
        code,
        stdout: read(&mut stdout)?,
        stderr: read(&mut stderr)?,
    })
}

/// The standard output of a program that must succeed; the error has its standard error.
pub fn output(command: &mut Command, interrupt: &Interrupt) -> anyhow::Result<String> {
    let captured = capture(command, interrupt)?;
    if captured.code != Some(0) {
        bail!(
            "`{}` failed: {}",
            command.get_program().display(),
            captured.stderr.trim()
        );
    }
    Ok(captured.stdout)
}

/// The outcome of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The program ended with exit code 0.
    Success,
    /// The program ended with another code, or by a signal.
    Failure,
    /// The program exceeded its time limit and was killed.
    TimeLimit,
}

/// Runs with output and errors in a file; what it wrote is returned.
pub fn run_into(
    command: &mut Command,
    log: &Path,
    limit: Duration,
    interrupt: &Interrupt,
) -> anyhow::Result<(Ended, String)> {
    let file = File::create(log).with_context(|| format!("can't write {}", log.display()))?;
    command
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file);
    let ended = Group::spawn(command)?.wait(interrupt, Some(limit))?;
    let text = std::fs::read(log).with_context(|| format!("can't read {}", log.display()))?;
    Ok((ended, String::from_utf8_lossy(&text).into_owned()))
}

/// A program with a process group of its own, which is killed as a whole when this is dropped.
struct Group {
    child: Child,
    ended: bool,
}

impl Group {
    fn spawn(command: &mut Command) -> anyhow::Result<Self> {
        let program = command.get_program().to_owned();
        let child = command
            .process_group(0)
            .spawn()
            .with_context(|| format!("can't run {}", program.display()))?;
        Ok(Self {
            child,
            ended: false,
        })
    }

    fn wait(mut self, interrupt: &Interrupt, limit: Option<Duration>) -> anyhow::Result<Ended> {
        Ok(match self.status(interrupt, limit)? {
            Some(status) if status.success() => Ended::Success,
            Some(_) => Ended::Failure,
            None => Ended::TimeLimit,
        })
    }

    /// Waits for the exit status; `None` if `limit` passes first.
    fn status(
        &mut self,
        interrupt: &Interrupt,
        limit: Option<Duration>,
    ) -> anyhow::Result<Option<ExitStatus>> {
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                self.ended = true;
                return Ok(Some(status));
            }
            interrupt.check()?;
            if limit.is_some_and(|limit| start.elapsed() > limit) {
                return Ok(None);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        // An error means that the group is gone already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_of_cargo_is_told_from_what_else_it_says() {
        assert_eq!(
            progress("    Building [==>      ] 12/470: serde, syn(build)   "),
            Some(("12", "470"))
        );
        assert_eq!(
            progress("    Building [=======> ] 469/470"),
            Some(("469", "470"))
        );
        assert_eq!(progress("   Compiling building v0.1.0 (/a/b)"), None);
    }
}
