//! The items that a sink gets at once, and their confirmation to the core.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use coordinator_core::{Delivery, Input, WebhookClaim};
use proto::{
    limits::WEBHOOK_DETAIL_BYTES,
    v1::{ScheduleRun, WebhookState, WebhookStatus},
};
use scheduler::{Feature, Notice, State, UnsentEnd};

use super::{
    End, Health, HistoryError,
    ends::{Reader, WantedEnd},
};
use crate::{cluster::member::Running, threads::inbox::Inbox};

/// Items in one round.
const ROUND: usize = 500;
/// The reason for giving up an end that can't be read any more.
const UNREADABLE: &str = "a job was retried or removed while the outbox had no room for a copy of it, or its history was lost";

/// The next items of an outbox. It may be empty, if none of them can be read any more.
pub struct Round {
    /// The cluster's id.
    pub grid: String,
    /// The ends in the order in which they happened, with at most one of each job and each task.
    pub ends: Vec<End>,
    /// For events only.
    pub slots: Vec<SkippedSlot>,
    /// The positions that are confirmed with the round.
    positions: Mutex<BTreeSet<u64>>,
    next_position: u64,
    reporter: Reporter,
}

/// A schedule's slot that got no run.
pub struct SkippedSlot {
    pub key: String,
    pub owner: String,
    pub name: String,
    pub run: ScheduleRun,
}

/// A webhook's end that is confirmed apart from its round. If the receipt is dropped, the next leader sends the end.
pub struct Receipt {
    position: u64,
    claim: Option<Arc<WebhookClaim>>,
    reporter: Reporter,
}

/// The recipients of a sender's progress.
#[derive(Clone)]
pub(super) struct Reporter {
    pub running: Arc<Running>,
    pub health: Arc<Health>,
}

impl Round {
    /// Takes an end out of the round's confirmation, so that it holds up no other.
    pub fn defer(&self, end: &End) -> Receipt {
        self.positions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&end.position);
        Receipt {
            position: end.position,
            claim: end.webhook.clone(),
            reporter: self.reporter.clone(),
        }
    }

    /// Counts items that the destination will never take.
    pub fn abandon(&self, count: u64, reason: &str) {
        self.reporter.health.abandon(count, reason);
    }

    /// The round that begins at a position; absent when nothing waits.
    pub(super) async fn read(
        reporter: &Reporter,
        reader: &mut Reader,
        state: State,
        from: u64,
    ) -> Result<Option<Self>, HistoryError> {
        let mut positions = BTreeSet::new();
        let mut wanted: BTreeMap<UnsentEnd, WantedEnd> = BTreeMap::new();
        let mut slots = Vec::new();

        let outbox = state.outbox(reporter.health.destination);
        for (position, notice) in outbox.since(from).take(ROUND) {
            match notice {
                Notice::End(end) => {
                    // An earlier end of the same job or task must be delivered first. If it has no copy, it would read
                    // like this one, which replaces it.
                    if wanted
                        .get(&end)
                        .is_some_and(|earlier| earlier.copy.is_some())
                    {
                        break;
                    }
                    let copy = outbox.copy_for(end.job, position).cloned();
                    wanted.insert(
                        end,
                        WantedEnd {
                            position,
                            end,
                            copy,
                        },
                    );
                }
                Notice::Slot { schedule, run } => {
                    slots.extend(SkippedSlot::read(&state, schedule, run))
                }
            }
            positions.insert(position);
        }
        let Some(next_position) = positions.last().map(|last| last + 1) else {
            return Ok(None);
        };

        let mut wanted: Vec<WantedEnd> = wanted.into_values().collect();
        wanted.sort_unstable_by_key(|wanted| (wanted.end.job, wanted.position));
        let state = Arc::new(state);
        let mut ends = reader.read(reporter.inbox(), &state, &wanted).await?;
        ends.sort_unstable_by_key(|end| end.position);

        if state.has(Feature::EveryEnd) {
            let unreadable = wanted.len() - ends.len();
            reporter.health.abandon(unreadable as u64, UNREADABLE);
        }

        let grid = reporter.running.cluster_id().to_owned();
        let positions = Mutex::new(positions);
        Ok(Some(Self {
            grid,
            ends,
            slots,
            positions,
            next_position,
            reporter: reporter.clone(),
        }))
    }

    /// Confirms all items that weren't deferred, and returns the position of the next round.
    pub(super) fn confirm(self) -> u64 {
        let positions = self
            .positions
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
            .into_iter()
            .collect();
        let destination = self.reporter.health.destination;
        self.reporter.inbox().push(Input::Delivery(Delivery::Sent {
            destination,
            positions,
        }));
        self.next_position
    }
}

impl SkippedSlot {
    /// Absent if the schedule was removed, or no longer keeps this run.
    fn read(state: &State, id: u64, number: u32) -> Option<Self> {
        let mut view = state.schedule_view(state.schedule_by_id(id)?, |run| run == number);
        let run = view.runs.pop()?;
        let key = format!(
            "schedule/{id}/{number}/{}",
            run.slot.unwrap_or_default().seconds
        );
        Some(Self {
            key,
            owner: view.owner,
            name: view.name,
            run,
        })
    }
}

impl Receipt {
    /// Whether the job may still use its webhook.
    pub async fn is_granted(&self) -> bool {
        let Ok(state) = self.reporter.inbox().ask_state().await else {
            return false;
        };
        self.claim
            .as_ref()
            .is_some_and(|claim| claim.is_granted(&state))
    }

    /// Shows the job's owner why there has been no try yet.
    pub fn waiting(&self, reason: &str) {
        self.report(WebhookState::Pending, reason);
    }

    /// Shows the job's owner why a try has failed.
    pub fn retrying(&self, reason: &str) {
        self.reporter.health.count_failure();
        self.report(WebhookState::Pending, reason);
    }

    /// Removes the end as delivered.
    pub fn confirm(self) {
        self.report(WebhookState::Delivered, "");
    }

    /// Removes the end as failed. The reason is private to the job, and stays out of the cluster's status.
    pub fn abandon(self, reason: &str) {
        self.reporter.health.abandon(1, "");
        self.report(WebhookState::Failed, reason);
    }

    fn report(&self, state: WebhookState, reason: &str) {
        let detail = reason[..reason.floor_char_boundary(WEBHOOK_DETAIL_BYTES)].to_owned();
        let status = WebhookStatus {
            state: state.into(),
            detail,
        };
        self.reporter
            .inbox()
            .push(Input::Delivery(Delivery::Webhook {
                position: self.position,
                status,
            }));
    }
}

impl Reporter {
    pub fn inbox(&self) -> &Inbox {
        self.running.core.inbox()
    }
}
