//! The text of `millgrid --help`: all commands on one screen, grouped by purpose.

use clap::{Command, builder::StyledStr};

/// The width of the column of names.
const NAME_COLUMNS: usize = 22;

const FOOTER: &str = "\
`millgrid COMMAND -h` shows examples and options. 42.7 is task 7 of job 42.
`millgrid --help --all` describes each command and the global options.";

/// Commands under one heading.
pub struct Group {
    heading: &'static str,
    pub rows: &'static [Row],
}

/// One line: a command, or a few related ones.
pub struct Row {
    /// The commands' names, separated by `, `.
    pub names: &'static str,
    pub purpose: &'static str,
}

const fn row(names: &'static str, purpose: &'static str) -> Row {
    Row { names, purpose }
}

/// Every visible command is in exactly one row.
#[rustfmt::skip]
pub const GROUPS: &[Group] = &[
    Group {
        heading: "Daily work",
        rows: &[
            row("submit", "Submit a job, an array or a sweep, and print its ID"),
            row("run", "Run a job and stream its output"),
            row("ls", "List your unfinished jobs, or with -a all jobs"),
            row("show", "Show a job's progress and its tasks"),
            row("logs", "Print the output of tasks"),
            row("explain", "Explain why a job is waiting or why it failed"),
            row("wait", "Wait for jobs to finish"),
            row("cancel", "Cancel jobs or tasks"),
            row("retry", "Run tasks again, with new code or resources if needed"),
            row("fetch, table", "Download a job's results; compare its metrics"),
            row("top, ui", "Watch the grid in a terminal, or in your browser"),
            row("job", "Manage submitted jobs, their events and reports"),
            row("task", "Inspect a task (ps, usage) or enter it (exec, forward)"),
            row("schedule", "Manage jobs that run at the times of a cron expression"),
            row("cp, folders, storage", "Copy files to and from S3; show prefixes and quotas"),
            row("progress, notify", "Report progress or a message from inside a task"),
        ],
    },
    Group {
        heading: "Start or join a grid",
        rows: &[
            row("dev", "Run a complete grid on this machine"),
            row("aws", "Manage a grid on AWS, from creation to deletion"),
            row("login, logout, whoami", "Log in or out; show your identity and roles"),
            row("context, config", "Switch between grids; show your settings"),
            row("doctor, support-bundle", "Check the grid; collect facts for a bug report"),
        ],
    },
    Group {
        heading: "Operate a grid",
        rows: &[
            row("queue, license, budget", "Share capacity, licenses and money between users"),
            row("worker, pool", "Manage workers and autoscaling"),
            row("token, role, secret", "Control who may log in, and what they may use"),
            row("cluster, accounting", "Manage coordinators, backups and the job database"),
        ],
    },
    Group {
        heading: "Other tools",
        rows: &[
            row("slurm, batch", "Use Slurm's commands or the AWS Batch API on the grid"),
            row("completions, man", "Generate shell completions or man pages"),
            row("schema, version", "Print the JSON Schema of job files, or the version"),
        ],
    },
];

/// The overview, with the description and the examples of the root command.
pub fn overview(root: &Command) -> StyledStr {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();

    let mut lines = Vec::from_iter(root.get_about().map(ToString::to_string));
    lines.push(format!(
        "{header}Usage:{header:#} millgrid [OPTIONS] <COMMAND>"
    ));

    for group in GROUPS {
        lines.push(format!("\n{header}{}:{header:#}", group.heading));
        for Row { names, purpose } in group.rows {
            lines.push(format!(
                "  {literal}{names:NAME_COLUMNS$}{literal:#}  {purpose}"
            ));
        }
    }

    if let Some(examples) = root.get_before_help() {
        lines.push(format!("\n{examples}"));
    }
    lines.push(format!("\n{FOOTER}"));

    StyledStr::from(lines.join("\n"))
}
