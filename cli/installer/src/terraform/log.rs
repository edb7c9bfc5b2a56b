//! Terraform's output: one JSON event per line, among which there may be plain text.

use std::{
    path::{Path, PathBuf},
    process::ExitStatus,
};

use cli_base::failure::Failure;
use serde::Deserialize;

use crate::restrictions::Restriction;

/// The most lines of Terraform's errors that are repeated; the log has all.
const MAX_ERROR_LINES: usize = 30;

/// The output of one run.
pub struct Log {
    program: &'static str,
    path: PathBuf,
    /// The events so far.
    pub events: Vec<Event>,
    text: Vec<String>,
    unfinished_line: Vec<u8>,
    status: Option<ExitStatus>,
}

/// A line of Terraform's machine-readable UI.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Such as `apply_start`, `apply_complete`, `apply_errored` or `diagnostic`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The subject of an event about one resource.
    pub hook: Hook,
    diagnostic: Diagnostic,
}

/// An operation on a resource.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Hook {
    /// The resource.
    pub resource: Resource,
    /// Such as `create`, `update`, `delete` or `read`.
    pub action: String,
    /// The resource's ID, once it has one.
    pub id_value: String,
}

/// A resource instance.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Resource {
    /// Its address.
    pub addr: String,
    /// Such as `aws_vpc`.
    pub resource_type: String,
}

/// An error or a warning.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Diagnostic {
    severity: String,
    summary: String,
    detail: String,
    /// The resource that it is about; may be empty.
    pub address: String,
}

impl Log {
    /// An empty log, whose file is `path`.
    pub fn new(program: &'static str, path: &Path) -> Self {
        let path = path.to_owned();
        Self {
            program,
            path,
            events: Vec::new(),
            text: Vec::new(),
            unfinished_line: Vec::new(),
            status: None,
        }
    }

    /// Takes more output, and returns the events that it completes.
    pub fn extend(&mut self, bytes: &[u8]) -> &[Event] {
        let known = self.events.len();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished_line.extend(piece);
            if piece.ends_with(b"\n") {
                let line = std::mem::take(&mut self.unfinished_line);
                match serde_json::from_slice(&line) {
                    Ok(event) => self.events.push(event),
                    Err(_) => self
                        .text
                        .push(String::from_utf8_lossy(&line).trim_end().to_owned()),
                }
            }
        }
        &self.events[known..]
    }

    /// Records how the run ended.
    pub fn ended(mut self, status: ExitStatus) -> Self {
        self.extend(b"\n");
        Self {
            status: Some(status),
            ..self
        }
    }

    /// The errors that Terraform reported.
    pub fn errors(&self) -> impl Iterator<Item = &Diagnostic> {
        self.events
            .iter()
            .map(|event| &event.diagnostic)
            .filter(|diagnostic| diagnostic.severity == "error")
    }

    /// Fails with Terraform's errors unless the run, of this subcommand, succeeded.
    pub fn succeeded(&self, subcommand: &str) -> Result<(), Failure> {
        let Some(status) = self.status.filter(|status| !status.success()) else {
            return Ok(());
        };
        let mut lines: Vec<String> = self.errors().flat_map(Diagnostic::lines).collect();
        if lines.is_empty() {
            let first_error = self
                .text
                .iter()
                .position(|line| line.starts_with("Error"))
                .unwrap_or(0);
            lines.extend(
                self.text[first_error..]
                    .iter()
                    .filter(|line| !line.is_empty())
                    .cloned(),
            );
        }
        let how = if lines.is_empty() {
            format!(" ({status})")
        } else {
            String::new()
        };
        let excerpt = lines
            .iter()
            .take(MAX_ERROR_LINES)
            .map(|line| format!("  {line}"))
            .collect();
        // The JSON form of a failure has no excerpt, so the message repeats the first error.
        let first = self
            .errors()
            .next()
            .map(|error| format!(": {}", error.summary.lines().next().unwrap_or_default()));
        let message = format!(
            "`{} {subcommand}` failed{how}{}",
            self.program,
            first.unwrap_or_default()
        );
        let advice = Restriction::find(&lines.join(" "))
            .map_or("fix the cause", |restriction| restriction.advice);
        Err(Failure::local(message).excerpt(excerpt).hint(format!(
            "{advice}, and run this command again, which continues where it stopped; the full log is `{}`",
            self.path.display()
        )))
    }
}

impl Event {
    /// Whether one change of the plan is done.
    pub fn is_finished_change(&self) -> bool {
        self.kind == "apply_complete" && self.hook.action != "read"
    }

    /// What Terraform is doing, for people.
    pub fn activity(&self) -> Option<String> {
        let verb = match (self.kind.as_str(), self.hook.action.as_str()) {
            ("apply_complete", "create") => "created",
            ("apply_complete", "update") => "changed",
            ("apply_complete", "delete") => "deleted",
            ("apply_progress", "create") => "creating",
            ("apply_progress", "update") => "changing",
            ("apply_progress", "delete") => "deleting",
            _ => return None,
        };
        Some(format!(
            "{verb} {}",
            short_address(&self.hook.resource.addr)
        ))
    }
}

impl Diagnostic {
    /// Its summary and detail.
    pub fn text(&self) -> String {
        format!("{} {}", self.summary, self.detail)
    }

    /// Whether it says that something doesn't exist.
    pub fn is_not_found(&self) -> bool {
        let text = self.text().to_lowercase();
        let phrases = [
            "non-existent",
            "no matching",
            "not found",
            "notfound",
            "couldn't find",
            "empty result",
            "no results",
        ];
        phrases.iter().any(|phrase| text.contains(phrase))
    }

    fn lines(&self) -> Vec<String> {
        let subject = if self.address.is_empty() {
            String::new()
        } else {
            format!("{}: ", short_address(&self.address))
        };
        let text = format!("{subject}{}\n{}", self.summary, self.detail);
        text.lines()
            .filter(|line| !line.trim().is_empty())
            .map(|line| line.replace('\t', "  "))
            .collect()
    }
}

/// An address without the words that all have in common.
pub fn short_address(address: &str) -> String {
    address
        .trim_start_matches("module.grid.")
        .replace("module.", "")
        .replace("[0]", "")
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn events_may_arrive_in_pieces_and_errors_name_their_resource() {
        let output = concat!(
            r#"{"type":"apply_complete","hook":{"resource":{"addr":"module.grid.module.network[0].aws_vpc.this"},"action":"create"}}"#,
            "\nplain text\n",
            r#"{"type":"diagnostic","diagnostic":{"severity":"error","summary":"VcpuLimitExceeded","address":"aws_x.y"}}"#,
        );
        let mut log = Log::new("tofu", Path::new("apply.log"));
        assert!(log.extend(&output.as_bytes()[..20]).is_empty());
        assert_eq!(
            log.extend(&output.as_bytes()[20..])[0].activity().unwrap(),
            "created network.aws_vpc.this"
        );
        let log = log.ended(ExitStatus::from_raw(1 << 8));
        assert_eq!(
            log.errors().flat_map(Diagnostic::lines).collect::<Vec<_>>(),
            ["aws_x.y: VcpuLimitExceeded"]
        );
        assert_eq!(
            log.succeeded("apply").unwrap_err().to_string(),
            "`tofu apply` failed: VcpuLimitExceeded"
        );
    }
}
