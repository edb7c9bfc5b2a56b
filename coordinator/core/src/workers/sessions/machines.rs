//! Two machines with one worker's certificate: the one that has a session keeps it, the other one waits.
//!
//! The rules refuse a machine while another one has the name (`scheduler`). What they can't see is whether a state
//! directory that comes back after a boot is the one that had the session, or its copy: the leader hears whether the
//! session is renewed.

use proto::{
    ErrorReason,
    internal::{self, OpenSession, command},
    v1::{Machine, SessionEnded, coordinator_message::Message},
};
use scheduler::Rejection;

use super::notes::Notes;
use crate::{core::context::Context, messages::CallId};

/// The reason why a machine can't have a session under its name now. `known`: the notes about the session that has the
/// name, and when that session would count as silent.
pub(super) fn name_is_taken(
    context: &Context,
    open: &OpenSession,
    known: Option<(&mut Notes, u64)>,
) -> Option<String> {
    let machine = open.machine.as_ref()?;
    let (notes, silent_ms) = known.unzip();
    let (_, holder) = context.state().session_of(&open.worker)?;
    // Until a new grid's rules are raised, the leader knows the session's machine but the state doesn't.
    let heard = notes.as_deref().and_then(Notes::machine);
    if holder.is_none() && heard.is_some_and(|heard| heard.id != machine.id) {
        let reason =
            "has a session already, on another machine; this one joins when that session is over";
        return Some(format!("worker `{}` {reason}", open.worker));
    }
    let rebooted = holder?.boot != machine.boot;
    let command = internal::Command {
        command: Some(command::Command::OpenSession(open.clone())),
    };
    let reason = match context.state().check_command(&command) {
        Err(rejection) if rejection.reason == ErrorReason::NameTaken => sentence(&rejection),
        Ok(()) if rebooted && silent_ms.is_some_and(|silent_ms| is_renewed(context, silent_ms)) => {
            format!(
                "worker `{}` renews its session, so the machine that has it did not reboot, and this state directory is \
             a copy; this one joins when that session is over",
                open.worker
            )
        }
        _ => return None,
    };
    if let Some(notes) = notes {
        notes.is_wanted_by(&machine.host, context.now_ms());
    }
    Some(reason)
}

/// Whether a session that would count as silent at `silent_ms` was heard of within two periods.
fn is_renewed(context: &Context, silent_ms: u64) -> bool {
    let settings = context.settings();
    let patience_ms = settings.unheard_after_ms();
    context.now_ms() < silent_ms.saturating_sub(settings.silent_after_ms) + patience_ms
}

/// Whether a session that a worker wants to take up is known to belong to another machine.
pub(super) fn is_elsewhere(
    context: &Context,
    worker: &str,
    session: u64,
    machine: Option<&Machine>,
) -> bool {
    let holder = context
        .state()
        .session_of(worker)
        .filter(|(id, _)| *id == session)
        .and_then(|(_, holder)| holder);
    holder
        .zip(machine)
        .is_some_and(|(holder, machine)| holder.id != machine.id)
}

/// Tells a worker why it gets no session, and when to ask again.
pub(super) fn ask_to_wait(context: &mut Context, call: CallId, reason: String) {
    let wait_ms = context.settings().renew_interval_ms;
    context.send_worker(call, Message::Ended(SessionEnded { reason, wait_ms }));
    context.finish(call, Ok(()));
}

/// A rejection and its hint as one line, for a log.
pub(super) fn sentence(rejection: &Rejection) -> String {
    format!("{}; {}", rejection.message, rejection.hint)
}
