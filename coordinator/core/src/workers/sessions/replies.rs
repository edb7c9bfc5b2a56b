//! The first and the last message on a worker's stream.

use proto::{
    ErrorReason,
    v1::{AttemptKey, SessionEnded, SessionOpened, coordinator_message::Message as ToWorker},
};
use scheduler::SessionView;

use crate::{core::context::Context, messages::CallId, refusal, settings::Settings};

pub(super) fn session_opened(
    settings: &Settings,
    view: SessionView,
    connection: u64,
    unknown: &[AttemptKey],
) -> SessionOpened {
    SessionOpened {
        session: view.id,
        connection,
        renew_interval_ms: settings.renew_interval_ms,
        lifetime_ms: settings.session_lifetime_ms,
        applied_sequence: view.applied_sequence,
        cluster_id: settings.cluster_id.clone(),
        worker: view.worker,
        grid_prefix: settings.grid_prefix.clone(),
        unknown: unknown.to_vec(),
        limits_folders: settings.folders.limit(),
        has_data_role: settings.folders.has_role,
    }
}

/// Tells a worker why it has no session, and ends its stream.
pub(super) fn end_stream(context: &mut Context, call: CallId, reason: &str) {
    let ended = SessionEnded {
        reason: reason.to_owned(),
        wait_ms: 0,
    };
    context.send_worker(call, ToWorker::Ended(ended));
    context.finish(call, Ok(()));
}

/// Ends a stream whose session lives on with a newer connection.
pub(super) fn end_replaced_stream(context: &mut Context, call: CallId) {
    let refused = refusal::refusal(
        refusal::Code::FailedPrecondition,
        ErrorReason::OldConnection,
        "a newer connection took over",
        "",
    );
    context.finish(call, Err(refused));
}
