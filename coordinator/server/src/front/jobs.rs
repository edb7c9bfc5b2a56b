//! The streams of the job service.

use proto::internal::{StreamConnect, call_request, call_response};
use proto::v1::*;
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, Front, answers, logs, name_leader, streams};

impl Front {
    pub(super) async fn stream_jobs(
        &self,
        request: Request<Streaming<StreamJobsRequest>>,
    ) -> Result<Response<Answers<StreamJobsResponse>>, Status> {
        let (_, extensions, messages) = request.into_parts();
        let call = self.open(&extensions, call_request::Request::StreamConnect(StreamConnect {})).await?;
        Ok(Response::new(streams::serve(messages, call)))
    }

    pub(super) async fn watch_jobs(
        &self,
        request: Request<WatchJobsRequest>,
    ) -> Result<Response<Answers<WatchJobsResponse>>, Status> {
        let (_, extensions, message) = request.into_parts();
        let call = self.open(&extensions, call_request::Request::WatchJobs(message)).await?;
        let mut response = Response::new(answers(call, |response| match response {
            call_response::Response::WatchJobs(message) => Some(message),
            _ => None,
        }));
        name_leader(&*self.running()?, &mut response);
        Ok(response)
    }

    pub(super) async fn read_logs(
        &self,
        request: Request<ReadLogsRequest>,
    ) -> Result<Response<Answers<ReadLogsResponse>>, Status> {
        let (_, extensions, message) = request.into_parts();
        let call = self.open(&extensions, call_request::Request::ReadLogs(message)).await?;
        Ok(Response::new(logs::stream(call, self.stored.clone())))
    }
}
