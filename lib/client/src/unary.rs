//! Calls with one request and one answer. All methods share one compiled copy of the retries and of tonic's client, which
//! sees encoded requests and boxed answers.

use std::{any::Any, pin::Pin};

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

type AnyAnswer = Box<dyn Any + Send>;
type Decode = fn(Bytes) -> Result<AnyAnswer, Status>;

impl Grid {
    /// Sends `request` to its method, as [`Grid::call_as`] does. `request_id` is empty for a read.
    pub(crate) async fn unary<R: Unary>(&self, request_id: &str, request: &R) -> Result<R::Answer, Error> {
        let decode: Decode = |bytes| Ok(Box::new(R::Answer::from_bytes(bytes).map_err(undecodable)?));
        let answer = self.call_encoded(R::PATH, request_id, request.encode_to_vec().into(), decode).await?;
        Ok(*answer.downcast().expect("the box holds what `decode` made"))
    }

    /// The future is boxed, since an `async fn` would be compiled again by each crate that awaits it.
    fn call_encoded<'a>(
        &'a self,
        path: &'static str,
        request_id: &'a str,
        request: Bytes,
        decode: Decode,
    ) -> Pin<Box<dyn Future<Output = Result<AnyAnswer, Error>> + Send + 'a>> {
        Box::pin(self.call_as(request_id, move |channel| send(channel, path, request.clone(), decode)))
    }
}

async fn send(
    channel: Channel,
    path: &'static str,
    request: Bytes,
    decode: Decode,
) -> Result<Response<AnyAnswer>, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES);
    client.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
    let answer = client.unary(Request::new(request), PathAndQuery::from_static(path), WireCodec::default()).await?;
    decode(answer.into_inner()).map(Response::new)
}
