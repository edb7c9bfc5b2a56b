//! The sender of a replicated outbox. One runs for each destination, so that none waits for another.
//!
//! The leader works in rounds, on a clone of the state and outside the core's thread. An end is confirmed to the core only
//! when its destination has taken it, so a leader that dies causes repeats and no gap.

mod ends;
mod health;
mod pages;
mod round;

use std::{fmt::Display, sync::Arc, time::Duration};

pub use proto::v1::Destination;
use tokio::time::sleep;

use self::{ends::Reader, round::Reporter};
pub use self::{
    ends::{End, HistoryError},
    health::Health,
    pages::ended_page,
    round::{Receipt, Round, SkippedSlot},
};
use crate::cluster::member::Member;

/// The pause after finding the outbox empty, and after a first failure.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause doubles with each failure, up to this.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The client of a destination.
pub trait Sink: Send {
    /// The outbox that it empties.
    const DESTINATION: Destination;
    /// The failure of a round. It is logged and shown in the cluster's status, so it must hold no secret.
    type Error: Display + Send;

    /// Delivers a round. After an error, the same round is offered again.
    fn send(&mut self, round: &Round) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Sends an outbox whenever this coordinator leads. Each leadership gets a new sink, which is dropped when it ends.
pub async fn run<S: Sink>(member: &Member, mut new_sink: impl FnMut() -> S + Send) {
    let health = Arc::clone(member.metrics.outbox(S::DESTINATION));
    health.set_configured();
    let Some(running) = member.wait_until_running().await else {
        return;
    };
    let mut leadership = running.leadership();
    let reporter = Reporter { running, health };
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        let deposed = async { leadership.wait_for(|now| !now.leading).await.is_ok() };
        tokio::select! {
            () = send_rounds(&reporter, new_sink()) => return,
            true = deposed => reporter.health.clear_error(),
        }
    }
}

/// Returns only when the core has stopped.
async fn send_rounds<S: Sink>(reporter: &Reporter, mut sink: S) {
    let mut retries = Retries {
        health: &reporter.health,
        pause: POLL_INTERVAL,
    };
    let mut reader = Reader::new(S::DESTINATION);
    let mut position = 0;
    while let Ok(state) = reporter.inbox().ask_state().await {
        match Round::read(reporter, &mut reader, state, position).await {
            Ok(Some(round)) => {
                while let Err(failure) = sink.send(&round).await {
                    let reason = failure.to_string();
                    retries.wait(reason).await;
                }
                position = round.confirm();
                retries.reset();
            }
            Ok(None) => {
                reader.release();
                sleep(POLL_INTERVAL).await;
            }
            Err(failure) => retries.wait(failure.to_string()).await,
        }
    }
}

struct Retries<'h> {
    health: &'h Health,
    pause: Duration,
}

impl Retries<'_> {
    async fn wait(&mut self, reason: String) {
        self.health.failed(reason);
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(MAX_PAUSE);
    }

    fn reset(&mut self) {
        self.health.succeeded();
        self.pause = POLL_INTERVAL;
    }
}
