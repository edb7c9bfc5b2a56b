//! Sends queued output to the worker's own log stream. One stream for all tasks keeps short tasks free of calls.

use std::time::Duration;

use aws_sdk_cloudwatchlogs::Client;
use millgrid_aws::{Access, CallError};
use tokio::{sync::mpsc, time::sleep};

use super::{
    Queued,
    events::{Event, Events},
};

/// The time for which output is gathered before a call, and the first delay after a failed call.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// With doubling pauses, a batch is given up after two minutes.
const MAX_TRIES: u32 = 8;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends until the queue is closed.
pub async fn run(group: String, worker: String, mut queue: mpsc::UnboundedReceiver<Queued>) {
    // Failed calls are repeated below, so the SDK doesn't repeat them.
    let access = Access {
        attempts: 1,
        attempt_timeout: Some(REQUEST_TIMEOUT),
        ..Access::default()
    };
    let client = Client::new(&millgrid_aws::load(access).await);
    // CloudWatch allows any other character in a stream's name.
    let name = worker.replace([':', '*'], "_");
    let mut stream = Stream {
        client,
        group,
        name,
        exists: false,
        is_rejecting: false,
    };
    let mut events = Events::default();
    loop {
        if events.is_empty() {
            let Some((piece, _permit)) = queue.recv().await else {
                return;
            };
            events.add(&piece);
            sleep(BATCH_DELAY).await;
        }
        while !events.fill_a_batch()
            && let Ok((piece, _permit)) = queue.try_recv()
        {
            events.add(&piece);
        }
        let batch = events.batch();
        for number in 0..MAX_TRIES {
            let Err(trouble) = stream.put(&batch).await else {
                break;
            };
            if number == 0 {
                tracing::warn!(
                    group = stream.group,
                    "can't send to CloudWatch Logs, retrying for two minutes: {trouble}"
                );
            }
            sleep(BATCH_DELAY * (1 << number)).await;
        }
    }
}

struct Stream {
    client: Client,
    group: String,
    name: String,
    exists: bool,
    /// Whether CloudWatch dropped events of the last batch.
    is_rejecting: bool,
}

impl Stream {
    async fn put(&mut self, batch: &[Event]) -> Result<(), CallError> {
        if !self.exists
            && let Err(error) = self
                .client
                .create_log_stream()
                .log_group_name(&self.group)
                .log_stream_name(&self.name)
                .send()
                .await
            && !error
                .as_service_error()
                .is_some_and(|error| error.is_resource_already_exists_exception())
        {
            return Err(error.into());
        }
        let request = self
            .client
            .put_log_events()
            .log_group_name(&self.group)
            .log_stream_name(&self.name);
        let sent = request
            .set_log_events(Some(batch.to_vec()))
            .send()
            .await
            .map_err(CallError::from);
        self.exists = !sent
            .as_ref()
            .is_err_and(|error| error.code.as_deref() == Some("ResourceNotFoundException"));

        // Events with a time outside its limits are dropped in a call that succeeds.
        let is_rejecting = sent?.rejected_log_events_info.is_some();
        if is_rejecting && !self.is_rejecting {
            tracing::warn!(
                group = self.group,
                "CloudWatch Logs drops lines as too old or too new; check this machine's clock"
            );
        }
        self.is_rejecting = is_rejecting;
        Ok(())
    }
}
