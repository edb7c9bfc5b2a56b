//! Counts the CPU time of a command and all that it starts.
//!
//! The kernel adds a process's time to that of the process which waits for it. A detached grid has no such parent, so the
//! command runs below `xtask measure`, which adopts its orphans.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    sync::Mutex,
    time::Duration,
};

use anyhow::Context;
use rustix::process::{Pid, WaitOptions, getpid, wait};

/// What a shell adds to the number of the signal that has ended a command.
const SIGNAL_EXIT_BASE: i32 = 128;

/// The sum of the CPU times of some commands.
#[derive(Default)]
pub struct CpuMeter(Mutex<Duration>);

impl CpuMeter {
    /// Calls `run` with a command that starts the same program, with the same arguments, variables and directory, and
    /// adds its time. Other settings, such as `env_clear`, are lost. A command that is killed adds nothing.
    pub fn measure<T>(
        &self,
        command: &Command,
        run: impl FnOnce(&mut Command) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let report = tempfile::NamedTempFile::new()?;
        let result = run(&mut below_xtask(command, report.path())?);

        let milliseconds = fs::read_to_string(report)?.parse().unwrap_or(0);
        *self.0.lock().expect("steps don't panic") += Duration::from_millis(milliseconds);
        result
    }

    /// The time of the commands that have ended.
    pub fn total(&self) -> Duration {
        *self.0.lock().expect("steps don't panic")
    }
}

fn below_xtask(command: &Command, report: &Path) -> anyhow::Result<Command> {
    // Another build may have replaced the file of this program.
    let xtask = if cfg!(target_os = "linux") {
        PathBuf::from("/proc/self/exe")
    } else {
        env::current_exe()?
    };
    let mut measured = Command::new(xtask);
    measured.arg("measure").arg(report).arg("--");
    measured.arg(command.get_program()).args(command.get_args());

    for (name, value) in command.get_envs() {
        match value {
            Some(value) => measured.env(name, value),
            None => measured.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        measured.current_dir(directory);
    }
    Ok(measured)
}

/// `xtask measure`: runs a command, writes its CPU time to `report` in milliseconds, and returns its exit code.
pub fn run(report: &Path, command: &[OsString]) -> anyhow::Result<ExitCode> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;

    let (program, arguments) = command.split_first().context("there is no command")?;
    let child = Command::new(program).args(arguments).spawn();
    let child = child.with_context(|| format!("can't run {}", program.display()))?;

    let status = loop {
        match rustix::io::retry_on_intr(|| wait(WaitOptions::empty()))? {
            Some((pid, status)) if pid == Pid::from_child(&child) => break status,
            _ => {}
        }
    };
    let time = of_ended_children().unwrap_or_default();
    fs::write(report, time.as_millis().to_string())?;

    let by_signal = || SIGNAL_EXIT_BASE + status.terminating_signal().unwrap_or_default();
    let code = status.exit_status().unwrap_or_else(by_signal);
    Ok(ExitCode::from(code as u8))
}

/// The CPU time of all processes that this one has waited for, with their descendants; `None` without `/proc`.
pub fn of_ended_children() -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", getpid().as_raw_nonzero())).ok()?;
    // `cutime` and `cstime` are fields 16 and 17 in proc_pid_stat(5). The name, field 2, may contain anything.
    let (_, after_name) = stat.rsplit_once(") ")?;
    let fields = after_name.split(' ').skip(13).take(2);
    let ticks: Option<u64> = fields.map(|field| field.parse::<u64>().ok()).sum();

    let ticks_per_second = rustix::param::clock_ticks_per_second();
    Some(Duration::from_millis(ticks? * 1_000 / ticks_per_second))
}
