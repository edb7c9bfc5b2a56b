//! Streams that nobody reads, and connections that say nothing.

use proto::v1::{
    JobSpec, ReadLogsRequest, SubmitJobRequest, TaskArray, WatchJobsRequest,
    job_service_client::JobServiceClient,
};
use tokio::{net::TcpStream, time::timeout};
use tonic::Request;

use super::{
    ANSWERED,
    parties::{Attacker, Victim},
};

pub async fn attack(attacker: &Attacker, victim: &Victim) {
    let mut jobs = JobServiceClient::new(attacker.client.clone());
    let labels = [("unread".to_owned(), "yes".to_owned())];
    // Enough to fill every stream's buffers. More would only measure the disk that the workers share with the coordinators.
    let command = ["sh", "-c", "yes | head -c 20000000"]
        .map(str::to_owned)
        .to_vec();
    let ranges = vec![proto::v1::IndexRange {
        first: 0,
        last: 1,
        step: 1,
    }];
    let array = Some(TaskArray { ranges, rows: None });
    let spec = JobSpec {
        command,
        array,
        labels: labels.clone().into(),
        ..JobSpec::default()
    };
    let request = SubmitJobRequest {
        spec: Some(spec.into()),
        ..SubmitJobRequest::default()
    };
    let job_id = jobs.submit_job(request).await.unwrap().into_inner().id;

    let mut unread = Vec::new();
    for number in 0..300 {
        let watch = WatchJobsRequest {
            labels: labels.clone().into(),
            tasks: true,
            ..WatchJobsRequest::default()
        };
        // Some streams are refused once there are too many.
        if let Ok(Ok(stream)) = timeout(ANSWERED, jobs.watch_jobs(Request::new(watch))).await {
            unread.push((Some(stream), None));
        }
        let read = ReadLogsRequest {
            job_id,
            index: number % 2,
            follow: true,
            ..ReadLogsRequest::default()
        };
        if let Ok(Ok(stream)) = timeout(ANSWERED, jobs.read_logs(Request::new(read))).await {
            unread.push((None, Some(stream)));
        }
    }
    victim.check("streams that nobody reads").await;

    let endpoint = victim.address();
    let mut silent = Vec::new();
    for _ in 0..500 {
        silent.extend(TcpStream::connect(endpoint).await);
    }
    victim.check("connections that say nothing").await;
    drop((unread, silent));
}
