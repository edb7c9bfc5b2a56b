//! Clients' streams of submits.

use std::time::Duration;

use proto::{
    internal::call_response,
    v1::{StreamJobsRequest, StreamJobsResponse},
};
use tokio::{sync::oneshot, time::sleep};
use tonic::Streaming;

use super::{Answers, answers};
use crate::api::calls::{Call, LeaderRoute};

/// The retry pause while the queue to the leader is full. Nothing is read from the client meanwhile.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(2);

/// Carries both directions of a stream.
pub fn serve(
    messages: Streaming<StreamJobsRequest>,
    mut call: Call,
) -> Answers<StreamJobsResponse> {
    let (way, closed) = call.way();
    tokio::spawn(forward(messages, way, closed));
    answers(call, |response| match response {
        call_response::Response::StreamJobs(message) => Some(message),
        _ => None,
    })
}

/// Carries the client's messages up, until it breaks off or the leader's end closes. A client that has half-closed
/// still gets its answers.
async fn forward(
    mut messages: Streaming<StreamJobsRequest>,
    way: LeaderRoute,
    mut closed: oneshot::Receiver<()>,
) {
    loop {
        let message = tokio::select! {
            _ = &mut closed => return,
            message = messages.message() => message,
        };
        let mut message = match message {
            Ok(Some(message)) => message,
            Ok(None) => return,
            Err(_) => return way.hang_up(),
        };
        while let Err(returned) = way.stream(message) {
            message = *returned;
            tokio::select! {
                _ = &mut closed => return,
                () = sleep(FULL_QUEUE_PAUSE) => {}
            }
        }
    }
}
