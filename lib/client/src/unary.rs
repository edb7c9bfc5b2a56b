//! Calls with one request and one answer.

use bytes::Bytes;
use proto::{
    codec::{WireCodec, undecodable},
    methods::Unary,
    wire::Wire,
};
use tonic::{Request, Response, Status, client::Grpc, codegen::http::uri::PathAndQuery};

use crate::{Channel, Error, Grid};

/// Largest answer that is read: a page of a thousand tasks with their attempts is below it.
const MAX_ANSWER_BYTES: usize = 32 << 20;

impl Grid {
    /// Sends `request` to its method, as [`Grid::call_as`] does. A write must carry `request_id` in its own field too,
    /// or a retry could repeat it. For a read, `request_id` is empty.
    pub async fn unary<R: Unary>(&self, request_id: &str, request: &R) -> Result<R::Answer, Error> {
        let request = Bytes::from(request.encode_to_vec());
        self.call_as(request_id, move |channel| {
            send::<R>(channel, request.clone())
        })
        .await
    }
}

async fn send<R: Unary>(channel: Channel, request: Bytes) -> Result<Response<R::Answer>, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES);
    client
        .ready()
        .await
        .map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
    let answer = client
        .unary(
            Request::new(request),
            PathAndQuery::from_static(R::PATH),
            WireCodec::default(),
        )
        .await?;
    R::Answer::from_bytes(answer.into_inner())
        .map(Response::new)
        .map_err(undecodable)
}
