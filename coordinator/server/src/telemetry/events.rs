//! Sends the ends in the replicated outbox to Amazon EventBridge, and as spans to a collector (`docs/operate/events.md`).
//!
//! The leader works in rounds, on a clone of the state and outside the core's thread. A round is confirmed to the core only
//! when EventBridge has taken all of it, so a leader that dies causes repeats and no gap.

mod bridge;
mod detail;
mod ends;
mod slots;
mod traces;

use std::{sync::Arc, time::Duration};

use coordinator_core::Input;
use tokio::time::sleep;
use tracing::{info, warn};

use self::{
    bridge::{Bridge, Entry},
    ends::Reader,
    slots::SkippedSlot,
    traces::Collector,
};
use crate::cluster::member::{Member, Running};

/// The pause after finding the outbox empty, and after a first failure.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause doubles with each try that delivers nothing, up to this.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The failure of a round. Every failure is retried.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error("the call to EventBridge failed: {0}")]
    Call(#[from] millgrid_aws::CallError),
    #[error("EventBridge refuses with {code}: {message}")]
    Refused { code: String, message: String },
    #[error("job {job} has moved to the history, and no coordinator that can be reached has its segment")]
    History { job: u64 },
}

/// Sends events whenever this coordinator leads, if any are asked for.
pub async fn send(member: Arc<Member>) {
    let config = &member.config;
    if !config.sends_ends() {
        return;
    }
    let Some(running) = member.wait_until_running().await else { return };
    let mut sender = Sender {
        bridge: config.event_bus.clone().map(Bridge::new),
        collector: config.trace_endpoint.clone().map(Collector::new),
        reader: Reader::default(),
        unsent: Vec::new(),
    };
    let (mut pause, mut troubled) = (POLL_INTERVAL, false);
    loop {
        if !running.leadership().borrow().leading {
            // The next leader sends the rest of this round.
            (sender.reader, sender.unsent, pause) = (Reader::default(), Vec::new(), POLL_INTERVAL);
            if running.leadership().wait_for(|leadership| leadership.leading).await.is_err() {
                return;
            }
        }
        let before = sender.unsent.len();
        match sender.round(&running).await {
            Ok(()) => {
                pause = POLL_INTERVAL;
                if std::mem::take(&mut troubled) {
                    info!("events are sent again");
                }
            }
            Err(trouble) => {
                if !std::mem::replace(&mut troubled, true) {
                    warn!(%trouble, "events can't be sent; they are kept and tried again");
                }
                pause = if sender.unsent.len() == before { (pause * 2).min(MAX_PAUSE) } else { POLL_INTERVAL };
                sleep(pause).await;
            }
        }
    }
}

struct Sender {
    bridge: Option<Bridge>,
    collector: Option<Collector>,
    reader: Reader,
    /// The entries of the present round that EventBridge has not taken yet.
    unsent: Vec<Entry>,
}

impl Sender {
    /// Finishes the round that was begun, or else makes the next one.
    async fn round(&mut self, running: &Running) -> Result<(), DeliveryError> {
        let grid = running.cluster_id();
        if self.unsent.is_empty() {
            let Some((ends, slots)) = self.reader.next(running.core.inbox()).await? else {
                sleep(POLL_INTERVAL).await;
                return Ok(());
            };
            if let Some(bridge) = &self.bridge {
                self.unsent = ends.iter().map(|end| bridge.entry(grid, end)).collect();
                self.unsent.extend(slots.iter().map(|slot| bridge.entry_of(SkippedSlot::KIND, &slot.detail(grid))));
            }
            if let Some(collector) = &mut self.collector {
                collector.send(grid, &ends).await;
            }
        }
        if let Some(bridge) = &self.bridge {
            bridge.put(&mut self.unsent).await?;
        }
        running.core.inbox().push(Input::EndsSent { position: self.reader.position() });
        Ok(())
    }
}
