//! The size limit of a command. A larger command would never reach the other members, and would block the log.

use proto::internal::{Command, Refusal, command::Command as Kind};

use crate::{limits, refusal::invalid};

/// The refusal for an oversized command, which names its largest field.
pub(super) fn too_large(command: &Command, bytes: usize) -> Option<Refusal> {
    if bytes <= limits::MAX_COMMAND_BYTES {
        return None;
    }
    let command = command.command.as_ref()?;
    let request = match command {
        Kind::StreamJobs(stream) => stream.request.as_ref(),
        command => scheduler::request_of(command),
    };
    let (field, hint) = match request {
        Some(request) if request.id.len() > scheduler::limits::REQUEST_ID_BYTES => {
            ("request_id", "use a short one, such as a UUID")
        }
        _ => largest_field(command),
    };
    let message = format!(
        "the request takes {bytes} bytes in the log, {} at most",
        limits::MAX_COMMAND_BYTES
    );
    Some(invalid(field, message, hint))
}

/// The field that makes a command of this kind large, and a hint for the caller.
fn largest_field(command: &Kind) -> (&'static str, &'static str) {
    match command {
        Kind::SubmitJobs(_) | Kind::StreamJobs(_) => (
            "specs",
            "split the submit; put large scripts and tables on S3",
        ),
        Kind::PutBlob(_) => ("data", "split it into several blobs"),
        Kind::CancelTasks(_) | Kind::RetryTasks(_) | Kind::RequeueTasks(_) => {
            ("ranges", "name fewer tasks in one call")
        }
        Kind::OpenSession(_) | Kind::ResumeSession(_) => {
            ("labels", "give the worker fewer and shorter labels")
        }
        Kind::WorkerReport(_) => ("report", "send fewer items in one report"),
        Kind::DrainWorker(_) | Kind::SetCordon(_) => ("reason", "shorten it"),
        Kind::RegisterDefinition(_) => ("body", "shorten it"),
        Kind::SetQuota(_) => ("owner", "shorten it"),
        Kind::CreateQueue(_) | Kind::SetQueue(_) | Kind::DeleteQueue(_) | Kind::SetLicense(_) => {
            ("name", "shorten it")
        }
        // Other commands hold only numbers, or data that the leader bounds.
        _ => ("", "ask for less at once"),
    }
}
