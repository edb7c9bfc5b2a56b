//! The hint for a task that ended because it had no terminal.

use std::time::Duration;

use cli_base::{connection::context::Context, failure::Failure, terminal::tell};
use proto::v1::{Cause, Job, JobSpec, LogStream, ReadLogsRequest};
use tokio::time::timeout;

/// The ways in which programs complain of a missing terminal on standard error, in lower case.
const COMPLAINTS: [&str; 13] = [
    // Python's pdb, getpass and curses.
    "bdbquit",
    "getpass.py",
    "cbreak() returned err",
    "setupterm: could not find terminal",
    // The text of ENOTTY, and that of opening `/dev/tty` without a controlling terminal.
    "inappropriate ioctl for device",
    "/dev/tty: no such device or address",
    // Shells.
    "no job control",
    "can't access tty",
    // tmux, vim, top, ncurses and others.
    "not a terminal",
    "not from a terminal",
    "failed tty get",
    "error opening terminal",
    "not a tty",
];
/// The error of Python's `input()` at the end of standard input.
const END_OF_INPUT: &str = "eoferror: eof when reading a line";
/// The last words on standard output of `tty`, and of a debugger that quits without an error.
const LAST_WORDS: [&str; 2] = ["not a tty", "(Pdb)"];
/// Programs that read commands if they get no script, and exit with 0 at once if their input is empty.
const INTERPRETERS: [&str; 8] = [
    "sh", "bash", "dash", "zsh", "python", "python3", "ipython", "node",
];
/// The bytes at the end of each stream that are searched.
const TAIL_BYTES: i64 = 4 << 10;
/// The hint is skipped if the log can't be read by then.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The end of a task's log.
#[derive(Default)]
struct LogTail {
    stdout: String,
    stderr: String,
}

/// Prints the hint on stderr, if it applies to the job's command or to its first failure.
pub async fn hint(job: &Job, grid: &client::Grid, context: &Context) {
    let Some(spec) = job.spec.as_deref() else {
        return;
    };
    if context.globals.quiet || spec.terminal.is_some() {
        return;
    }

    if is_interpreter_without_input(spec) || has_failed_for_terminal(job, spec, grid).await {
        tell!("hint: the command seems to need a terminal; `millgrid run --tty` gives it one");
    }
}

fn is_interpreter_without_input(spec: &JobSpec) -> bool {
    let Some((program, arguments)) = spec.command.split_first() else {
        return false;
    };
    let name = program.rsplit('/').next().unwrap_or_default();
    let has_work = arguments
        .iter()
        .any(|argument| !["-i", "-l", "--login"].contains(&argument.as_str()));

    INTERPRETERS.contains(&name) && !has_work && spec.script.is_empty() && !spec.takes_input
}

async fn has_failed_for_terminal(job: &Job, spec: &JobSpec, grid: &client::Grid) -> bool {
    let Some(failure) = job.failures.first() else {
        return false;
    };
    if failure.cause() != Cause::ExitCode {
        return false;
    }

    let index = failure.indexes.first().copied().unwrap_or_default();
    match timeout(LOG_TIMEOUT, read_tail(job.id, index, grid)).await {
        Ok(Ok(tail)) => complains(&tail, spec.takes_input),
        Ok(Err(_)) | Err(_) => false,
    }
}

async fn read_tail(job_id: u64, index: u64, grid: &client::Grid) -> Result<LogTail, Failure> {
    let mut logs = grid.jobs().logs(ReadLogsRequest {
        job_id,
        index,
        stdout_offset: -TAIL_BYTES,
        stderr_offset: -TAIL_BYTES,
        ..ReadLogsRequest::default()
    });

    let mut tail = LogTail::default();
    while let Some(piece) = logs.next().await? {
        let text = match piece.stream {
            LogStream::Stderr => &mut tail.stderr,
            _ => &mut tail.stdout,
        };
        text.push_str(&String::from_utf8_lossy(&piece.data));
    }
    Ok(tail)
}

/// Whether a log shows that its task wanted a terminal. A task that had input may just have run out of it.
fn complains(tail: &LogTail, had_input: bool) -> bool {
    let errors = tail.stderr.to_ascii_lowercase();
    let output = tail.stdout.trim_end();

    COMPLAINTS.iter().any(|words| errors.contains(*words))
        || LAST_WORDS.iter().any(|words| output.ends_with(*words))
        || (!had_input && errors.contains(END_OF_INPUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_complaints_of_common_programs_are_recognized() {
        #[rustfmt::skip]
        let table = [
            ("", "    if self.quitting: raise BdbQuit\nbdb.BdbQuit\n", true),
            ("> <string>(2)<module>()\n(Pdb) \n", "", true),
            ("name: ", "EOFError: EOF when reading a line\n", true),
            ("", "  File \"/usr/lib/python3.11/getpass.py\", line 148, in _raw_input\nEOFError\n", true),
            ("", "_curses.error: nocbreak() returned ERR\n", true),
            ("", "bash: no job control in this shell\nexit\n", true),
            ("", "stty: 'standard input': Inappropriate ioctl for device\n", true),
            ("", "sh: 1: cannot open /dev/tty: No such device or address\n", true),
            ("", "open terminal failed: not a terminal\n", true),
            ("", "Vim: Warning: Input is not from a terminal\n", true),
            ("", "top: failed tty get\n", true),
            ("not a tty\n", "", true),
            // The error of a truncated pickle.
            ("", "EOFError: Ran out of input\n", false),
            ("not a tty\nstarting\n", "ZeroDivisionError: division by zero\n", false),
        ];

        for (stdout, stderr, expected) in table {
            let tail = LogTail {
                stdout: stdout.to_owned(),
                stderr: stderr.to_owned(),
            };
            assert_eq!(complains(&tail, false), expected, "{stdout}{stderr}");
        }
    }

    #[test]
    fn input_that_ran_out_is_not_blamed_on_the_terminal() {
        let tail = LogTail {
            stderr: "EOFError: EOF when reading a line\n".to_owned(),
            ..LogTail::default()
        };
        assert!(!complains(&tail, true));
    }

    #[test]
    fn a_shell_needs_a_terminal_only_if_it_has_nothing_else_to_read() {
        for (command, takes_input, expected) in [
            ("bash", false, true),
            ("/bin/sh -i", false, true),
            ("bash", true, false),
            ("bash job.sh", false, false),
            ("hostname", false, false),
        ] {
            let spec = JobSpec {
                command: command.split(' ').map(str::to_owned).collect(),
                takes_input,
                ..JobSpec::default()
            };
            assert_eq!(is_interpreter_without_input(&spec), expected, "{command}");
        }
    }
}
