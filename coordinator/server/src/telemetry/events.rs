//! Sends the outbox of events to Amazon EventBridge, and as spans to a collector (`docs/operate/events.md`).

#[cfg_attr(not(feature = "aws"), path = "events/bridge/absent.rs")]
mod bridge;
pub(crate) mod detail;
mod traces;

use std::sync::Arc;

use tokio::time::sleep;

use self::{
    bridge::{Bridge, Entry},
    detail::slot_detail,
    traces::Collector,
};
use super::outbox::{self, Destination, End, Round, Sink};
use crate::cluster::member::Member;

/// The failure of a round. Every failure is retried.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error("the call to EventBridge failed: {0}")]
    Call(#[from] millgrid_aws::CallError),
    #[error("EventBridge refuses with {code}: {message}")]
    Refused { code: String, message: String },
}

/// Sends events whenever this coordinator leads, if any are asked for.
pub async fn send(member: Arc<Member>) {
    let config = &member.config;
    let new_sink = || Events {
        bridge: config.event_bus.clone().map(Bridge::new),
        collector: config.trace_endpoint.clone().map(Collector::new),
        unsent: Vec::new(),
    };
    if config.sends_ends() {
        outbox::run(&member, new_sink).await;
    }
}

struct Events {
    bridge: Option<Bridge>,
    collector: Option<Collector>,
    /// The entries of the present round that EventBridge has not taken yet.
    unsent: Vec<Entry>,
}

impl Sink for Events {
    const DESTINATION: Destination = Destination::Events;
    type Error = DeliveryError;

    async fn send(&mut self, round: &Round) -> Result<(), DeliveryError> {
        if self.unsent.is_empty() {
            self.begin(round).await;
        }
        let Some(bridge) = &mut self.bridge else {
            return Ok(());
        };

        bridge.check_bus().await?;
        loop {
            let before = self.unsent.len();
            match bridge.put(&mut self.unsent, round).await {
                // A throttled bus takes a part each time, which is no reason to back off.
                Err(_) if self.unsent.len() < before => sleep(outbox::POLL_INTERVAL).await,
                result => return result,
            }
        }
    }
}

impl Events {
    async fn begin(&mut self, round: &Round) {
        let Round {
            grid, ends, slots, ..
        } = round;
        if let Some(bridge) = &self.bridge {
            self.unsent = ends.iter().map(|end| bridge.entry(grid, end)).collect();
            self.unsent.extend(
                slots
                    .iter()
                    .map(|slot| bridge.entry_of("Millgrid Slot Skipped", &slot_detail(grid, slot))),
            );
        }
        if let Some(collector) = &mut self.collector {
            collector.send(grid, ends).await;
        }
    }
}
