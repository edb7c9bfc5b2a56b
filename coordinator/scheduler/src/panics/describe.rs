//! Commands and jobs in words, for an operator's log. They name no command line, variable, URL or token, and users' text
//! is escaped and cut.

use proto::internal::command::Command;

use crate::{State, name_of, request_of};

/// The most characters of a name or request id.
const MAX_NAME_CHARS: usize = 128;
/// The most characters of a panic's own message.
const MAX_MESSAGE_CHARS: usize = 300;

/// A command's kind, its subject and its caller.
pub(super) fn command(state: &State, command: &Command) -> String {
    let mut text = name_of(command).to_owned();

    if let Some(subject) = subject(state, command) {
        text += &format!(" for {subject}");
    }

    let request = match command {
        Command::StreamJobs(stream) => stream.request.as_ref(),
        other => request_of(other),
    };
    if let Some(request) = request {
        text += &format!(", sent by {}", quoted(&request.owner));
        if !request.id.is_empty() {
            text += &format!(" as request {}", quoted(&request.id));
        }
    }
    text
}

fn subject(state: &State, command: &Command) -> Option<String> {
    let worker = |session: u64| format!("worker {}", quoted(&state.worker_of(session)));

    let subject = match command {
        Command::SubmitJobs(submit) => match submit.jobs.as_slice() {
            [] => return None,
            [only] => format!("a new job {}", quoted(&only.name)),
            [first, ..] => format!("new jobs, the first named {}", quoted(&first.name)),
        },
        Command::CancelTasks(cancel) => job(state, cancel.job_id),
        Command::RetryTasks(retry) => job(state, retry.job_id),
        Command::RequeueTasks(requeue) => job(state, requeue.job_id),
        Command::SetHold(hold) => job(state, hold.job_id),
        Command::SetJob(set) => job(state, set.job_id),
        Command::RemoveJob(remove) => job(state, remove.job_id),
        Command::FireSchedule(fire) => format!("schedule {}", quoted(&fire.name)),
        Command::OpenSession(open) => format!("worker {}", quoted(&open.worker)),
        Command::WorkerReport(report) => worker(report.session),
        Command::ExpireSession(expire) => worker(expire.session),
        Command::DeclarePool(declare) => format!("pool {}", quoted(&declare.name)),
        _ => return None,
    };
    Some(subject)
}

/// A job's id, and its name and owner if it is in the state.
pub(super) fn job(state: &State, id: u64) -> String {
    let Some(job) = state.jobs.get(id) else {
        return format!("job {id}");
    };

    let name = quoted(job.text.name());
    let owner = quoted(&job.settings.owner);
    format!("job {id} {name} of {owner}")
}

/// A clause about the job that was looked up last before a panic; empty if there is none.
pub(super) fn last_used(state: &State, id: Option<u64>) -> String {
    match id {
        Some(id) => format!(", while at {},", job(state, id)),
        None => String::new(),
    }
}

/// A panic's own message, on one line.
pub(super) fn message(text: &str) -> String {
    printable(text, MAX_MESSAGE_CHARS)
}

fn quoted(name: &str) -> String {
    format!("`{}`", printable(name, MAX_NAME_CHARS))
}

fn printable(text: &str, max_chars: usize) -> String {
    text.chars()
        .take(max_chars)
        .map(|one| if one.is_control() { ' ' } else { one })
        .collect()
}
