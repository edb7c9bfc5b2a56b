//! `PutEvents` of Amazon EventBridge, which may take some entries of a request and refuse the others.

use std::time::{Duration, Instant};

use aws_sdk_eventbridge::{
    Client, config,
    types::{PutEventsRequestEntry, PutEventsResultEntry},
};
use futures::{StreamExt, stream};
use millgrid_aws::{Access, CallError};
use tokio::sync::OnceCell;
use tracing::error;

use super::{DeliveryError, End, Round, detail::detail};
use crate::config::EventBus;

/// Entries in one request, as EventBridge limits them.
const REQUEST_ENTRIES: usize = 10;
/// Bytes of one request, within EventBridge's limit. The limits of names and labels keep a single entry below it.
const REQUEST_BYTES: usize = 250_000;
/// Requests under way at one time.
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Characters of a refusal that are logged.
const MESSAGE_CHARS: usize = 500;
/// Timeout of a request. The sender repeats failed ones, so the SDK doesn't.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that EventBridge counts for an entry besides its detail, at most.
const ENTRY_OVERHEAD: usize = 100;

/// The time for which a bus counts as existing after a check.
const BUS_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// One event of a request.
pub type Entry = PutEventsRequestEntry;

/// A client for one event bus.
pub struct Bridge {
    bus: EventBus,
    client: OnceCell<Client>,
    /// The time of the last check that didn't find the bus missing.
    bus_checked: Option<Instant>,
}

impl Bridge {
    pub fn new(bus: EventBus) -> Self {
        Self {
            bus,
            client: OnceCell::new(),
            bus_checked: None,
        }
    }

    /// An end as an entry of a request.
    pub fn entry(&self, grid: &str, end: &End) -> Entry {
        let kind = if end.task.is_some() {
            "Millgrid Task Ended"
        } else {
            "Millgrid Job Ended"
        };
        self.entry_of(kind, &detail(grid, end))
    }

    /// An entry with this `detail-type` and `detail`.
    pub fn entry_of(&self, kind: &str, detail: &serde_json::Value) -> Entry {
        let entry = Entry::builder()
            .event_bus_name(&self.bus.arn)
            .source("millgrid")
            .detail_type(kind);
        entry.detail(detail.to_string()).build()
    }

    /// Fails if the bus doesn't exist, in which case `PutEvents` would discard events and report success. Other failures
    /// are ignored, so that a role without `events:DescribeEventBus` still sends.
    pub async fn check_bus(&mut self) -> Result<(), DeliveryError> {
        if self
            .bus_checked
            .is_some_and(|checked| checked.elapsed() < BUS_CHECK_INTERVAL)
        {
            return Ok(());
        }

        let client = self.client.get_or_init(|| self.connect()).await;
        let described = client.describe_event_bus().name(&self.bus.arn).send().await;
        let code = described
            .err()
            .and_then(|error| CallError::from(error).code);
        if let Some(code @ "ResourceNotFoundException") = code.as_deref() {
            let message = format!(
                "the bus {} doesn't exist; create it, or correct `event_bus`",
                self.bus.arn
            );
            return Err(refused(code, &message));
        }

        self.bus_checked = Some(Instant::now());
        Ok(())
    }

    /// Sends each entry once. Entries that were not taken stay in `entries`, and the error says why for one of them.
    pub async fn put(&self, entries: &mut Vec<Entry>, round: &Round) -> Result<(), DeliveryError> {
        let requests = stream::iter(batches(std::mem::take(entries)));
        let mut answers = requests
            .map(|batch| async move { (self.request(&batch).await, batch) })
            .buffered(MAX_CONCURRENT_REQUESTS);
        let mut result = Ok(());
        while let Some((answer, batch)) = answers.next().await {
            let mut receipts = match answer {
                Ok(receipts) => receipts.into_iter(),
                Err(trouble) => {
                    entries.extend(batch);
                    result = Err(trouble);
                    continue;
                }
            };
            for entry in batch {
                let receipt = receipts
                    .next()
                    .unwrap_or_else(|| PutEventsResultEntry::builder().build());
                match receipt.error_code.as_deref() {
                    None if receipt.event_id.is_some() => {}
                    // A retry would fail too, and one job's labels would block all events.
                    Some("MalformedDetail") => {
                        error!(
                            detail = entry.detail(),
                            "EventBridge can't read this event; it is left out"
                        );
                        round.abandon(1, "EventBridge can't read the event");
                    }
                    code => {
                        result = Err(refused(
                            code.unwrap_or("no receipt"),
                            &receipt.error_message.unwrap_or_default(),
                        ));
                        entries.push(entry);
                    }
                }
            }
        }
        result
    }

    async fn request(&self, batch: &[Entry]) -> Result<Vec<PutEventsResultEntry>, DeliveryError> {
        let client = self.client.get_or_init(|| self.connect()).await;
        let answer = client
            .put_events()
            .set_entries(Some(batch.to_vec()))
            .send()
            .await
            .map_err(CallError::from)?;
        Ok(answer.entries.unwrap_or_default())
    }

    async fn connect(&self) -> Client {
        let region = Some(self.bus.region.clone());
        let access = Access {
            region,
            attempts: 1,
            attempt_timeout: Some(REQUEST_TIMEOUT),
            ..Access::default()
        };
        let mut config = config::Builder::from(&millgrid_aws::load(access).await);
        if let Some(url) = &self.bus.endpoint {
            config = config
                .endpoint_url(url)
                .use_fips(false)
                .use_dual_stack(false);
        }
        Client::from_conf(config.build())
    }
}

fn refused(code: &str, message: &str) -> DeliveryError {
    let cut = |text: &str| text.chars().take(MESSAGE_CHARS).collect();
    DeliveryError::Refused {
        code: cut(code),
        message: cut(message),
    }
}

fn batches(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let size = |entry: &Entry| entry.detail().map_or(0, str::len) + ENTRY_OVERHEAD;
    let mut batches: Vec<Vec<Entry>> = Vec::new();
    for entry in entries {
        let fits = |batch: &[Entry]| {
            batch.len() < REQUEST_ENTRIES
                && batch.iter().map(size).sum::<usize>() + size(&entry) <= REQUEST_BYTES
        };
        match batches.last_mut() {
            Some(batch) if fits(batch) => batch.push(entry),
            _ => batches.push(vec![entry]),
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_bounded_by_entries_and_by_bytes() {
        let entry = |bytes| Entry::builder().detail("x".repeat(bytes)).build();
        let sizes = |count, bytes| {
            batches(vec![entry(bytes); count])
                .iter()
                .map(Vec::len)
                .collect::<Vec<_>>()
        };
        assert_eq!(sizes(21, 500), [10, 10, 1]);
        assert_eq!(sizes(5, 100_000), [2, 2, 1]);
    }
}
