//! Workers' own streams.

use proto::{
    internal::{WorkerConnect, call_request, call_response},
    v1::{CoordinatorMessage, WorkerMessage},
};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, Frontend, answers, identity, name_leader};
use crate::api::calls::LeaderRoute;

/// Workers of a grid up to this size hold their sessions at the leader itself: a relay less for each start and each end.
/// Those of larger ones are spread, so that the leader has few connections.
const FEW_SESSIONS: u64 = 64;

impl Frontend {
    pub(super) async fn session(
        &self,
        request: Request<Streaming<WorkerMessage>>,
    ) -> Result<Response<Answers<CoordinatorMessage>>, Status> {
        let (_, extensions, messages) = request.into_parts();
        let connect = WorkerConnect {
            certificate_expire_s: identity(&extensions)?.expires_s,
        };
        let mut call = self
            .open(&extensions, call_request::Request::WorkerConnect(connect))
            .await?;
        let (way, closed) = call.way();
        tokio::spawn(forward(messages, way, closed));
        let mut response = Response::new(answers(call, |response| match response {
            call_response::Response::Coordinator(message) => Some(message),
            _ => None,
        }));
        let running = self.member.running()?;
        if running.figures().sessions <= FEW_SESSIONS {
            name_leader(&running, &mut response);
        }
        Ok(response)
    }
}

/// Carries the worker's messages up, until it or the leader's end closes.
async fn forward(
    mut messages: Streaming<WorkerMessage>,
    way: LeaderRoute,
    mut closed: oneshot::Receiver<()>,
) {
    loop {
        tokio::select! {
            _ = &mut closed => return,
            message = messages.message() => match message {
                // The queue is full. The worker will reconnect and report what it holds.
                Ok(Some(message)) => if !way.worker(message) {
                    return way.hang_up();
                },
                Ok(None) | Err(_) => return way.hang_up(),
            }
        }
    }
}
