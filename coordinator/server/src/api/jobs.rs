//! The streams of the job service.

use futures::{StreamExt, TryStreamExt, stream};
use proto::internal::{StreamConnect, call_request, call_response};
use proto::v1::*;
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, Frontend, answers, name_leader, streams};

impl Frontend {
    pub(super) async fn stream_jobs(
        &self,
        request: Request<Streaming<StreamJobsRequest>>,
    ) -> Result<Response<Answers<StreamJobsResponse>>, Status> {
        let (_, extensions, messages) = request.into_parts();
        let call = self
            .open(
                &extensions,
                call_request::Request::StreamConnect(StreamConnect {}),
            )
            .await?;
        Ok(Response::new(streams::serve(messages, call)))
    }

    pub(super) async fn watch_jobs(
        &self,
        request: Request<WatchJobsRequest>,
    ) -> Result<Response<Answers<WatchJobsResponse>>, Status> {
        let (_, extensions, message) = request.into_parts();
        let call = self
            .open(&extensions, call_request::Request::WatchJobs(message))
            .await?;
        let mut response = Response::new(answers(call, |response| match response {
            call_response::Response::WatchJobs(message) => Some(message),
            _ => None,
        }));
        name_leader(&*self.member.running()?, &mut response);
        Ok(response)
    }

    /// Logs of one task: live from its worker, through the leader; after its end from S3, by this front.
    pub(super) async fn read_logs(
        &self,
        request: Request<ReadLogsRequest>,
    ) -> Result<Response<Answers<ReadLogsResponse>>, Status> {
        let (_, extensions, message) = request.into_parts();
        let call = self
            .open(&extensions, call_request::Request::ReadLogs(message))
            .await?;
        let stored = self.stored.clone();
        let pieces = answers::<Answers<ReadLogsResponse>>(call, move |response| match response {
            call_response::Response::ReadLogs(piece) => Some(stream::iter([Ok(piece)]).boxed()),
            call_response::Response::StoredLog(log) => Some(stored.clone().read(log)),
            _ => None,
        });
        Ok(Response::new(pieces.try_flatten().boxed()))
    }
}
