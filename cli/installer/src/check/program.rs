//! Runs `millgrid` as a child process, so that a check takes the same path as a user's command.

use std::{
    env, io,
    path::absolute,
    process::{Output, Stdio},
    time::Duration,
};

use tempfile::TempDir;
use tokio::process::Command;

use super::verdict::{Problem, Verdict, require};
use crate::connection::Connection;

/// The lines at the end of a command's errors that a finding quotes.
const QUOTED_LINES: usize = 3;

/// One run of `millgrid` that knows only this grid: none of the user's contexts, queues and default options apply.
pub struct Program {
    /// The command, without its arguments.
    pub command: Command,
    _home: TempDir,
}

/// A command that has ended.
pub struct Finished(Output);

impl Program {
    /// A command with the connection's identity, which gives up after `limit`.
    pub async fn new(connection: &Connection, limit: Duration) -> Verdict<Self> {
        let endpoints = connection.urls().await?.join(",");
        Self::with_endpoints(&endpoints, connection.files(), limit).map_err(cannot_run)
    }

    fn with_endpoints(
        endpoints: &str,
        files: &client::CertificateFiles,
        limit: Duration,
    ) -> io::Result<Self> {
        let home = tempfile::tempdir()?;
        let mut command = Command::new(env::current_exe()?);
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("MILLGRID_") || text.starts_with("XDG_") {
                command.env_remove(&name);
            }
        }

        command
            .env("HOME", home.path())
            .env("MILLGRID_ENDPOINT", endpoints)
            .env("MILLGRID_CA", absolute(&files.ca)?)
            .env("MILLGRID_CERT", absolute(&files.cert)?)
            .env("MILLGRID_KEY", absolute(&files.key)?)
            .env("MILLGRID_TIMEOUT", format!("{}s", limit.as_secs().max(1)));
        // Ctrl-C must reach only the parent, which would otherwise record the child's end as a failed check.
        command
            .current_dir(home.path())
            .stdin(Stdio::null())
            .process_group(0)
            .kill_on_drop(true);
        Ok(Self {
            command,
            _home: home,
        })
    }

    /// Runs the command to its end.
    pub async fn run(mut self, arguments: &[&str]) -> Verdict<Finished> {
        let output = self.command.args(arguments).output().await;
        output.map(Finished).map_err(cannot_run)
    }
}

impl Finished {
    /// Fails with the command's last words unless it has succeeded.
    pub fn succeeded(&self) -> Verdict {
        let status = self.0.status;
        let otherwise = format!("`millgrid` ended with {status}: {}", self.last_errors());
        require(status.success(), otherwise)
    }

    /// The standard output, trimmed.
    pub fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.0.stdout).trim().to_owned()
    }

    /// The last lines of the standard error, as one.
    pub fn last_errors(&self) -> String {
        let text = String::from_utf8_lossy(&self.0.stderr);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(QUOTED_LINES)..].join("; ")
    }
}

fn cannot_run(error: io::Error) -> Problem {
    Problem::Failed(format!("can't run `millgrid` on this machine: {error}"))
}
