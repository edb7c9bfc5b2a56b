//! `PutEvents` of Amazon EventBridge, which may take some entries of a request and refuse the others.

use futures::{StreamExt, stream};
use millgrid_aws::Access;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OnceCell;
use tracing::error;

use super::{NotSent, detail::detail, ends::End};
use crate::config::EventBus;

/// Entries in one request, as EventBridge limits them.
const REQUEST_ENTRIES: usize = 10;
/// Bytes of one request, within EventBridge's limit. The limits of names and labels keep a single entry below it.
const REQUEST_BYTES: usize = 250_000;
/// Requests under way at one time.
const AT_ONCE: usize = 8;
/// Characters of a refusal that are logged.
const MESSAGE_CHARS: usize = 500;
const HEADERS: [(&str, &str); 2] =
    [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", "AWSEvents.PutEvents")];

/// A client for one event bus.
pub struct Bridge {
    bus: EventBus,
    services: OnceCell<(millgrid_aws::Service, millgrid_http::Service)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    entries: Vec<Receipt>,
}

/// EventBridge's result for one entry.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Receipt {
    event_id: Option<String>,
    error_code: Option<String>,
    error_message: Option<String>,
}

impl Bridge {
    pub fn new(bus: EventBus) -> Self {
        Self { bus, services: OnceCell::new() }
    }

    /// An end as an entry of a request, in JSON.
    pub fn entry(&self, grid: &str, end: &End) -> String {
        let kind = if end.task.is_some() { "Millgrid Task Ended" } else { "Millgrid Job Ended" };
        let detail = detail(grid, end).to_string();
        json!({"EventBusName": self.bus.arn, "Source": "millgrid", "DetailType": kind, "Detail": detail}).to_string()
    }

    /// Sends each entry once. Entries that were not taken stay in `entries`, and the error says why for one of them.
    pub async fn put(&self, entries: &mut Vec<String>) -> Result<(), NotSent> {
        let requests = stream::iter(batches(std::mem::take(entries)));
        let mut answers = requests.map(|batch| async move { (self.request(&batch).await, batch) }).buffered(AT_ONCE);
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
                let receipt = receipts.next().unwrap_or_default();
                match receipt.error_code.as_deref() {
                    None if receipt.event_id.is_some() => {}
                    // A retry would fail too, and one job's labels would block all events.
                    Some("MalformedDetail") => error!(entry, "EventBridge can't read this event; it is left out"),
                    code => {
                        result = Err(refused(code.unwrap_or("no receipt"), &receipt.error_message.unwrap_or_default()));
                        entries.push(entry);
                    }
                }
            }
        }
        result
    }

    async fn request(&self, batch: &[String]) -> Result<Vec<Receipt>, NotSent> {
        let (signer, http) = self.services.get_or_try_init(|| self.connect()).await?;
        let signed = signer.sign(&HEADERS, format!("{{\"Entries\":[{}]}}", batch.join(","))).await?;
        let headers: Vec<_> = signed.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let answer = http.send(&signed.url, &headers, signed.body.into(), millgrid_http::DEADLINE).await?;
        if !answer.status.is_success() {
            return Err(refused(answer.status.as_str(), &String::from_utf8_lossy(&answer.body)));
        }
        Ok(answer.json::<Response>()?.entries)
    }

    async fn connect(&self) -> Result<(millgrid_aws::Service, millgrid_http::Service), NotSent> {
        let shared = millgrid_aws::load(Access { region: Some(self.bus.region.clone()), ..Access::default() }).await;
        Ok((
            millgrid_aws::Service::at(shared, "events", self.bus.url.clone()),
            millgrid_http::Service::at(&self.bus.url)?,
        ))
    }
}

fn refused(code: &str, message: &str) -> NotSent {
    let cut = |text: &str| text.chars().take(MESSAGE_CHARS).collect();
    NotSent::Refused { code: cut(code), message: cut(message) }
}

fn batches(entries: Vec<String>) -> Vec<Vec<String>> {
    let mut batches: Vec<Vec<String>> = Vec::new();
    for entry in entries {
        let fits = |batch: &[String]| {
            batch.len() < REQUEST_ENTRIES && batch.iter().map(String::len).sum::<usize>() + entry.len() <= REQUEST_BYTES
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
        let sizes = |count, bytes| batches(vec!["x".repeat(bytes); count]).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(21, 500), [10, 10, 1]);
        assert_eq!(sizes(5, 100_000), [2, 2, 1]);
    }
}
