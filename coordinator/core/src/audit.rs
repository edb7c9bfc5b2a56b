//! The audit trail, derived from the log so that it is the same on every member. For a call that is denied before it
//! reaches the log, the leader proposes a note.

use proto::internal::{Caller, Command, Entry, NoteRefusal, Refusal, Request, command::Command as Kind};
use scheduler::{Outcome, Rejection, name_of, request_of};

use crate::{core::desk::Desk, limits, proposals::Waiter};

/// One audited request. It holds no secret: no command line, environment, script or token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audited {
    /// Index of the log entry.
    pub index: u64,
    /// The leader's wall clock, milliseconds since the Unix epoch.
    pub wall_ms: i64,
    /// The name in the caller's certificate.
    pub owner: String,
    /// The caller's address; empty if unknown.
    pub from: String,
    /// The request id; empty if there was none.
    pub request_id: String,
    /// E.g. `CancelTasks`.
    pub action: String,
    /// What it was done to, e.g. `job 41`; may be empty.
    pub target: String,
    /// The stable reason code of the refusal; empty if the request was accepted.
    pub refused: String,
}

/// The audit records for the commands of an entry that callers requested.
pub(crate) fn read(index: u64, entry: &Entry, outcomes: &[Result<Outcome, Rejection>]) -> Vec<Audited> {
    let asked = entry.commands.iter().zip(outcomes).filter_map(|(command, outcome)| {
        let command = command.command.as_ref()?;
        if let Kind::NoteRefusal(refused) = command {
            let request = refused.request.as_ref()?;
            let (action, target) = (refused.call.clone(), refused.target.clone());
            return Some((request, action, target, refused.reason.clone()));
        }
        let request = match command {
            Kind::StreamJobs(stream) => stream.request.as_ref()?,
            command => request_of(command)?,
        };
        let refused = outcome.as_ref().err().map(|rejection| rejection.reason.to_owned()).unwrap_or_default();
        Some((request, name_of(command).to_owned(), target(command, outcome.as_ref().ok()), refused))
    });
    let audited = asked.map(|(request, action, target, refused): (&Request, _, _, _)| Audited {
        index,
        wall_ms: entry.wall_ms,
        owner: request.owner.clone(),
        from: request.from.clone(),
        request_id: request.id.clone(),
        action,
        target,
        refused,
    });
    audited.collect()
}

fn target(command: &Kind, outcome: Option<&Outcome>) -> String {
    match (outcome, command) {
        (Some(Outcome::Jobs { first, count: 1, .. }), _) => format!("job {first}"),
        (Some(Outcome::Jobs { first, count, .. }), _) => format!("jobs {first} to {}", first + u64::from(*count) - 1),
        (Some(Outcome::Job(job) | Outcome::Cancelled { job, .. }), _) => format!("job {job}"),
        (Some(Outcome::Worker(name)), _) => format!("worker {name}"),
        (Some(Outcome::Queue(name)), _) => format!("queue {name}"),
        (Some(Outcome::Pool(name)), _) => format!("pool {name}"),
        (Some(Outcome::License(name)), _) => format!("license {name}"),
        (Some(Outcome::Token(id)), _) => format!("token {id}"),
        (Some(Outcome::Revocation(subject)), _) => subject.clone(),
        (Some(Outcome::Secret(grant)), _) => {
            format!("{} {} {}", grant.source, grant.owner, grant.queue).trim_end().to_owned()
        }
        (Some(Outcome::Role(binding)), _) => {
            format!("{} {} {}", binding.subject, binding.role().as_str_name(), binding.queue).trim_end().to_owned()
        }
        (_, Kind::CancelTasks(asked)) => format!("job {}", asked.job_id),
        (_, Kind::RetryTasks(asked)) => format!("job {}", asked.job_id),
        (_, Kind::SetHold(asked)) => format!("job {}", asked.job_id),
        (_, Kind::RemoveJob(asked)) => format!("job {}", asked.job_id),
        (_, Kind::SetJob(asked)) => format!("job {}", asked.job_id),
        _ => String::new(),
    }
}

/// Records a refusal in the log. A rate limit over all callers allows only a few such notes a second.
pub(crate) fn note_refusal(desk: &mut Desk, caller: &Caller, call: &str, jobs: &[u64], refused: &Refusal) {
    let due = desk.now_ms() >= desk.refusal_noted_ms() + limits::REFUSAL_PAUSE_MS;
    if !due || desk.state().rules_version() < scheduler::ACCESS_RULES {
        return;
    }
    desk.note_refusal_now();
    let request = Request { owner: caller.name.clone(), from: caller.address.clone(), ..Request::default() };
    let target = jobs.first().map(|job| format!("job {job}")).unwrap_or_default();
    let (call, reason) = (call.to_owned(), refused.reason.clone());
    let note = NoteRefusal { request: Some(request), call, target, reason };
    // The note is dropped if the proposal queue is full.
    let _ = desk.propose(Kind::NoteRefusal(note), Waiter::Nobody);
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
