//! The audit trail, derived from the log so that it is the same on every member. For a call that is denied before it
//! reaches the log, the leader proposes a note.

use proto::{
    internal::{
        AllowedResponse, AuditRequest, Caller, Command, Entry, NoteRefusal, Refusal, Request,
        call_request::Request as Asked, call_response::Response, command::Command as Kind,
        stream_jobs::item::Item,
    },
    v1::Role,
};
use scheduler::{Outcome, Rejection, TOKEN, name_of, request_of};

use crate::{core::context::Context, messages::Audited, raft::proposals::Waiter, refusal::Code};

/// The audit records for the commands of an entry that callers requested.
pub(crate) fn read(
    index: u64,
    entry: &Entry,
    outcomes: &[Result<Outcome, Rejection>],
) -> Vec<Audited> {
    let asked = entry
        .commands
        .iter()
        .zip(outcomes)
        .filter_map(|(command, outcome)| {
            let command = command.command.as_ref()?;
            if let Kind::NoteRefusal(refused) = command {
                let request = refused.request.as_ref()?;
                let action = refused.call.clone();
                let target = refused.target.clone();
                return Some((request, action, target, refused.reason.clone()));
            }
            let request = match command {
                Kind::StreamJobs(stream) => stream.request.as_ref()?,
                command => request_of(command)?,
            };
            let refused = match outcome {
                Ok(Outcome::Schedule(slot)) => slot.refused.clone(),
                Ok(_) => String::new(),
                Err(rejection) => rejection.reason.to_string(),
            };
            Some((
                request,
                action(command).to_owned(),
                target(command, outcome.as_ref().ok()),
                refused,
            ))
        });
    let denied = entry
        .commands
        .iter()
        .filter_map(|command| denied_item(command.command.as_ref()?));
    let audited =
        asked
            .chain(denied)
            .map(
                |(request, action, target, refused): (&Request, _, _, _)| Audited {
                    index,
                    wall_ms: entry.wall_ms,
                    owner: request.owner.clone(),
                    from: request.from.clone(),
                    request_id: request.id.clone(),
                    action,
                    target,
                    refused,
                },
            );
    audited.collect()
}

/// The audit name of a command; a command that both grants and revokes has two names.
fn action(command: &Kind) -> &'static str {
    match command {
        Kind::SetRole(set) if set.revoked => "RevokeRole",
        Kind::SetSecret(set) if set.revoked => "RevokeSecret",
        Kind::SetRevocation(set) if set.lifted => "LiftRevocation",
        Kind::ShareDefinition(share) if !share.shared => "UnshareDefinition",
        command => name_of(command),
    }
}

fn target(command: &Kind, outcome: Option<&Outcome>) -> String {
    match (outcome, command) {
        (
            Some(Outcome::Jobs {
                first, count: 1, ..
            }),
            _,
        ) => format!("job {first}"),
        (Some(Outcome::Jobs { first, count, .. }), _) => {
            format!("jobs {first} to {}", first + u64::from(*count) - 1)
        }
        (Some(Outcome::Job(job)), Kind::RetryTasks(retry)) if retry.change.is_some() => {
            format!("job {job} with a new spec")
        }
        (Some(Outcome::Job(job) | Outcome::Cancelled { job, .. }), _) => format!("job {job}"),
        (Some(Outcome::Worker(name)), _) => format!("worker {name}"),
        (Some(Outcome::Queue(name)), _) => format!("queue {name}"),
        (Some(Outcome::Pool(name)), _) => format!("pool {name}"),
        (Some(Outcome::Definition(id)), _) => {
            format!("definition {}:{} of {}", id.name, id.revision, id.owner)
        }
        (Some(Outcome::License(name)), _) => format!("license {name}"),
        (Some(Outcome::Token(id)), Kind::CreateToken(create)) if !create.name.is_empty() => {
            format!("token {id} for {TOKEN}{}", create.name)
        }
        (Some(Outcome::Token(id)), _) => format!("token {id}"),
        (Some(Outcome::Revocation(subject)), _) => subject.clone(),
        (Some(Outcome::Secret(grant)), _) => {
            format!("{} {} {}", grant.source, grant.owner, grant.queue)
                .trim_end()
                .to_owned()
        }
        (Some(Outcome::Role(binding)), _) => format!(
            "{} {} {}",
            binding.subject,
            binding.role().as_str_name(),
            binding.queue
        )
        .trim_end()
        .to_owned(),
        (Some(Outcome::Schedule(run)), Kind::FireSchedule(fire)) if run.first_job > 0 => {
            format!("schedule {} job {}", fire.name, run.first_job)
        }
        (_, Kind::FireSchedule(asked)) => format!("schedule {}", asked.name),
        (_, Kind::SetSchedule(asked)) => format!("schedule {}", asked.name),
        (_, Kind::ResumeSchedule(asked)) => format!("schedule {}", asked.name),
        (_, Kind::BackfillSchedule(asked)) => format!("schedule {}", asked.name),
        (_, Kind::PauseSchedule(asked)) => format!("schedule {} of {}", asked.name, asked.owner),
        (_, Kind::DeleteSchedule(asked)) => format!("schedule {} of {}", asked.name, asked.owner),
        (_, Kind::SetBudget(asked)) => format!("budget {:.128}", asked.name),
        (_, Kind::DeleteBudget(asked)) => format!("budget {:.128}", asked.name),
        (_, Kind::CancelTasks(asked)) => format!("job {}", asked.job_id),
        (_, Kind::RetryTasks(asked)) => format!("job {}", asked.job_id),
        (_, Kind::RequeueTasks(asked)) => format!("job {}", asked.job_id),
        (_, Kind::SetHold(asked)) => format!("job {}", asked.job_id),
        (_, Kind::RemoveJob(asked)) => format!("job {}", asked.job_id),
        (_, Kind::SetJob(asked)) => format!("job {}", asked.job_id),
        _ => String::new(),
    }
}

