//! Jobs.

use proto::internal::{StreamConnect, call_request, call_response};
use proto::v1::{job_service_server::JobService, *};
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, answers, logs, name_leader, service, streams};

service! {
    JobService:

    submit_job(SubmitJobRequest) as SubmitJob -> Job(Job);
    submit_jobs(SubmitJobsRequest) as SubmitJobs -> SubmitJobs(SubmitJobsResponse);
    plan_jobs(PlanJobsRequest) as PlanJobs -> PlanJobs(PlanJobsResponse);
    upload_blob(UploadBlobRequest) as UploadBlob -> UploadBlob(UploadBlobResponse);
    get_job(GetJobRequest) as GetJob -> Job(Job);
    list_jobs(ListJobsRequest) as ListJobs -> ListJobs(ListJobsResponse);
    list_tasks(ListTasksRequest) as ListTasks -> ListTasks(ListTasksResponse);
    list_outputs(ListOutputsRequest) as ListOutputs -> ListOutputs(ListOutputsResponse);
    cancel_job(CancelJobRequest) as CancelJob -> CancelJob(CancelJobResponse);
    retry_job(RetryJobRequest) as RetryJob -> Job(Job);
    hold_job(HoldJobRequest) as HoldJob -> Job(Job);
    remove_job(RemoveJobRequest) as RemoveJob -> RemoveJob(RemoveJobResponse);
    release_job(ReleaseJobRequest) as ReleaseJob -> Job(Job);
    set_job(SetJobRequest) as SetJob -> Job(Job);
    explain_job(ExplainJobRequest) as ExplainJob -> Explanation(Explanation);
    write_input(WriteInputRequest) as WriteInput -> WriteInput(WriteInputResponse);
    exec_task(ExecTaskRequest) as ExecTask -> ExecTask(ExecTaskResponse);
    report_progress(ReportProgressRequest) as ReportProgress -> ReportProgress(ReportProgressResponse);
    list_progress(ListProgressRequest) as ListProgress -> ListProgress(ListProgressResponse);
    get_history(GetHistoryRequest) as GetHistory -> History(History);
    set_history(SetHistoryRequest) as SetHistory -> History(History);

    {
        type StreamJobsStream = Answers<StreamJobsResponse>;
        type WatchJobsStream = Answers<WatchJobsResponse>;
        type ReadLogsStream = Answers<ReadLogsResponse>;

        async fn stream_jobs(
            &self,
            request: Request<Streaming<StreamJobsRequest>>,
        ) -> Result<Response<Self::StreamJobsStream>, Status> {
            let (_, extensions, messages) = request.into_parts();
            let call = self.open(&extensions, call_request::Request::StreamConnect(StreamConnect {})).await?;
            Ok(Response::new(streams::serve(messages, call)))
        }

        async fn watch_jobs(
            &self,
            request: Request<WatchJobsRequest>,
        ) -> Result<Response<Self::WatchJobsStream>, Status> {
            let (_, extensions, message) = request.into_parts();
            let call = self.open(&extensions, call_request::Request::WatchJobs(message)).await?;
            let mut response: Response<Self::WatchJobsStream> = Response::new(answers(call, |response| match response {
                call_response::Response::WatchJobs(message) => Some(message),
                _ => None,
            }));
            name_leader(&*self.running()?, &mut response);
            Ok(response)
        }

        async fn read_logs(&self, request: Request<ReadLogsRequest>) -> Result<Response<Self::ReadLogsStream>, Status> {
            let (_, extensions, message) = request.into_parts();
            let call = self.open(&extensions, call_request::Request::ReadLogs(message)).await?;
            Ok(Response::new(logs::stream(call, self.stored.clone())))
        }
    }
}
