//! Sends queued output to the worker's own log stream. One stream for all tasks keeps short tasks free of calls.

use std::time::Duration;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::sleep};

use super::{
    Queued,
    events::{Event, Events},
};

/// Output is gathered for so long before a call, and a failed call waits so long at first.
const PAUSE: Duration = Duration::from_millis(500);
/// With doubling pauses, a batch is given up after two minutes.
const TRIES: u32 = 8;
const PATIENCE: Duration = Duration::from_secs(15);

/// Sends until the queue is closed.
pub async fn run(group: String, worker: String, mut queue: mpsc::UnboundedReceiver<Queued>) {
    let shared = millgrid_aws::load(millgrid_aws::Access::default()).await;
    let signer = match millgrid_aws::Service::new(shared, "logs", "AWS_ENDPOINT_URL_CLOUDWATCH_LOGS") {
        Ok(signer) => signer,
        Err(error) => return tracing::error!(%error, "nothing is sent to CloudWatch Logs"),
    };
    // CloudWatch allows any other character in a stream's name.
    let names = json!({"logGroupName": group, "logStreamName": worker.replace([':', '*'], "_")});
    let (mut stream, mut events) = (Stream { signer, http: None, names, exists: false }, Events::default());
    loop {
        if events.is_empty() {
            let Some((piece, _room)) = queue.recv().await else { return };
            events.add(&piece);
            sleep(PAUSE).await;
        }
        while !events.fill_a_batch()
            && let Ok((piece, _room)) = queue.try_recv()
        {
            events.add(&piece);
        }
        let batch = events.batch();
        for number in 0..TRIES {
            let Err(trouble) = stream.put(&batch).await else { break };
            if number == 0 {
                tracing::warn!(group, "can't send to CloudWatch Logs, retrying for two minutes: {trouble:#}");
            }
            sleep(PAUSE * (1 << number)).await;
        }
    }
}

struct Stream {
    signer: millgrid_aws::Service,
    http: Option<millgrid_http::Service>,
    /// The fields that name the stream in a request.
    names: Value,
    exists: bool,
}

impl Stream {
    async fn put(&mut self, batch: &[Event]) -> anyhow::Result<()> {
        if !self.exists
            && let Some(refusal) = self.call("CreateLogStream", self.names.clone()).await?
        {
            ensure!(refusal.contains("ResourceAlreadyExistsException"), refusal);
        }
        self.exists = true;
        let mut request = self.names.clone();
        request["logEvents"] = json!(batch);
        let Some(refusal) = self.call("PutLogEvents", request).await? else { return Ok(()) };
        self.exists = !refusal.contains("ResourceNotFoundException");
        bail!(refusal)
    }

    /// Makes one call; the refusal, if it was refused.
    async fn call(&mut self, action: &str, request: Value) -> anyhow::Result<Option<String>> {
        let target = format!("Logs_20140328.{action}");
        let headers = [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", &target)];
        let signed = self.signer.sign(&headers, request.to_string()).await?;
        let headers: Vec<_> = signed.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let http = match &self.http {
            Some(http) => http,
            None => self.http.insert(millgrid_http::Service::at(&signed.url)?),
        };
        let answer = http.send(&signed.url, &headers, signed.body.into(), PATIENCE).await?;
        let refusal = || format!("{action}: {}: {:.500}", answer.status, String::from_utf8_lossy(&answer.body));
        Ok((!answer.status.is_success()).then(refusal))
    }
}