/// A line for the first job of a stream's message that its owner had no right to submit.
fn denied_item(command: &Kind) -> Option<(&Request, String, String, String)> {
    let Kind::StreamJobs(stream) = command else {
        return None;
    };
    stream
        .items
        .iter()
        .zip(0..)
        .find_map(|(item, position)| match &item.item {
            Some(Item::Refusal(why)) if why.code == Code::PermissionDenied as i32 => {
                let target = format!("item {}", stream.first_sequence.saturating_add(position));
                Some((
                    stream.request.as_ref()?,
                    name_of(command).to_owned(),
                    target,
                    why.reason.clone(),
                ))
            }
            _ => None,
        })
}

/// Puts a refusal into the log, within the caller's budget.
pub(crate) fn note_refusal(
    context: &mut Context,
    caller: &Caller,
    (call, asked): (&str, &Asked),
    jobs: &[u64],
    refused: &Refusal,
) {
    let call = match asked {
        Asked::CheckAdmin(check) if !check.call.is_empty() => &check.call,
        Asked::FindResults(_) => "ListResults",
        Asked::AllowDeleteResults(_) => "DeleteResults",
        _ => call,
    };
    if context.may_note(&caller.name) {
        let target = jobs
            .first()
            .map(|job| format!("job {job}"))
            .unwrap_or_default();
        note(
            context,
            caller,
            request_id(asked),
            call,
            &target,
            &refused.reason,
        );
    }
}

/// Logs a login by AWS or OIDC within the caller's budget. Admitted workers are skipped: they would exhaust it.
pub(crate) fn note_login(context: &mut Context, caller: &Caller, refused: Option<&Refusal>) {
    if (caller.role() == Role::Client || refused.is_some()) && context.may_note(&caller.name) {
        note(
            context,
            caller,
            "",
            "IssueCertificate",
            "",
            refused.map_or("", |refused| &refused.reason),
        );
    }
}

/// Puts an admin's call into the log that a front has answered by itself.
pub(crate) fn note_call(context: &mut Context, asked: AuditRequest) -> Response {
    note(
        context,
        &asked.caller.unwrap_or_default(),
        "",
        &asked.call,
        &asked.target,
        &asked.reason,
    );
    Response::Allowed(AllowedResponse {})
}

/// Puts a call that makes no command of its own into the log. An empty `reason` means that it was accepted.
pub(crate) fn note(
    context: &mut Context,
    caller: &Caller,
    id: &str,
    call: &str,
    target: &str,
    reason: &str,
) {
    // The caller chose these texts, and nothing has validated them.
    let cut = |text: &str| {
        text.chars()
            .take(proto::limits::NAME_BYTES)
            .filter(|one| !one.is_control())
            .collect()
    };
    let request = Request {
        owner: caller.name.clone(),
        from: caller.address.clone(),
        id: cut(id),
        ..Request::default()
    };
    let note = NoteRefusal {
        request: Some(request),
        call: call.to_owned(),
        target: cut(target),
        reason: reason.to_owned(),
    };
    // The note is dropped under older rules, and when the queue of proposals is full: work goes first.
    let _ = context.propose(Kind::NoteRefusal(note), Waiter::Nobody);
}

fn request_id(asked: &Asked) -> &str {
    macro_rules! of {
        ($($call:ident)*) => {
            match asked {
                $(Asked::$call(asked) => &asked.request_id,)*
                _ => "",
            }
        };
    }
    of!(SubmitJob SubmitJobs CancelJob RetryJob RequeueJob HoldJob ReleaseJob SetJob RemoveJob CreateQueue SetQueue DeleteQueue
        SetQuota SetFairShare SetLicense SetHistory CreateToken RevokeToken SetRole SetRevocation SetSecret DrainWorker
        CordonWorker UncordonWorker SetPool DeletePool SetSchedule PauseSchedule ResumeSchedule RunSchedule
        BackfillSchedule DeleteSchedule SetBudget DeleteBudget RegisterDefinition DeregisterDefinition ShareDefinition)
}

/// Whether anybody asked for any of these commands.
pub(crate) fn is_of_people(commands: &[Command]) -> bool {
    let asked = |command: &Command| match &command.command {
        Some(Kind::StreamJobs(_) | Kind::NoteRefusal(_)) => true,
        Some(command) => request_of(command).is_some(),
        None => false,
    };
    commands.iter().any(asked)
}
