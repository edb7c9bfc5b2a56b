//! A stand-in for `PutEvents` of Amazon EventBridge, and for a collector of traces at the same address.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};

/// The requests that the service has received, and its failure mode.
#[derive(Debug, Default)]
pub struct Received {
    /// Whether every request for events is refused. Otherwise every third entry is throttled.
    pub down: bool,
    /// Requests that were refused as a whole.
    pub refused: usize,
    /// The `detail` of each event that was taken.
    pub events: Vec<Value>,
    /// The spans that were posted to `/v1/traces`.
    pub spans: Vec<Value>,
    entries: usize,
}

/// The service, at an address of its own.
#[derive(Debug)]
pub struct EventBridge {
    url: String,
    received: Arc<Mutex<Received>>,
}

impl EventBridge {
    /// The service's only event bus.
    pub const BUS: &str = "arn:aws:events:eu-west-3:123456789012:event-bus/lab";

    /// Serves until the test's process ends.
    pub fn start() -> Self {
        let received = Arc::new(Mutex::new(Received::default()));
        let served = Arc::clone(&received);
        let url = crate::serve(move |head, body| {
            let body: Value = serde_json::from_str(body).unwrap();
            // A failed assertion poisons the lock, so that no retry is answered and the test fails.
            let (status, answer) = served.lock().unwrap().answer(head, &body);
            (status, answer.to_string())
        });
        Self { url, received }
    }

    /// The service's URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Locks the service's state; no request is answered while the guard is held.
    pub fn received(&self) -> MutexGuard<'_, Received> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Received {
    fn answer(&mut self, head: &str, body: &Value) -> (u16, Value) {
        if head.starts_with("POST /v1/traces ") {
            self.spans.extend_from_slice(
                body["resourceSpans"][0]["scopeSpans"][0]["spans"]
                    .as_array()
                    .unwrap(),
            );
            return (200, json!({}));
        }
        if head.contains("AWSEvents.DescribeEventBus") {
            return (200, json!({"Arn": EventBridge::BUS}));
        }
        let entries = body["Entries"].as_array().unwrap();
        assert!(head.contains("/eu-west-3/events/aws4_request"), "{head}");
        assert!(head.contains("AWSEvents.PutEvents"), "{head}");
        assert!((1..=10).contains(&entries.len()), "{body}");
        if self.down {
            self.refused += 1;
            return (500, json!({"__type": "InternalException"}));
        }
        let receipts: Vec<Value> = entries.iter().map(|entry| self.take(entry)).collect();
        (200, json!({"Entries": receipts}))
    }

    fn take(&mut self, entry: &Value) -> Value {
        assert_eq!(entry["EventBusName"], EventBridge::BUS);
        self.entries += 1;
        if self.entries.is_multiple_of(3) {
            return json!({"ErrorCode": "ThrottlingException", "ErrorMessage": "Rate exceeded"});
        }
        self.events
            .push(serde_json::from_str(entry["Detail"].as_str().unwrap()).unwrap());
        json!({"EventId": self.entries.to_string()})
    }
}
